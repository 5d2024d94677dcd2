"""The queues of all locks, and the clients of this member that wait for their turn (`coord_protocol.turns`).

The queues are derived from the tree, so they include the contenders that other libraries have created. Each operation
takes logarithmic time, however many contenders, permits or other children a lock has.

A waiting client gets its grant at the end of an entry batch. So a contender that is deleted together with its
predecessor gets no grant, also if the machine pauses between the two deletions.
"""

from collections.abc import Iterator
from typing import NamedTuple

from sortedcontainers import SortedDict, SortedList

from coord_protocol.paths import MAX_SEQUENCE, SEQUENCE_DIGITS, parent_of
from coord_protocol.turns import holds_lock, parse_contender


class Place(NamedTuple):
    """A contender. Places sort by their lock, and then in the order of its queue."""

    lock: str
    number: int
    path: str
    permits: int

    @property
    def prefix(self) -> str:
        """The path without the sequence number."""
        return self.path[:-SEQUENCE_DIGITS]


class Contenders:
    """The contenders of all locks. The locks share the sorted lists, because most locks have only one contender."""

    def __init__(self) -> None:
        self._queues: SortedList[Place] = SortedList()
        self._by_permits: SortedList[tuple[int, Place]] = SortedList()
        """Contenders that can hold a lock together with others."""
        self._by_prefix: dict[tuple[int, str], dict[str, Place]] = {}
        """Contenders by their owner and `Place.prefix`, and then by their path."""
        self._waiting: SortedDict[Place, int] = SortedDict()
        """Connection of each contender that waits at this member. The connection may be closed. Not replicated."""
        self.removed: list[Place] = []
        """Contenders that were removed since `take_grants`, if any client waits. A failed multi has restored some."""
        self.changed: list[Place] = []
        """Contenders that were added or removed since `take_changed`, for the statistics. A place may be repeated."""

    def add(self, path: str, owner: int) -> None:
        """Add a znode that was created, restored or loaded, if it is a contender."""
        if (parsed := parse_contender(path)) is not None:
            place = Place(parent_of(path), parsed[0], path, parsed[1])
            self._queues.add(place)
            self.changed.append(place)
            self._by_prefix.setdefault((owner, path[:-SEQUENCE_DIGITS]), {})[path] = place
            if place.permits > 1:
                self._by_permits.add((place.permits, place))

    def remove(self, path: str, owner: int) -> None:
        """Remove a deleted znode, if it is a contender."""
        key = owner, path[:-SEQUENCE_DIGITS]
        if (places := self._by_prefix.get(key)) and (place := places.pop(path, None)):
            self._queues.remove(place)
            self.changed.append(place)
            if not places:
                del self._by_prefix[key]
            if place.permits > 1:
                self._by_permits.remove((place.permits, place))
            if self._waiting:
                self.removed.append(place)

    def find(self, owner: int, prefix: str) -> Place | None:
        """Return a contender of the session `owner` whose path is `prefix` and a sequence number, or None."""
        places = self._by_prefix.get((owner, prefix))
        return next(iter(places.values())) if places else None

    def first(self, lock: str) -> Place | None:
        """Return the first contender of a lock, or None."""
        return find_first(lock, self._queues)

    def is_holder(self, place: Place) -> bool:
        """Return whether a contender holds its lock."""
        start = _start_of(place.lock)
        ahead = self._queues.bisect_left(place) - self._queues.bisect_left(start)
        same_permits = 0  # `_by_permits` omits exclusive contenders, which hold the lock only at the head of the queue
        if place.permits > 1:
            first = self._by_permits.bisect_left((place.permits, start))
            same_permits = self._by_permits.bisect_left((place.permits, place)) - first
        return holds_lock(place.permits, ahead=ahead, ahead_with_same_permits=same_permits)

    def wait(self, place: Place, connection: int) -> None:
        """Record that a connection waits for the turn of a contender."""
        self._waiting[place] = connection

    def take_changed(self) -> list[Place]:
        """Return `changed`, and empty it."""
        changed = self.changed
        self.changed = []
        return changed

    def take_grants(self) -> Iterator[tuple[Place, int] | None]:
        """Yield each waiting contender that has become a holder, with its connection. Yield None after other work.

        The tree must not change before the iterator ends.
        """
        removed, self.removed = self.removed, []
        locks: dict[str, None] = {}
        for place in removed:
            if place not in self._queues:
                self._waiting.pop(place, None)
                locks[place.lock] = None
            yield None
        for lock in locks:
            # The holders are the beginning of the queue, so the search ends at the first contender that still waits.
            while (first := find_first(lock, self._waiting)) is not None and self.is_holder(first):
                yield first, self._waiting.pop(first)
            yield None


def _start_of(lock: str) -> Place:
    """Return a place before all contenders of a lock."""
    return Place(lock, -MAX_SEQUENCE, "", 0)


def find_first(lock: str, places: "SortedList[Place] | SortedDict[Place, int]") -> Place | None:
    """Return the first of `places` that belongs to a lock, or None."""
    place = next(places.irange(_start_of(lock)), None)
    return place if place is not None and place.lock == lock else None
