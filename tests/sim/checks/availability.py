"""Checks that a client with `read_only=True` does not stay at a server without a quorum if it can reach the leader."""

from collections.abc import Sequence
from typing import Final

from coord.testing.sim.cluster import SimulatedCluster
from coord.testing.sim.hosts import Host
from coord.testing.sim.violation import Violation
from coord_client._session.session import Session

MOVES_TO_QUORUM: Final = "a read-only client moves to a reachable quorum"

CHECK_EVERY: Final = 0.1
MOVES_WITHIN: Final = 6.0
"""Seconds for the longest pause between probes, a probe, and the last replies of the read-only server."""

COMMITS_WITHIN: Final = 1.0
"""Seconds without a commit after which a leader may be frozen, or may have lost its quorum."""


class AvailabilityChecker:
    """Observes one client that has the addresses of `members`."""

    def __init__(self, cluster: SimulatedCluster, host: Host, session: Session, members: Sequence[int]) -> None:
        self._cluster = cluster
        self._host = host
        self._session = session
        self._members = members
        self._excused_at = host.environment.timeline.now
        """Latest time at which the client was not read-only, or had no better server."""
        self._applied_index = 0
        self._applied_at = 0.0

    def check(self) -> None:
        """Check the client now, and regularly until it is closed."""
        session = self._session
        environment = self._host.environment
        now = environment.timeline.now
        if session.is_closed:
            return

        if session.transport is None or not session.is_read_only or not self._reaches_working_leader(now):
            self._excused_at = now
        elif now > self._excused_at + MOVES_WITHIN:
            problem = f"client {self._host.number} has stayed at {session.transport.address} for {MOVES_WITHIN:g} s"
            self._host.scheduler.fail(Violation(MOVES_TO_QUORUM, problem))
        environment.timeline.after(CHECK_EVERY, self.check)

    def _reaches_working_leader(self, now: float) -> bool:
        host = self._host
        leader = self._cluster.leader()
        if leader is None or host.is_off or host._pauses:
            return False

        replica = leader.replica
        if replica.machine.applied_index != self._applied_index:
            self._applied_index = replica.machine.applied_index
            self._applied_at = now
        if now > self._applied_at + COMMITS_WITHIN or not replica.frontend._handshakes._is_ready():
            return False

        member = next(member for member, server in self._cluster.servers.items() if server.process is leader)
        is_listed = member in map(host.resolve, self._members)
        return is_listed and not host.environment.streams._cuts.get((host.number, member))
