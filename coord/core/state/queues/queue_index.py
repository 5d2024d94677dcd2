"""The items of all queues (`coord_protocol.queues`), by their directories. Derived from the tree.

A claim must find its item without looking at the items that are held or delayed. So the tree updates this index with
each change of an item or of an item's child.

Within a priority, the free items are sorted by the time at which they are due. So the end of a delay changes nothing,
and costs nothing: a claim only compares the first item of each priority with the clock.

All directories share one sorted list. A list for each directory would take more memory than an item counts for.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from heapq import merge
from itertools import islice
from operator import attrgetter
from typing import NamedTuple

from sortedcontainers import SortedList

from coord.core.state.sessions.leases import NEVER_MS
from coord.core.state.znodes.znode import Standing, Znode
from coord_protocol.paths import SEQUENCE_DIGITS, parent_of, split
from coord_protocol.queues import ERROR, is_item_name

_PRIORITY = slice(-SEQUENCE_DIGITS - 4, -SEQUENCE_DIGITS - 1)
_ORDER_OF_CLAIMS = attrgetter("priority", "due_ms", "zxid", "path")


class ItemPosition(NamedTuple):
    """Position of a free item. The items with the same directory, standing and priority are a *lane*."""

    directory: str
    standing: int
    priority: int
    due_ms: int = 0
    zxid: int = 0
    """Orders the items that are due in the same millisecond."""
    path: str = ""


Position = tuple[int, int, int, str]
"""Position of an item in a list: its priority, `due_ms`, zxid and path. For a held item, the first two are 0."""


class ItemCounts(NamedTuple):
    """The numbers of a directory's items at one time."""

    due: int
    delayed: int
    held: int
    first_due_ms: int | None
    """Lease clock at which the oldest of the due items became due; None if no item is due."""


class ItemDirectory:
    """The items of one directory. Each of them is either free or held."""

    __slots__ = ("_free", "_held_in_order", "_places", "held", "lanes", "path")

    def __init__(self, path: str, places: SortedList[ItemPosition], held: SortedList[tuple[str, int, str]]) -> None:
        """`places`: the free items of all directories. `held`: directory, `pzxid` and path of their held items."""
        self.path = path
        self._places = places
        self._held_in_order = held
        self._free = 0
        self.lanes: dict[tuple[int, int], ItemPosition] = {}
        """The first free item of each lane, by standing and priority. Reading 1,000 lanes takes about 0.2 ms."""
        self.held: dict[str, int] = {}
        """`pzxid` by path of the items that have a claim, or a child that a client has created by hand. Also an item
        that a settlement is about to remove, whose `due_ms` is `NEVER_MS`."""

    def add(self, place: ItemPosition) -> None:
        lane = place.standing, place.priority
        self._places.add(place)
        self._free += 1
        self.lanes[lane] = min(place, self.lanes.get(lane, place))

    def remove(self, place: ItemPosition) -> None:
        lane = place.standing, place.priority
        self._places.remove(place)
        self._free -= 1
        if (first := next(self.lane(*lane), None)) is None:
            del self.lanes[lane]
        else:
            self.lanes[lane] = first

    def set_held(self, path: str, pzxid: int | None) -> None:
        """Note that an item is held, and the zxid of its latest child; or with None, that it is not held."""
        if (old := self.held.get(path)) == pzxid:
            return
        if old is not None:
            self._held_in_order.remove((self.path, self.held.pop(path), path))
        if pzxid is not None:
            self._held_in_order.add((self.path, pzxid, path))
            self.held[path] = pzxid

    def held_after(self, after: Position) -> Iterator[Position]:
        """Yield the held items behind a position, beginning with the oldest claim."""
        first = (self.path, *after[2:])
        end = (f"{self.path}\0", 0, "")
        return ((0, 0, zxid, path) for _, zxid, path in self._held_in_order.irange(first, end, (False, False)))

    def free_after(self, after: Position, clock_ms: int, *, are_due: bool) -> Iterator[Position]:
        """Yield the due or the delayed items behind a position, in the order of their claims."""
        for priority in sorted({priority for _, priority in self.lanes if priority >= after[0]}):
            border = priority, clock_ms + 1, 0, ""
            if are_due:
                first = (priority, 0, 0, "")
                end = border
            else:
                first = border
                end = (priority + 1, 0, 0, "")
            standings = [standing for standing in Standing if (standing, priority) in self.lanes]
            yield from merge(*(self._between(standing, max(first, after), end) for standing in standings))

    def _between(self, standing: int, first: Position, end: Position) -> Iterator[Position]:
        places = self._places.irange(
            ItemPosition(self.path, standing, *first), ItemPosition(self.path, standing, *end), (False, False)
        )
        return (place[2:] for place in places)

    def lane(self, standing: int, priority: int) -> Iterator[ItemPosition]:
        """Yield the free items of a lane, in the order of their claims."""
        return self._places.irange(
            ItemPosition(self.path, standing, priority), ItemPosition(self.path, standing, priority + 1)
        )

    def first_due(self, due_by_ms: Mapping[int, int]) -> str | None:
        """Return the path of the first item that is due by the time which `due_by_ms` has for its standing, or None."""
        due = [first for first in self.lanes.values() if first.due_ms <= due_by_ms.get(first.standing, -1)]
        return min(due, key=_ORDER_OF_CLAIMS).path if due else None

    def has_due(self, clock_ms: int) -> bool:
        return any(first.due_ms <= clock_ms for first in self.lanes.values())

    def counts(self, clock_ms: int) -> ItemCounts:
        """Count the items. The cost grows with the number of lanes, and not with the items."""
        index_of = self._places.bisect_left
        firsts = [first for first in self.lanes.values() if first.due_ms <= clock_ms]
        due = sum(
            index_of(ItemPosition(self.path, first.standing, first.priority, clock_ms + 1)) - index_of(first)
            for first in firsts
        )
        return ItemCounts(due, self._free - due, len(self.held), min((first.due_ms for first in firsts), default=None))


