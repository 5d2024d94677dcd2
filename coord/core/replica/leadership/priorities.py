"""Moves the leadership to the voter with the highest priority, when that voter has been able to lead for some time.

Elections are still decided by the logs. Raft only delays the candidacy of a member with priority 0. The elected
leader transfers the leadership to a voter whose priority is higher than its own, so equal priorities never move it.

Two members exchange a `PriorityReport` once per election timeout, unless both have the default priority. A cluster
without priorities therefore sends no reports. A voter is *able* to lead if both sides say so:

    the voter    It follows a leader, has lost no data, and applies the log without delay. Its disk is fast and has
                 room. It has links to as many voters as the leader has.
    the leader   The voter answers, and its disk has the entries that were committed a moment ago.

Each transfer interrupts the writes, and a failed transfer does so for an election timeout. So the voter must be able
without a break for `RETURN_WAIT`. The wait doubles with each further *failure*: the voter lost the leadership, or did
not take it over. Every member counts the failures that it sees, in any role, so a new leader knows them too.

The same facts rank the successors of a leader that stops, is removed, or has a stalled disk (`Progress.preference`).

All constants are multiples of the election timeout.
"""

from dataclasses import dataclass, replace
from math import inf
from typing import Final

from coord.core.raft import MemberId
from coord.core.raft.config import DEFAULT_PRIORITY
from coord.core.raft.leader import Leader
from coord.core.raft.progress import Progress
from coord.core.replica.context import ReplicaContext
from coord.core.replica.integrity.disk_space import DiskSpace
from coord.core.replica.messages import PriorityReport
from coord.core.replica.reporting.events import HigherPriorityFound
from coord.core.replica.subsystem import Subsystem
from coord.core.status import ServerStatus

RETURN_WAIT: Final = 10
"""Time for which a voter must be able to lead before it gets the leadership: 5 s with the default settings."""

RETURN_WAIT_AT_PRIORITY_0: Final = 1
"""Replaces `RETURN_WAIT` on a leader with priority 0."""

LONGEST_WAIT: Final = 640
"""Limit for the doubled wait: 320 s with the default settings."""

FAILURES_LAST: Final = 1200
"""Time without a problem after which the failures of a member are forgotten: 10 minutes with the default settings."""

REPORT_LASTS: Final = 3
"""Time for which a report is valid. It spans several reports, because some may be lost."""

MAX_DELAY: Final = 0.5
"""Longest delay of an able voter's answers, disk and state machine. A transfer must end within one election timeout."""


@dataclass(slots=True)
class _Peer:
    """Knowledge about another member. It lasts longer than a term."""

    priority: int = DEFAULT_PRIORITY
    """Priority in the member's newest report."""

    report: PriorityReport | None = None
    reported_at: float = -inf

    able_since: float = inf
    """Time since which this leader has found the member able to lead; infinity if the member is not able."""

    failures: int = 0
    """Number of times that the member recently lost the leadership, or did not take it over."""


