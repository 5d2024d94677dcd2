"""The leader's decisions about the chain: which processes form it, and in which order.

    removed    a process that had no lease for the whole duration of one, or that has ended, because its member has
               started again. A new leader first waits for that duration: an earlier one may have granted a lease.
               From then on, it gets no lease until it knows that it was removed
               A member that leaves the cluster gets no more leases when another process is complete
    added      a process that is not in the chain, behind the tail; one at a time, when all others are complete
    begun      if no process of the chain has all data any more: by a member whose disk has all data of this version.
               If there is none, the leader waits until a majority has told what it has, and chooses the newest. Writes
               are committed only by chains that contain a majority of the voters, so one of them has all
    emptied    before that choice, if a process of the chain is among those that report: it may complete the version
               after its report, and commit more writes. The leader lets all leases end, and proposes a version
               without processes. Reports of that version cannot become outdated

A version commits no write until all of its processes have completed it. So a process that has completed any version
since it joined has all committed writes, and can take the place of a lost head.
"""

from collections.abc import Collection
from math import inf
from typing import NamedTuple

from coord.chain.messages import NONE, UNUSABLE, Chain, Granted, Order, Process, Renew


class Heard(NamedTuple):
    """Newest request of a member for a lease."""

    at: float
    renew: Renew


class Arrangement:
    """State of one leadership."""

    def __init__(self, duration: float, now: float) -> None:
        """`duration`: of a lease, in seconds."""
        self._duration = duration
        self._since = now
        self._heard: dict[int, Heard] = {}
        self._granted_at: dict[int, float] = {}
        self._dismissed: set[int] = set()
        """Members that get no more leases, because they leave the cluster or the chain is emptied."""

    def on_renew(self, sender: int, renew: Renew, newest: Chain, now: float) -> Granted | None:
        """Return a lease. It is valid for half of the duration, from the time of the request.

        `newest`: last version that is proposed or applied. A process that was removed gets no lease until it knows
        that, even if it was added again: it would answer reads with the data of an earlier version.
        """
        self._heard[sender] = Heard(now, renew)
        if sender in self._dismissed:
            return None
        self._granted_at[sender] = now  # also without a lease: the next version may contain it
        if renew.version < min(newest.version, newest.joined_in(Process(sender, renew.incarnation))):
            return None
        return Granted(renew.number)

    def is_kept_by(self, chain: Chain, voters: Collection[int]) -> bool:
        """Return whether a majority of these members has all data on disk."""
        complete = {process.member for process in chain.order if self._complete_in(process, chain) == chain.version}
        stored = {member for member in complete if self._heard[member].renew.received != UNUSABLE}
        return len(stored.intersection(voters)) > len(voters) // 2

    def next_order(
        self, chain: Chain, voters: Collection[int], members: Collection[int], leaving: Collection[int], now: float
    ) -> Order | None:
        """Return the order of the next version, or None if the present one remains. `members`: voters and learners.
        `leaving`: those that the cluster is about to remove."""
        version, order = chain.version, chain.order
        present = {
            member: heard.renew
            for member, heard in self._heard.items()
            if now - heard.at < self._duration and member in members
        }
        stay = [process for process in order if self._remains(process, now)]
        complete = [process for process in stay if self._complete_in(process, chain) == version]
        self._dismissed = set(leaving) if any(process.member not in leaving for process in complete) else set()
        is_head_lost = not stay or stay[0] != order[0] or self._complete_in(stay[0], chain) == NONE
        if is_head_lost:
            able = complete or [process for process in stay if self._has_all_commits(process, chain)]
            head = able[0] if able else self._newest(version, voters, present)
            if head is None:
                return None
            is_certain = bool(able) or present[head.member].complete_in == version
            if not is_certain and any(self._process(member) in order for member in present):
                self._dismissed = {process.member for process in order}
                return None if stay else ()
            return (head, *[process for process in stay if process != head])
        if len(stay) < len(order):
            return tuple(stay)
        newcomers = sorted(present.keys() - {process.member for process in order} - set(leaving))
        if len(complete) < len(order) or not newcomers:
            return None
        return (*order, self._process(newcomers[0]))

    def _newest(self, version: int, voters: Collection[int], present: dict[int, Renew]) -> Process | None:
        """Return the process with the newest data, or None if that is not known yet."""
        present = {member: renew for member, renew in present.items() if renew.version == version}
        able = [member for member in voters if member in present]
        informed = [member for member in able if present[member].complete_in != NONE or not version]
        has_all = version and any(renew.complete_in == version for renew in present.values())
        if not has_all and len(informed) <= len(voters) // 2 and len(able) < len(voters):
            return None  # a member that is missing may have the newest data
        best = max(present, key=lambda member: (present[member].complete_in, present[member].received, -member))
        return self._process(best)

    def _process(self, member: int) -> Process:
        return Process(member, self._heard[member].renew.incarnation)

    def _remains(self, process: Process, now: float) -> bool:
        heard = self._heard.get(process.member)
        if heard is not None and heard.renew.incarnation > process.incarnation:
            return False
        return now - max(self._granted_at.get(process.member, -inf), self._since) < self._duration

    def _has_all_commits(self, process: Process, chain: Chain) -> bool:
        complete_in = self._complete_in(process, chain)
        return complete_in is not None and complete_in >= chain.joined_in(process)

    def _complete_in(self, process: Process, chain: Chain) -> int | None:
        """Return the last version in which a process had all data, or NONE if it has lost data. Return None if it has
        not reported since it knows this version of the chain."""
        heard = self._heard.get(process.member)
        if heard is None or (heard.renew.incarnation, heard.renew.version) != (process.incarnation, chain.version):
            return None
        return heard.renew.complete_in
