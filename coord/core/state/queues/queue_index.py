"""The items of all queues (`coord_protocol.queues`), by their directories. Derived from the tree.

A claim must find its item without looking at the items that are held or delayed. So the tree updates this index with
each change of an item or of an item's child.

Within a priority, the free items are sorted by the time at which they are due. So the end of a delay changes nothing,
and costs nothing: a claim only compares the first item of each priority with the clock.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import NamedTuple

from sortedcontainers import SortedList

from coord.core.state.sessions.leases import NEVER_MS
from coord.core.state.znodes.znode import Standing, Znode
from coord_protocol.paths import SEQUENCE_DIGITS, parent_of, split
from coord_protocol.queues import ERROR, is_item_name

_PRIORITY = slice(-SEQUENCE_DIGITS - 4, -SEQUENCE_DIGITS - 1)


class Place(NamedTuple):
    """Position of a free item in the order of claims."""

    priority: int
    due_ms: int
    zxid: int
    """Orders the items that are due in the same millisecond."""
    path: str
    standing: int


def _before(priority: int, due_ms: int = 0) -> Place:
    """Return a place before all items with this priority and time."""
    return Place(priority, due_ms, 0, "", 0)


class ItemCounts(NamedTuple):
    """The numbers of a directory's items at one time."""

    due: int
    delayed: int
    held: int
    first_due_ms: int | None
    """Lease clock at which the oldest of the due items became due; None if no item is due."""


class _FreeItems:
    """The free items of one directory that have the same `Standing`."""

    __slots__ = ("first_due_ms", "places")

    def __init__(self) -> None:
        self.places: SortedList[Place] = SortedList()
        self.first_due_ms: dict[int, int] = {}
        """Earliest `due_ms` of each priority. Reading all 1,000 priorities takes about as long as a claim."""

    def add(self, place: Place) -> None:
        self.places.add(place)
        self.first_due_ms[place.priority] = min(place.due_ms, self.first_due_ms.get(place.priority, NEVER_MS))

    def remove(self, place: Place) -> None:
        self.places.remove(place)
        if (first := self._first_of(place.priority)) is None:
            del self.first_due_ms[place.priority]
        else:
            self.first_due_ms[place.priority] = first.due_ms

    def first_due(self, clock_ms: int) -> Place | None:
        priorities = [priority for priority, due_ms in self.first_due_ms.items() if due_ms <= clock_ms]
        return self._first_of(min(priorities)) if priorities else None

    def count_due(self, clock_ms: int) -> int:
        index_of = self.places.bisect_left
        priorities = (priority for priority, due_ms in self.first_due_ms.items() if due_ms <= clock_ms)
        return sum(index_of(_before(priority, clock_ms + 1)) - index_of(_before(priority)) for priority in priorities)

    def _first_of(self, priority: int) -> Place | None:
        return next(self.places.irange(_before(priority), _before(priority + 1)), None)


class ItemDirectory:
    """The items of one directory. Each of them is either free or held."""

    __slots__ = ("free", "held")

    def __init__(self) -> None:
        self.free: dict[int, _FreeItems] = {}
        """The free items by their `Standing`. No value is empty."""
        self.held: dict[str, None] = {}
        """Paths of the items that have a claim, or a child that a client has created by hand."""

    def first_due(self, clock_ms: int, standing: Standing) -> Place | None:
        """Return the first of the free items with this standing that are due at `clock_ms`, or None."""
        free = self.free.get(standing)
        return None if free is None else free.first_due(clock_ms)

    def has_due(self, clock_ms: int) -> bool:
        return any(min(free.first_due_ms.values()) <= clock_ms for free in self.free.values())

    def counts(self, clock_ms: int) -> ItemCounts:
        """Count the items. The cost grows with the number of different priorities, and not with the items."""
        lists = self.free.values()
        due = sum(free.count_due(clock_ms) for free in lists)
        first_ms = min(min(free.first_due_ms.values()) for free in lists) if due else None
        return ItemCounts(due, sum(len(free.places) for free in lists) - due, len(self.held), first_ms)


class QueueIndex:
    """The directories of items, and what the members need to wake consumers."""

    def __init__(self) -> None:
        self.directories: dict[str, ItemDirectory] = {}
        """Each directory that has an item, by its path."""
        self._places: dict[str, Place] = {}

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
            directory = self.directories[parent] = ItemDirectory()
        directory.held.pop(path, None)
        if (old := self._places.pop(path, None)) is not None:
            self._remove(directory, old)
        item = znodes.get(path)
        if item is None or item.owner:  # an ephemeral znode cannot have a claim, so it is no item
            if not (directory.free or directory.held):
                del self.directories[parent]
        elif item.child_count > (f"{path}/{ERROR}" in znodes):
            directory.held[path] = None
        else:
            place = self._places[path] = _place_of(path, item)
            self._add(directory, place)
            if old is None and place.due_ms <= self._clock_ms:
                self.freed[parent] += 1

    def _add(self, directory: ItemDirectory, place: Place) -> None:
        if place.standing not in directory.free:
            directory.free[place.standing] = _FreeItems()
        directory.free[place.standing].add(place)
        if place.due_ms > self._clock_ms:
            self._delays.add((place.due_ms, place.path))
            self.next_due_ms = min(self.next_due_ms, place.due_ms)

    def _remove(self, directory: ItemDirectory, place: Place) -> None:
        free = directory.free[place.standing]
        free.remove(place)
        if not free.places:
            del directory.free[place.standing]
        self._delays.discard((place.due_ms, place.path))

    def _update_claim(self, path: str, claim: Znode | None) -> None:
        if (session := self._abandoned_claims.pop(path, None)) is not None:
            self.holders_of_abandoned.discard(session)
        if claim is not None and claim.owner and claim.standing == Standing.ABANDONED:
            self._abandoned_claims[path] = claim.owner
            self.holders_of_abandoned.add(claim.owner)


def _place_of(path: str, item: Znode) -> Place:
    """Return the place of a free item. An item whose holder has died keeps its place, like an item without attempts."""
    has_failed = item.attempts and item.standing != Standing.ABANDONED
    return Place(int(path[_PRIORITY]), item.due_ms, item.pzxid if has_failed else item.czxid, path, item.standing)
