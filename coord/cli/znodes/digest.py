"""Reduces the past of a subtree to what a user must see. No I/O.

The work of recipes, the changes of a busy znode, and the znodes that each worker creates for itself are *routine*. They
are counted instead of listed. The limit applies afterwards, and takes from the busiest branches of the tree. So no
traffic displaces a rare change or a loss.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Final, NamedTuple, TypeVar

from coord.admin import DeletionReason, HoldingKind, PastChange, Tenure
from coord.admin.history.holders import is_loss, role_in
from coord.admin.history.items import ItemEvent, ItemEventKind, item_events
from coord.admin.recognition import Container, Recipe, is_entry, is_permit, is_permit_count, recipe_of, role_of
from coord_client import EventType
from coord_protocol.paths import is_within, parent_of, split

T = TypeVar("T", PastChange, Tenure, "Summary", "Removal")

MOST_REPEATS: Final = 10
"""Number of a recipe's holders, a znode's like changes, or a directory's creators, above which they are routine."""

REMOVAL_PAUSE: Final = timedelta(seconds=10)
"""Longest time between two deletions that count as one removal of a subtree."""

MAX_DEPTH: Final = 50  # levels of the tree among which a limit is shared
MIN_COLLECTED: Final = 1000  # changes from which routine is recognized, however small the limit is

_PLAIN: Final = (HoldingKind.ZNODE, HoldingKind.LEASE)


class Summary(NamedTuple):
    """The routine of one recipe or znode."""

    path: str
    kind: str

    counts: dict[str, int]
    """Numbers by their labels, such as "added"."""


@dataclass(slots=True)
class Removal:
    """Consecutive deletions by one session. `coord rm -r` may take several transactions, and may leave some znodes."""

    path: str
    """Common ancestor of the deleted znodes."""

    first: PastChange
    znodes: int = 0

    has_directory: bool = False
    """Whether a deleted znode has had children, and is no item of a queue."""

    @property
    def is_subtree(self) -> bool:
        """Whether the session has deleted a subtree, and not only single znodes."""
        return self.has_directory and self.znodes > 1

    def add(self, deletion: PastChange) -> None:
        """Add the next older deletion."""
        assert deletion.old is not None
        self.first = deletion
        self.znodes += 1
        while not is_within(deletion.path, self.path):
            self.path = parent_of(self.path)
        if deletion.old.stat.cversion and recipe_of(deletion.path, deletion.type, b"") is None:
            self.has_directory = True


