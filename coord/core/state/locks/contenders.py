"""The queues of all locks, and the clients of this member that wait for a grant (`coord_protocol.locks`).

The queues are derived from the tree, so they include the contenders that other libraries have created. Each operation
takes logarithmic time, however many contenders, permits or other children a lock has.

A waiting client gets its grant at the end of an entry batch, so a contender that is deleted together with its
predecessor gets no grant, even if the machine pauses between the two deletions.
"""

from collections.abc import Iterator
from typing import NamedTuple

from sortedcontainers import SortedDict, SortedList

from coord_protocol.locks import holds_lock, parse_contender
from coord_protocol.paths import MAX_SEQUENCE, SEQUENCE_DIGITS, parent_of


class QueuedContender(NamedTuple):
    """A contender. Contenders sort by their lock, and then in the order of its queue."""

    lock: str
    number: int
    path: str
    permits: int

    @property
    def prefix(self) -> str:
        """The path without the sequence number."""
        return self.path[:-SEQUENCE_DIGITS]


class _Wait(NamedTuple):
    """A client's wait for a grant."""

    connection: int
    """The connection that gets the event. It may be closed."""

    lease_owner: str
    """The owner for which the client wants a lease, or ""."""


class Contenders:
    """The contenders of all locks. The locks share the sorted lists, because most locks have only one contender."""

    def __init__(self) -> None:
        self._queues: SortedList[QueuedContender] = SortedList()
        self._by_permits: SortedList[tuple[int, QueuedContender]] = SortedList()
        """Contenders that can hold a lock together with others."""
        self._by_prefix: SortedDict[tuple[int, str, str], QueuedContender] = SortedDict()
        """Contenders by (owner, `QueuedContender.prefix`, path). They are sorted, because a member that has loaded a
        snapshot adds them in another order, and `find` must have the same result on all members."""
        self._waiting: SortedDict[QueuedContender, _Wait] = SortedDict()
        """Contenders that wait at this member. Not replicated."""
        self._waiting_for_lease: dict[tuple[str, str], dict[QueuedContender, None]] = {}
        """The keys of `_waiting` that want a lease, by (lock, owner)."""
        self.removed: list[QueuedContender] = []
        """Contenders removed since `take_grants`, recorded only while a client waits. A failed multi may have restored
        some of them."""
        self.changed: list[QueuedContender] = []
        """Contenders added or removed since `take_changed`, for the statistics. A contender may be repeated."""

    def add(self, path: str, owner: int) -> None:
        """Add a znode that was created, restored or loaded, if it is a contender."""
        if (parsed := parse_contender(path)) is not None:
            number, permits = parsed
            contender = QueuedContender(parent_of(path), number, path, permits)
            self._queues.add(contender)
            self.changed.append(contender)
            self._by_prefix[owner, path[:-SEQUENCE_DIGITS], path] = contender
            if contender.permits > 1:
                self._by_permits.add((contender.permits, contender))

    def remove(self, path: str, owner: int) -> None:
        """Remove a deleted znode, if it is a contender."""
        if contender := self._by_prefix.pop((owner, path[:-SEQUENCE_DIGITS], path), None):
            self._queues.remove(contender)
            self.changed.append(contender)
            if contender.permits > 1:
                self._by_permits.remove((contender.permits, contender))
            if self._waiting:
                self.removed.append(contender)

    def find(self, owner: int, prefix: str) -> QueuedContender | None:
        """Return the oldest contender of the session `owner` whose path is `prefix` and a sequence number, or None."""
        key = next(self._by_prefix.irange((owner, prefix, "")), None)
        if key is None or key[:2] != (owner, prefix):
            return None
        return self._by_prefix[key]

    def first(self, lock: str) -> QueuedContender | None:
        """Return the first contender of a lock, or None."""
        return find_first(lock, self._queues)

    def is_holder(self, contender: QueuedContender) -> bool:
        """Return whether a contender holds its lock."""
        start = _lower_bound(contender.lock)
        ahead = self._queues.bisect_left(contender) - self._queues.bisect_left(start)
        same_permits = 0  # `_by_permits` omits exclusive contenders, which hold the lock only at the head of the queue
        if contender.permits > 1:
            first = self._by_permits.bisect_left((contender.permits, start))
            same_permits = self._by_permits.bisect_left((contender.permits, contender)) - first
        return holds_lock(contender.permits, ahead=ahead, ahead_with_same_permits=same_permits)

    def wait(self, contender: QueuedContender, connection: int, lease_owner: str = "") -> None:
        """Record that a connection waits until a contender is granted its lock, or until `lease_owner` has a lease."""
        if contender in self._waiting:
            self._end_wait(contender)
        self._waiting[contender] = _Wait(connection, lease_owner)
        if lease_owner:
            self._waiting_for_lease.setdefault((contender.lock, lease_owner), {})[contender] = None

    def _end_wait(self, contender: QueuedContender) -> int:
        """Undo `wait`, and return the connection."""
        connection, lease_owner = self._waiting.pop(contender)
        if lease_owner:
            waiters = self._waiting_for_lease[contender.lock, lease_owner]
            del waiters[contender]
            if not waiters:
                del self._waiting_for_lease[contender.lock, lease_owner]
        return connection

    def take_lease_waiters(self, lock: str, owner: str) -> Iterator[tuple[QueuedContender, int]]:
        """End the waits for the lease of `owner` on a lock. Yield each waiting contender with its connection."""
        for contender in list(self._waiting_for_lease.get((lock, owner), ())):
            yield contender, self._end_wait(contender)

    def take_changed(self) -> list[QueuedContender]:
        """Return `changed`, and empty it."""
        changed = self.changed
        self.changed = []
        return changed

    def take_grants(self) -> Iterator[tuple[QueuedContender, int] | None]:
        """Yield each waiting contender that has become a holder, with its connection. Yield None after each other unit
        of work, so that the caller can pause.

        The tree must not change before the iterator ends.
        """
        removed = self.removed
        self.removed = []
        locks: dict[str, None] = {}
        for contender in removed:
            if contender not in self._queues:  # otherwise it has only moved, or a failed multi has restored it
                if contender in self._waiting:
                    self._end_wait(contender)
                locks[contender.lock] = None
            yield None

        for lock in locks:
            # The holders are the beginning of the queue, so the search ends at the first contender that still waits.
            while (first := find_first(lock, self._waiting)) is not None and self.is_holder(first):
                yield first, self._end_wait(first)
            yield None


def _lower_bound(lock: str) -> QueuedContender:
    """Return a key that sorts before all contenders of a lock."""
    return QueuedContender(lock, -MAX_SEQUENCE, "", 0)


def find_first(
    lock: str, contenders: SortedList[QueuedContender] | SortedDict[QueuedContender, _Wait]
) -> QueuedContender | None:
    """Return the first of `contenders` that belongs to a lock, or None."""
    contender = next(contenders.irange(_lower_bound(lock)), None)
    return contender if contender is not None and contender.lock == lock else None
