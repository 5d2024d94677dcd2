"""Statistics of the locks, for the metrics and the status. They are not replicated, and no grant depends on them.

`Contenders` notes the contenders that change, and `LockStatistics.update` compares them with the tree at the end of
each entry batch. As a result, only net changes count: a contender that is created and deleted in one batch leaves no
trace, and neither does a multi that fails. The work is logarithmic for each changed contender and each new holder.

Elections and partitions are left out, because a long hold with waiters is their normal state.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import msgspec
from sortedcontainers import SortedList

from coord.core.state.znodes.contenders import Contenders, QueuedContender, find_first
from coord.core.state.znodes.quotas import Quotas
from coord.core.state.znodes.znode import ROOT, Znode
from coord_protocol.locks import Mark, parse_mark

_IGNORED_MARKS: Final = (Mark.ELECTION, Mark.PARTITION)


class TrackedContender(msgspec.Struct, frozen=True, gc=False):
    """A holder or a waiter, at the end of the latest entry batch."""

    lock: str
    czxid: int
    """Distinguishes the contender from a later znode with the same path."""

    is_holder: bool
    since_ms: int
    """Cluster time at which the hold or the wait began. For a holder from a snapshot, this is the znode's mtime."""


@dataclass(slots=True)
class LockCounters:
    """Counters since the start of the server, or since it installed a snapshot."""

    acquisitions: int = 0
    """Number of contenders that have become holders."""

    timeouts: int = 0
    """Number of failed try-locks, and of waiters that have left the queue without the lock."""


class LockStatistics:
    """The holders and waiters of all locks, and the counters of acquisitions and timeouts."""

    def __init__(self, contenders: Contenders) -> None:
        self._contenders = contenders
        self._waiters: SortedList[QueuedContender] = SortedList()

        self.tracked: dict[str, TrackedContender] = {}
        """Holders and waiters by the path of their znode."""

        self.total = LockCounters()
        self.by_subtree: dict[str, LockCounters] = {}
        """Counters by the innermost subtree with a quota, or `ROOT`. Some keys may belong to deleted quotas."""

    def update(self, znodes: dict[str, Znode], quotas: Quotas | None, first_zxid: int, time_ms: int) -> Iterator[None]:
        """Record the net changes of the entry batch that begins at `first_zxid`. Yield after each unit of work.

        The tree must not change before the iterator ends.
        """
        locks: dict[str, None] = {}
        for contender in self._contenders.take_changed():
            self._update_tracked(contender, znodes.get(contender.path), quotas, first_zxid)
            locks[contender.lock] = None
            yield

        if not self._waiters:
            return
        for lock in locks:
            # The holders are the beginning of the queue, so the search ends at the first contender that still waits.
            while (waiter := find_first(lock, self._waiters)) is not None and self._contenders.is_holder(waiter):
                self._waiters.remove(waiter)
                czxid = self.tracked[waiter.path].czxid
                self.tracked[waiter.path] = TrackedContender(lock, czxid, is_holder=True, since_ms=time_ms)
                self._count_acquisition(waiter, quotas)
                yield
            yield

    def restart_hold(self, path: str, time_ms: int) -> None:
        """Measure a hold from now, so that a session that takes a lease over does not appear to be stuck."""
        if path in self.tracked:
            self.tracked[path] = msgspec.structs.replace(self.tracked[path], since_ms=time_ms)

    def count_timeout(self, contender: QueuedContender, quotas: Quotas | None) -> None:
        """Count a contender that has given up. Call this for a failed try-lock, which `update` cannot see."""
        if parse_mark(contender.path) not in _IGNORED_MARKS:
            self.total.timeouts += 1
            self._find_counters(contender.lock, quotas).timeouts += 1

    def _count_acquisition(self, contender: QueuedContender, quotas: Quotas | None) -> None:
        self.total.acquisitions += 1
        self._find_counters(contender.lock, quotas).acquisitions += 1

    def _update_tracked(
        self, contender: QueuedContender, znode: Znode | None, quotas: Quotas | None, first_zxid: int
    ) -> None:
        """Bring `tracked` up to date with `znode`, which is now at the contender's path; None if it was deleted.

        A waiter that has left counts as a timeout, and a new holder counts as an acquisition.
        """
        known = self.tracked.get(contender.path)
        if known is not None:
            if znode is not None and znode.czxid == known.czxid:
                return
            del self.tracked[contender.path]
            if not known.is_holder:
                self._waiters.remove(contender)
                self.count_timeout(contender, quotas)

        if znode is None or parse_mark(contender.path) in _IGNORED_MARKS:
            return
        is_holder = self._contenders.is_holder(contender)
        self.tracked[contender.path] = TrackedContender(contender.lock, znode.czxid, is_holder, znode.mtime_ms)
        if not is_holder:
            self._waiters.add(contender)
        elif znode.czxid >= first_zxid:  # an older znode comes from a snapshot
            self._count_acquisition(contender, quotas)

    def _find_counters(self, lock: str, quotas: Quotas | None) -> LockCounters:
        """Return the counters of a lock's subtree. Create them if they are missing."""
        subtree = ROOT
        if quotas is not None and (containing := quotas.containing(lock)):
            subtree = containing[-1]
            if len(self.by_subtree) > 2 * len(quotas.limits):  # so that the cost for each deleted quota is constant
                self._forget_deleted_quotas(quotas)

        if subtree not in self.by_subtree:
            self.by_subtree[subtree] = LockCounters()
        return self.by_subtree[subtree]

    def _forget_deleted_quotas(self, quotas: Quotas) -> None:
        for subtree in list(self.by_subtree):
            if subtree != ROOT and subtree not in quotas.limits:
                del self.by_subtree[subtree]