class Priorities(Subsystem):
    """Reports this member's priority. On the leader, it transfers the leadership to a voter with a higher priority."""

    def __init__(self, context: ReplicaContext, disk_space: DiskSpace) -> None:
        self._context = context
        self._raft = context.raft
        self._disk_space = disk_space
        self._priority = context.raft.config.priority
        self._timeout = context.raft.config.election_timeout
        self._peers: dict[MemberId, _Peer] = {}
        self._role = context.raft.role
        """Raft's role at the last tick. Raft replaces the object at each new leader, and when the link to it breaks."""
        self._ready_since = inf
        """Time since which this member is able to lead, as far as it can tell; infinity if it is not able."""
        self._report_at = -inf
        self._expected_leader: MemberId | None = None
        """Last known leader, or the target of this member's transfer."""
        self._due_index = self._next_due_index = context.raft.commit_index
        """An able member has reached `_due_index`, the commit index of at least `MAX_DELAY` ago. `_next_due_index`
        replaces it at `_next_due_at`."""
        self._next_due_at = -inf
        self.message_handlers = {PriorityReport: self._on_report}

    def priority_of(self, member: MemberId) -> int:
        """Return the priority of a member. A member that has sent no report has the default priority."""
        return self._priority if member == self._raft.member else self._peers.get(member, _Peer()).priority

    def report(self, status: ServerStatus) -> ServerStatus:
        members = dict(status.members)
        for member in self._raft.configuration.members:
            has_reported = self._peers.get(member, _Peer()).report is not None
            if member == status.member or has_reported or members[member].is_linked:
                members[member] = replace(members[member], priority=self.priority_of(member))
        return replace(status, members=members)

    def tick(self, now: float) -> None:
        raft = self._raft
        others = [member for member in raft.configuration.members if member != raft.member]
        self._peers = {member: self._peers.get(member) or _Peer() for member in others}
        if now >= self._next_due_at:
            self._due_index, self._next_due_index = self._next_due_index, raft.commit_index
            self._next_due_at = now + MAX_DELAY * self._timeout
        if raft.role is not self._role:
            self._role, self._ready_since = raft.role, inf
            for peer in self._peers.values():
                peer.able_since = inf
        self._count_failure()
        self._send_reports(now)
        if isinstance(raft.role, Leader):
            self._rank_successors(raft.role, now)
            self._transfer_if_due(now)

    def _count_failure(self) -> None:
        """Count a failure of the expected leader if another member leads, unless that member's priority is higher."""
        raft, expected = self._raft, self._expected_leader
        if raft.leader is None or (raft.is_leader and not raft.can_propose):
            return  # an election or a transfer is in progress
        self._expected_leader = raft.leader
        if expected is None or expected == raft.leader or expected not in self._peers:
            return
        peer = self._peers[expected]
        if peer.priority >= self.priority_of(raft.leader):
            peer.failures += 1
            peer.able_since = inf

    # Reports

    def _exchanges_reports(self, peer: _Peer) -> bool:
        return self._priority != DEFAULT_PRIORITY or peer.priority != DEFAULT_PRIORITY

    def _is_ready(self, now: float) -> bool:
        """Return whether this member is able to lead, as far as it can tell."""
        raft = self._raft
        disk_delay = max(raft.disk_silence(now), self._context.log_writes.latest)  # an idle disk is never silent
        return (
            raft.leader is not None
            and not raft.integrity
            and self._disk_space.has_room
            and disk_delay < MAX_DELAY * self._timeout
            and self._context.machine.applied_index >= self._due_index
        )

    def _count_links(self) -> int:
        return sum(self._context.environment.is_linked(voter) for voter in self._raft.configuration.voters)

    def _send_reports(self, now: float) -> None:
        """Send the reports once per election timeout, and at once when this member's readiness changes."""
        ready_since = min(self._ready_since, now) if self._is_ready(now) else inf
        if ready_since != self._ready_since or now >= self._report_at:
            self._ready_since, self._report_at = ready_since, now + self._timeout
            for member, peer in self._peers.items():
                if self._exchanges_reports(peer):
                    self._send_report(member, wants_answer=True)

    def _send_report(self, to: MemberId, *, wants_answer: bool) -> None:
        ready_ms = 0 if self._ready_since == inf else 1 + int((self._context.clock.now - self._ready_since) * 1000)
        self._context.outbox.send(to, PriorityReport(self._priority, self._count_links(), ready_ms, wants_answer))

    def _on_report(self, sender: MemberId, report: PriorityReport) -> None:
        peer = self._peers.get(sender)
        if peer is None:
            return
        peer.priority, peer.report, peer.reported_at = report.priority, report, self._context.clock.now
        if report.ready_ms / 1000 >= FAILURES_LAST * self._timeout:
            peer.failures = 0
        if report.wants_answer:
            # This member's own schedule may not be enough. The sender may have a shorter election timeout, or remember
            # a priority that this member had before its restart.
            self._send_report(sender, wants_answer=False)

    # The leader's part

    def _able_since(self, peer: _Peer, progress: Progress, now: float) -> float:
        """Return the time since which a member is able to lead, or infinity."""
        is_current = (
            progress.member in self._raft.configuration.voters
            and progress.recovery is None
            and progress.is_reachable
            and not progress.is_behind
            and now - progress.contact < MAX_DELAY * self._timeout
            and progress.match_index >= self._due_index
        )
        if not is_current:
            return inf
        since, report = min(peer.able_since, now), peer.report
        if not self._exchanges_reports(peer):
            return since
        if report is None or now - peer.reported_at >= REPORT_LASTS * self._timeout:
            return inf
        if not report.ready_ms or report.links < self._count_links():
            return inf
        return max(since, peer.reported_at - report.ready_ms / 1000)

    def _wait_for(self, peer: _Peer) -> float:
        """Return the seconds for which a member must be able to lead before it gets the leadership."""
        first = RETURN_WAIT if self._priority else RETURN_WAIT_AT_PRIORITY_0
        return min(first << max(0, peer.failures - 1), LONGEST_WAIT) * self._timeout

    def _rank_successors(self, leader: Leader, now: float) -> None:
        """Prefer able members. Among them, prefer a priority above 0, then a completed wait, then a higher priority."""
        has_priorities = any(map(self._exchanges_reports, self._peers.values()))
        for member, peer in self._peers.items():
            progress = leader.progress[member]
            peer.able_since = self._able_since(peer, progress, now) if has_priorities else inf
            has_waited = now - peer.able_since >= self._wait_for(peer)
            progress.preference = () if peer.able_since == inf else (peer.priority > 0, has_waited, peer.priority)

    def _transfer_if_due(self, now: float) -> None:
        raft, members = self._raft, self._context.machine.members
        is_changing = members.target is not None or raft.log.memberships[-1].index != members.membership.index
        if is_changing or raft.configuration.is_joint or not raft.can_propose:
            return
        higher = [(member, peer) for member, peer in self._peers.items() if peer.priority > self._priority]
        able = [(member, peer) for member, peer in higher if peer.able_since != inf]
        able.sort(key=lambda item: item[1].priority, reverse=True)
        for member, peer in able:
            # The second best waits longer, so that the leadership does not move twice.
            wait = self._wait_for(peer) * (1 if peer.priority == able[0][1].priority else 2)
            if now - peer.able_since >= wait:
                self._context.reporter.on_higher_priority(
                    HigherPriorityFound(member, peer.priority, self._priority, wait)
                )
                self._expected_leader = member
                raft.transfer_leadership(now, member)
                return
