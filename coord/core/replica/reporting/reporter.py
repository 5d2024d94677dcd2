"""Turns the changes of Raft and of the state machine into events, for the server's log and for the `EventLog`."""

from collections.abc import Callable, Sequence

from coord.core.frontend.turn.clock import TurnClock
from coord.core.raft import EntryBatch, Raft
from coord.core.raft.membership import Membership
from coord.core.raft.ready import RaftEvent
from coord.core.raft.types import MemberId
from coord.core.replica.reporting.event_log import EventLog
from coord.core.replica.reporting.events import (
    ClusterKnown,
    Event,
    FeatureLevelRaised,
    MembersKnown,
    OutdatedMemberKnown,
    SnapshotInstalled,
)
from coord.core.state.machine import Machine
from coord.core.state.sessions.leases import EndedLease


class Reporter:
    """Remembers what it has reported, so that it reports each change once."""

    def __init__(
        self,
        clock: TurnClock,
        raft: Raft,
        machine: Machine,
        on_event: Callable[[Event], None],
        on_ended: Callable[[Sequence[EndedLease], int], None],
    ) -> None:
        self._clock = clock
        self._raft = raft
        self._machine = machine
        self._on_event = on_event
        self._on_ended = on_ended
        self.event_log = EventLog(raft.member)
        self._feature_level = machine.feature_levels.active
        self._membership: Membership | None = None
        self._outdated: dict[MemberId, int] = {}
        self._is_cluster_known = False

    def on_raft_ready(self, events: Sequence[RaftEvent]) -> None:
        """Report Raft's events of this turn, and a change of the newest configuration in its log."""
        membership = self._raft.log.memberships[-1]
        if membership is not self._membership:
            self._membership = membership
            self._on_event(MembersKnown(membership))
        for event in events:
            self.event_log.on_raft_event(event, self._clock.wall_ms)
            self._on_event(event)

    def on_applied(self, batch: EntryBatch) -> None:
        """Report what an entry batch has changed."""
        machine = self._machine
        if machine.feature_levels.active != self._feature_level:
            self._feature_level = machine.feature_levels.active
            self._on_event(FeatureLevelRaised(self._feature_level))
        if machine.feature_levels.outdated != self._outdated:
            self._outdated = dict(machine.feature_levels.outdated)
            self._on_event(OutdatedMemberKnown())
        if machine.ended:
            self.report_ended()
        for alert in machine.indexes.take_alerts():
            self._on_event(alert)
        if not self._is_cluster_known and batch.data and not batch.is_configuration:
            self._report_cluster()

    def on_installed(self, index_before: int) -> None:
        """Report a snapshot of another member, which has replaced the state at `index_before`."""
        self._feature_level = self._machine.feature_levels.active
        self._on_event(SnapshotInstalled(self._machine.applied_index, index_before))
        self._report_cluster()

    def report_ended(self) -> None:
        """Report the sessions and leases in `Machine.ended`, and clear that list."""
        machine = self._machine
        self._on_ended(tuple(machine.ended), machine.time_ms)
        machine.ended.clear()

    def _report_cluster(self) -> None:
        cluster = self._machine.cluster
        if cluster is not None and not self._is_cluster_known:
            self._is_cluster_known = True
            self._on_event(ClusterKnown(cluster.id))
