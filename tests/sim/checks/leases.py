"""Checks, in true time, that a fixed-time lease expires neither early nor late, and that its keys end with it.

The lower bound is what the clients were promised. The upper bound is the TTL of the committed requests, counted while
a leader works, plus about a second for each new leader. Neither bound uses the servers' deadlines or the lease clock.
"""

from collections.abc import Generator, Mapping
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final

from coord.core.replica.replica import Replica
from coord.core.state.log.command_bodies import AcquireLease, RenewLease
from coord.core.state.machine import Handler, Machine
from coord.core.state.outcomes import Steps
from coord.core.state.sessions.leases import EndReason, Session
from coord.core.state.znodes.znode import Znode
from coord.testing.sim.timing.clock import Timeline
from coord.testing.sim.violation import Violation
from coord_protocol.leases import LeaseResponse
from coord_protocol.paths import join, parent_of
from tests.sim.checks.exclusivity import Claim

NOT_EARLY: Final = "a lease lasts for its TTL"
NOT_LATE: Final = "a lease expires on time"
KEYS: Final = "a key exists as long as its lease holds the lock"

GRACE_SHARE: Final = 0.1
MAX_GRACE: Final = 0.5
"""The servers may add this share to a TTL, but at most these seconds."""

FAILOVER_COST: Final = 1.0
"""Seconds of a leader's work that its successor may count again."""

MAX_ROUND: Final = 0.2
"""Seconds for the longest round of a working leader, and so the precision of the upper bound. A *round* lasts from one
turn until the next turn in which the leader has applied all entries that it had before."""


@dataclass(slots=True)
class Tenure:
    """One lease, from its grant to its end."""

    contender: str

    promised_until: float = -inf
    """True time until which a client may rely on the lease, unless a request ends it."""

    due_at: float = -inf
    """Working time of the leaders at which the lease must expire."""

    ended_at: float = inf
    end_reason: EndReason | None = None

    claim: Claim | None = None
    """The one claim of all clients that share the lease."""

    @property
    def has_ended(self) -> bool:
        return self.end_reason is not None


class LeaseChecks:
    def __init__(self, timeline: Timeline, slowest: float, fastest: float) -> None:
        """`slowest`, `fastest`: bounds for the rates of the servers' clocks."""
        self.tenures: dict[int, Tenure] = {}
        """All leases so far, by fencing token."""
        self.keys: dict[str, Tenure] = {}
        """Keys that clients have created, by path."""
        self._living: dict[int, Tenure] = {}
        """Leases that have not ended, by id."""
        self._timeline = timeline
        self._slowest = slowest
        self._fastest = fastest
        self._last_zxid = 0
        """Zxid of the latest grant or renewal. Only the first member that applies a command reports it."""

        self._worked = 0.0
        """True seconds in which a leader has worked, less the allowance for each new leader."""
        self._term = 0
        self._round_began_at = 0.0
        self._round_index = 0

    # The lower bound.

    def promise(self, tenure: Tenure, sent_at: float, ttl: float) -> None:
        """Record a successful acquire or renewal whose request was sent at `sent_at` or later."""
        tenure.promised_until = max(tenure.promised_until, sent_at + ttl / self._fastest)
        _check_promise(tenure)

    def on_end(self, lease_id: int, reason: EndReason) -> None:
        """Record that a member ends a session or a lease."""
        tenure = self._living.pop(lease_id, None)
        if tenure is not None:
            tenure.ended_at = self._timeline.now
            tenure.end_reason = reason
            _check_promise(tenure)

    # The upper bound.

    def observe_machine(self, machine: Machine) -> None:
        """Record the grants and renewals that a process applies from now on."""
        for kind in AcquireLease, RenewLease:
            machine._handlers[kind] = partial(self._apply, machine, machine._handlers[kind])

    def _apply(
        self, machine: Machine, handler: Handler, body: AcquireLease | RenewLease, session: Session, zxid: int
    ) -> Steps:
        result = handler(body, session, zxid)
        outcome = (yield from result) if isinstance(result, Generator) else result
        if zxid <= self._last_zxid or not isinstance(outcome, LeaseResponse):
            return outcome
        if outcome.session_id or not outcome.contender:  # the client waits, or has given up
            return outcome
        self._last_zxid = zxid

        lock = parent_of(body.path) if isinstance(body, AcquireLease) else body.path
        contender = join(lock, outcome.contender)
        tenure = self._living.setdefault(machine.znodes[contender].owner, Tenure(contender))
        self.tenures[outcome.token] = tenure

        ttl = body.ttl_ms / 1000
        grace = min(GRACE_SHARE * ttl, MAX_GRACE)
        tenure.due_at = max(tenure.due_at, self._worked + (ttl + grace) / self._slowest)
        return outcome

    def on_leader_turn(self, leader: Replica) -> None:
        """Count the leader's round if this turn completes it, and check that no lease is overdue."""
        raft = leader.raft
        now = self._timeline.now
        if raft.term < self._term or leader.context.sender.proposer is None or not raft.can_propose:
            return

        if raft.term > self._term:
            self._term = raft.term
            self._worked -= FAILOVER_COST / self._slowest + MAX_ROUND
        elif leader.machine.applied_index < self._round_index:
            return
        elif now - self._round_began_at <= min(MAX_ROUND, leader.config.max_clock_advance / self._fastest):
            self._worked += now - self._round_began_at
        self._round_began_at = now
        self._round_index = raft.log.last_index

        for tenure in self._living.values():
            overdue = self._worked - tenure.due_at
            if overdue > 2 * MAX_ROUND:  # both the grant and the deadline are somewhere within a round
                raise Violation(NOT_LATE, f"{tenure.contender} is overdue by {overdue:.3f} s with a working leader")

    # The keys.

    def check_keys(self, znodes: Mapping[str, Znode]) -> None:
        """Check the newest state after an entry batch."""
        for path, tenure in list(self.keys.items()):
            holds_lock = not tenure.has_ended and tenure.contender in znodes
            if holds_lock != (path in znodes):
                raise Violation(KEYS, f"only one of {path} and the lease of {tenure.contender} exists")
            if not holds_lock:
                del self.keys[path]


def _check_promise(tenure: Tenure) -> None:
    missing = tenure.promised_until - tenure.ended_at
    if tenure.end_reason is EndReason.EXPIRED and missing > 0:
        raise Violation(NOT_EARLY, f"{tenure.contender} has expired {missing:.3f} s early")