class QueueIndex:
    """The directories of items, and what the members need to wake consumers."""

    def __init__(self) -> None:
        self.directories: dict[str, ItemDirectory] = {}
        """Each directory that has an item, by its path."""
        self._places: SortedList[ItemPosition] = SortedList()
        self._held: SortedList[tuple[str, int, str]] = SortedList()
        self._place_of: dict[str, ItemPosition] = {}
        """The place of each free item, by its path."""

        self.holders_of_abandoned: set[int] = set()
        """The sessions that hold an item whose previous holder has died."""
        self._abandoned_claims: dict[str, int] = {}
        """The session of each claim of such an item, by the claim's path."""

        self._delays: SortedList[tuple[int, str]] = SortedList()
        """`due_ms` and path of the items that were not due when they became free. Members differ in the past delays."""
        self._clock_ms = 0
        self.next_due_ms = NEVER_MS
        """Lease clock at which the next delay ends. It may be too early, if that item has left."""

        self.freed: Counter[str] = Counter()
        """Number of items in each directory that became free in the latest entry batch, and are due."""

    def advance(self, clock_ms: int) -> None:
        """Take the new value of the lease clock."""
        self._clock_ms = clock_ms
        if self.next_due_ms <= clock_ms:
            self.next_due_ms, _ = next(self._delays.irange((clock_ms + 1, "")), (NEVER_MS, ""))

    def ended_delays(self, after: tuple[int, str], limit: int) -> Iterator[tuple[int, str]]:
        """Yield the end and the item of up to `limit` delays that have ended, in order. `after`: an earlier result."""
        ended = self._delays.irange(after, (self._clock_ms + 1, ""), inclusive=(False, False))
        return islice(ended, limit)

    def update(self, znodes: Mapping[str, Znode], path: str) -> None:
        """Update the index after the znode `path` was created, deleted or loaded, or got another state as an item."""
        parent, name = split(path)
        if is_item_name(name):
            self._update_item(znodes, parent, path)
        if is_item_name(split(parent)[1]):
            self._update_item(znodes, parent_of(parent), parent)
            self._update_claim(path, znodes.get(path))

    def _update_item(self, znodes: Mapping[str, Znode], parent: str, path: str) -> None:
        if (directory := self.directories.get(parent)) is None:
            directory = self.directories[parent] = ItemDirectory(parent, self._places, self._held)
        if (old := self._place_of.pop(path, None)) is not None:
            directory.remove(old)
            self._delays.discard((old.due_ms, path))
        item = znodes.get(path)
        if item is None or item.owner:  # an ephemeral znode cannot have a claim, so it is no item
            directory.set_held(path, None)
            if not (directory.lanes or directory.held):
                del self.directories[parent]
        elif item.due_ms == NEVER_MS or item.child_count > (f"{path}/{ERROR}" in znodes):
            directory.set_held(path, item.pzxid)
        else:
            directory.set_held(path, None)
            place = self._place_of[path] = _place(directory.path, path, item)
            directory.add(place)
            if place.due_ms > self._clock_ms:
                self._delays.add((place.due_ms, path))
                self.next_due_ms = min(self.next_due_ms, place.due_ms)
            elif old is None:
                self.freed[parent] += 1

    def _update_claim(self, path: str, claim: Znode | None) -> None:
        if (session := self._abandoned_claims.pop(path, None)) is not None:
            self.holders_of_abandoned.discard(session)
        if claim is not None and claim.owner and claim.standing == Standing.ABANDONED:
            self._abandoned_claims[path] = claim.owner
            self.holders_of_abandoned.add(claim.owner)


def _place(directory: str, path: str, item: Znode) -> ItemPosition:
    """Return the place of a free item. An item whose holder has died keeps its place, like an item without attempts."""
    has_failed = item.attempts and item.standing != Standing.ABANDONED
    zxid = item.pzxid if has_failed else item.czxid
    return ItemPosition(directory, item.standing, int(path[_PRIORITY]), item.due_ms, zxid, path)