class Digest:
    """Collects the changes and the holders below `root`, and keeps about `most` of each.

    A recipe whose path is above `root` is not recognized, because the user has asked for its inner znodes. Without
    `recursive`, only the znode `root` and the recipe at that path are kept.
    """

    def __init__(self, root: str, most: int, *, recursive: bool) -> None:
        self._is_recursive = recursive
        self._root = root
        self._most = most
        self.is_truncated = False
        """Whether the limit has left out something that is not routine."""
        self._removals: list[Removal] = []
        self._removing: dict[int, Removal] = {}
        """The removal that may have further, older deletions, by the id of its session."""
        self._changes: list[PastChange] = []
        """Changes that may be listed, the newest first."""
        self._repeats: Counter[tuple[str, EventType, bool]] = Counter()
        self._workers: set[str | int] = set()
        """Ids of the sessions that have held something, and the authors that keep changing busy znodes."""
        self._creator_of: dict[str, str | int] = {}
        """The author of each znode's creation."""
        self._creators: defaultdict[str, set[str | int]] = defaultdict(set)
        """For each directory, the authors that have created its children, or the owners of ephemeral children."""
        self._with_routine: dict[str, PastChange] = {}
        """The newest routine change of each busy znode."""
        self._counts: defaultdict[Recipe, Counter[str]] = defaultdict(Counter)
        self._directories: dict[str, Recipe] = {}
        """The recipe for each ancestor of an inner znode, up to that recipe's own znode."""
        self._of_queues: list[PastChange] = []
        """The changes of items in the transaction that is being read."""
        self._ends: dict[str, ItemEvent | None] = {}
        """The event that has ended each listed claim, by the claim's path; None until it is read."""

    def add_change(self, change: PastChange) -> None:
        """Take the next older change. Call `take_holders` first, because the holders show the recipes."""
        if self._is_recursive:
            self._note_removal(change)
        if self._is_inner(change) or not (self._is_recursive or change.path == self._root):
            return
        self._repeats[_repeat_key(change)] += 1
        self._changes.append(change)
        if change.type is EventType.CREATED and change.path != self._root and self._is_own(change):
            creator = self._creator_of[change.path] = _author_of(change)
            self._creators[parent_of(change.path)].add(change.owner.id if change.owner else creator)
        if len(self._changes) > max(4 * self._most, MIN_COLLECTED):
            self._changes = self._limited(self._without_routine(), 2 * self._most)

    def take_holders(self, tenures: Sequence[Tenure]) -> list[Tenure]:
        """Return the tenures to list: all losses, and the newest of a recipe's routine tenures. The oldest is first."""
        by_recipe: defaultdict[Recipe, list[Tenure]] = defaultdict(list)
        plain = Counter(parent_of(each.path) for each in tenures if each.kind in _PLAIN)
        for tenure in reversed(tenures):
            self._workers.add(tenure.owner.id)
            recipe, parent = role_in(tenure).recipe, parent_of(tenure.path)
            if recipe.kind in _PLAIN and plain[parent] > MOST_REPEATS and self._is_below_root(parent):
                by_recipe[Recipe(parent, HoldingKind.ZNODE)].append(tenure)
            elif self._is_recursive or self._root in (recipe.path, tenure.path):
                by_recipe[recipe].append(tenure)
                self._directories[recipe.path] = recipe
        losses, others = [], []
        for recipe, own in by_recipe.items():
            lost, routine = [each for each in own if is_loss(each)], [each for each in own if not is_loss(each)]
            is_container = isinstance(recipe.kind, Container)
            is_busy = is_container or recipe.kind is HoldingKind.JOB or len(routine) > MOST_REPEATS
            if is_busy and recipe.path != self._root and self._has(recipe):
                self._counts[recipe].update({"holders": len(own), "lost": len(lost)})
                routine = [] if is_container else routine[:1]
            losses += lost
            others += routine
        places = {id(tenure): place for place, tenure in enumerate(tenures)}
        for group in losses, others:
            group.sort(key=lambda tenure: -places[id(tenure)])
        kept = self._limited(losses, self._most)
        kept += self._limited(others, self._most - len(kept))
        self._ends = dict.fromkeys(tenure.znode for tenure in kept if tenure.kind is HoldingKind.ITEM)
        return sorted(kept, key=lambda tenure: places[id(tenure)])

    def take_ends(self) -> dict[str, ItemEvent]:
        """Return the events that have ended the listed holdings of items in the period, by the paths of the claims."""
        self._count_item_events()
        return {claim: event for claim, event in self._ends.items() if event is not None}

    def take_changes(self) -> list[PastChange]:
        """Return the changes to list, the oldest first."""
        listed = self._without_routine()
        for (path, _, _), number in self._repeats.items():
            if self._is_of_a_worker(path):
                self._counts[Recipe(parent_of(path), HoldingKind.ZNODE)]["changes below"] += number
            elif path in self._with_routine:
                self._counts[Recipe(path, HoldingKind.ZNODE)]["changes"] += number
        return self._limited(listed, self._most)[::-1]

    def take_summaries(self) -> list[Summary]:
        """Return the counted routine by path. Call this after `take_holders` and `take_changes`."""
        self._count_item_events()
        summaries = [Summary(*recipe, dict(sorted((+counts).items()))) for recipe, counts in self._counts.items()]
        return self._limited(sorted(summaries, key=lambda summary: summary[:2]), self._most)

    def take_removals(self) -> list[Removal]:
        """Return the removals, the oldest first."""
        return self._limited(self._removals, self._most)[::-1]

    def _without_routine(self) -> list[PastChange]:
        """Return the collected changes that are not routine, and the newest routine change of each busy znode.

        An operator's correction of a busy counter is not routine. So the changes of a busy znode are still listed if
        their authors are no known workers, unless that znode has many such changes.
        """
        changes = [each for each in self._changes if self._is_own(each) and not self._is_upkeep_of_a_worker(each)]
        busy = [each for each in changes if each.path != self._root and self._repeats[_repeat_key(each)] > MOST_REPEATS]
        self._workers.update(author for author, made in Counter(map(_author_of, busy)).items() if made > MOST_REPEATS)
        by_others = Counter(_repeat_key(each) for each in busy if not self._is_by_a_worker(each))
        omitted = set()
        for change in busy:
            is_routine = self._is_by_a_worker(change) or by_others[_repeat_key(change)] > MOST_REPEATS
            if is_routine and self._with_routine.setdefault(change.path, change) is not change:
                omitted.add(id(change))
        return [change for change in changes if id(change) not in omitted]

    def _is_by_a_worker(self, change: PastChange) -> bool:
        return change.author is None or not self._workers.isdisjoint((change.author.id, change.author.name))

    def _is_of_a_worker(self, path: str) -> bool:
        """Return whether a znode was created in a directory in which many clients create their own znodes."""
        if path not in self._creator_of:
            return False
        return len(self._creators[parent := parent_of(path)]) > MOST_REPEATS and self._is_below_root(parent)

    def _is_upkeep_of_a_worker(self, change: PastChange) -> bool:
        """Return whether a worker changes its own znode, or that znode ends. A loss is listed among the holders."""
        is_end = change.owner is not None and change.type is EventType.DELETED
        return self._is_of_a_worker(change.path) and (is_end or _author_of(change) == self._creator_of[change.path])

    def _is_below_root(self, path: str) -> bool:
        return path != self._root and self._has(Recipe(path, HoldingKind.ZNODE))

    def _has(self, recipe: Recipe) -> bool:
        return is_within(recipe.path, self._root) if self._is_recursive else recipe.path == self._root

    def _is_inner(self, change: PastChange) -> bool:
        """Return whether a change is the work of a recipe on one of its znodes, and count it."""
        znode = change.new or change.old
        data, recipe = (znode and znode.data) or b"", None
        if change.owner is None:
            recipe = recipe_of(change.path, change.type, data)
        elif _is_coming_or_going(change):
            role = role_of(change.path, data)
            recipe = role.recipe if role else self._semaphore_of(change.path)
        if recipe is None or not self._has(recipe) or change.path == self._root or _removes(change, recipe.path):
            return False
        if is_entry(split(change.path)[1]):  # kazoo's consumers take an entry by deleting it
            self._counts[recipe]["added" if change.type is EventType.CREATED else "removed"] += 1
        elif recipe.kind is Container.QUEUE:
            if self._of_queues and self._of_queues[-1].zxid != change.zxid:
                self._count_item_events()
            self._of_queues.append(change)
        directory = change.path
        while len(directory := parent_of(directory)) > len(recipe.path):
            self._directories[directory] = recipe
        self._directories.setdefault(recipe.path, recipe)
        return True

    def _count_item_events(self) -> None:
        """Count the events of a transaction whose changes are all read."""
        for event in item_events(self._of_queues):
            if event.kind not in (ItemEventKind.TAKEN, ItemEventKind.LOST):  # these are known from the holders
                self._counts[Recipe(event.item.queue, Container.QUEUE)][event.kind] += 1
                if event.ended_claim in self._ends:
                    self._ends[event.ended_claim] = event
        self._of_queues.clear()

    def _semaphore_of(self, znode: str) -> Recipe | None:
        parent, name = split(znode)
        recipe = self._directories.get(parent)
        return recipe if is_permit(name) and recipe == Recipe(parent, HoldingKind.SEMAPHORE) else None

    def _is_own(self, change: PastChange) -> bool:
        """Return whether a change is more than the upkeep of a recipe's directory, which has no data of the user."""
        recipe = self._directories.get(change.path)
        if recipe is None or change.type is EventType.NONE or _removes(change, recipe.path):
            return True
        values = [znode.data or b"" for znode in (change.old, change.new) if znode and znode.stat.data_length]
        if change.type is EventType.DATA_CHANGED:
            return bool(values) or change.path == recipe.path
        return any(recipe.kind is not HoldingKind.SEMAPHORE or not is_permit_count(value) for value in values)

    def _note_removal(self, change: PastChange) -> None:
        """Add a deletion to the removal that its session is making. Any other change of the session ends a removal."""
        if change.author is None:
            return
        session = change.author.id
        if change.reason is not DeletionReason.DELETED or change.old is None:
            self._removing.pop(session, None)
            return
        removal = self._removing.get(session)
        if removal is None or removal.first.time - change.time > REMOVAL_PAUSE:
            removal = self._removing[session] = Removal(change.path, change)
        is_listed = removal.is_subtree
        removal.add(change)
        if removal.is_subtree and not is_listed:
            self._removals.append(removal)

    def _limited(self, items: list[T], most: int) -> list[T]:
        """Return at most `most` of the items, in their order."""
        if len(items) <= most:
            return items
        self.is_truncated = True
        names = [item.path.split("/", MAX_DEPTH) for item in items]
        return [items[place] for place in sorted(_fair_share(range(len(items)), names.__getitem__, most))]


