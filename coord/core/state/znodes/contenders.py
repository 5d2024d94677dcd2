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


class Contenders:
    """The contenders of all locks. The locks share the sorted lists, because most locks have only one contender."""

    def __init__(self) -> None:
        self._queues: SortedList[QueuedContender] = SortedList()
        self._by_permits: SortedList[tuple[int, QueuedContender]] = SortedList()
        """Contenders that can hold a lock together with others."""
        self._by_prefix: dict[tuple[int, str], dict[str, QueuedContender]] = {}
        """Contenders by their owner and `QueuedContender.prefix`, and then by their path."""
        self._waiting: SortedDict[QueuedContender, int] = SortedDict()
        """Connection of each contender that waits at this member. The connection may be closed. Not replicated."""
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
            self._by_prefix.setdefault((owner, path[:-SEQUENCE_DIGITS]), {})[path] = contender
            if contender.permits > 1:
                self._by_permits.add((contender.permits, contender))

    def remove(self, path: str, owner: int) -> None:
        """Remove a deleted znode, if it is a contender."""
        key = owner, path[:-SEQUENCE_DIGITS]
        if (contenders := self._by_prefix.get(key)) and (contender := contenders.pop(path, None)):
            self._queues.remove(contender)
            self.changed.append(contender)
            if not contenders:
                del self._by_prefix[key]
            if contender.permits > 1:
                self._by_permits.remove((contender.permits, contender))
            if self._waiting:
                self.removed.append(contender)

    def find(self, owner: int, prefix: str) -> QueuedContender | None:
        """Return a contender of the session `owner` whose path is `prefix` and a sequence number, or None."""
        contenders = self._by_prefix.get((owner, prefix))
        return next(iter(contenders.values())) if contenders else None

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

    def wait(self, contender: QueuedContender, connection: int) -> None:
        """Record that a connection waits until a contender is granted its lock."""
        self._waiting[contender] = connection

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
            if contender not in self._queues:  # otherwise a failed multi has restored it
                self._waiting.pop(contender, None)
                locks[contender.lock] = None
            yield None

        for lock in locks:
            # The holders are the beginning of the queue, so the search ends at the first contender that still waits.
            while (first := find_first(lock, self._waiting)) is not None and self.is_holder(first):
                yield first, self._waiting.pop(first)
            yield None


def _lower_bound(lock: str) -> QueuedContender:
    """Return a key that sorts before all contenders of a lock."""
    return QueuedContender(lock, -MAX_SEQUENCE, "", 0)


def find_first(
    lock: str, contenders: "SortedList[QueuedContender] | SortedDict[QueuedContender, int]"
) -> QueuedContender | None:
    """Return the first of `contenders` that belongs to a lock, or None."""
    contender = next(contenders.irange(_lower_bound(lock)), None)
    return contender if contender is not None and contender.lock == lock else None