def _fair_share(places: Sequence[int], names: Callable[[int], list[str]], most: int, depth: int = 0) -> Iterator[int]:
    """Yield `most` of the places. Each branch of the tree gets an equal share, unless it needs less.

    If there are more branches than places, the smallest branches get one place each. Lower places are preferred.

    >>> paths = ["a/x", "a/x", "a/x", "a/y", "b"]
    >>> sorted(_fair_share(range(5), lambda place: paths[place].split("/"), 3))
    [0, 3, 4]
    """
    branches = defaultdict(list)
    for place in places:
        branches["".join(names(place)[depth : depth + 1])].append(place)
    for done, (name, own) in enumerate(sorted(branches.items(), key=lambda branch: len(branch[1]))):
        share = min(len(own), -(-most // (len(branches) - done)))
        is_leaf = not name and depth > 0
        yield from own[:share] if is_leaf or share in (0, len(own)) else _fair_share(own, names, share, depth + 1)
        most -= share


def _repeat_key(change: PastChange) -> tuple[str, EventType, bool]:
    """Return a key that like changes share. Writes of an unchanged value do not make a new value routine."""
    keeps_value = change.old is not None and change.new is not None and change.old.data == change.new.data
    return change.path, change.type, keeps_value


def _author_of(change: PastChange) -> str | int:
    """Return the name of a change's session, or its id if it has no name; 0 for a change without an author."""
    return (change.author.name or change.author.id) if change.author else 0


def _is_coming_or_going(change: PastChange) -> bool:
    """Return whether a change creates or deletes an ephemeral znode, or is the `loss_mark` of its owner."""
    if change.type is EventType.DATA_CHANGED:
        return change.author == change.owner and not (change.new and change.new.stat.data_length)
    return change.type is not EventType.NONE


def _removes(change: PastChange, path: str) -> bool:
    """Return whether a client deletes the znode `path`."""
    return change.path == path and change.reason is DeletionReason.DELETED
