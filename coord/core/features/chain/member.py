"""One member's part in the chain: it renews its read lease, reports its progress, and finds the stable index.

Reports are only an optimization: each request for a lease contains the same index. As a result, a lost report, or a cut
link between two followers, delays a write by at most one renewal, and no report is ever repeated. The leader also
passes on the stable index, which saves that delay as long as the leader reaches all holders.
"""

from dataclasses import replace
from functools import partial
from math import ceil, inf
from typing import Final

from coord.core.features.chain.backend import ChainBackend
from coord.core.features.chain.relay import Relay
from coord.core.raft import MemberId
from coord.core.replica.context import ReplicaContext
from coord.core.replica.messages import ChainReport, RelayedAppend
from coord.core.replica.subsystem import Subsystem
from coord.core.state.log import commands
from coord.core.state.outcomes import READ_LEASE_REFUSED, Outcome
from coord.core.state.subtrees.chain import MAX_DURATION_MS, LeaseRequest
from coord.core.status import ChainStatus, ServerStatus

LEASE_DURATION: Final = 2
"""Election timeouts for which a member uses its lease. Chain writes wait about this long for a member that has died."""

RENEWALS: Final = 4
"""Number of requests for the lease during its duration."""


class ChainMember(Subsystem):
    """The chain's subsystem. It is urgent, because the relay must take new entries before Raft sends them."""

    is_urgent = True

    def __init__(self, context: ReplicaContext, backend: ChainBackend) -> None:
        self._raft = raft = context.raft
        self._machine = context.machine
        self._clock = context.clock
        self._command_queue = context.command_queue
        self._outbox = context.outbox
        self.backend = backend
        self._caught_up_at = inf
        """Latest time at which this member's log had all entries that the leader had reported as committed. A member
        that lags for long could not finish a quorum round, so it sends its readers to other servers."""
        self._relay = Relay(raft, context.machine, context.outbox, context.environment.on_event)
        self._slowest_rate = 1 - context.config.timing.max_clock_drift
        """Lowest rate of this member's clock relative to the leader's clock. The member asks for a lease that is longer
        by this factor, so that the log does not end a lease that the member still uses."""
        max_duration = (MAX_DURATION_MS / 1000 - 1) * self._slowest_rate  # see `_request_lease`
        self._duration = min(LEASE_DURATION * raft.config.election_timeout, max_duration)
        self.is_idle = True
        """True in a cluster without chain subtrees, unless work is left from a policy that was cleared."""
        self._deadline = inf
        """Time at which `tick` has work."""
        self._reported_indexes: dict[int, int] = {}
        """Index up to which each other member has applied and stored the log, by its reports."""
        self._reported = ChainReport(0, 0)
        """The latest report of this member."""
        self._renew_at = -inf
        """Time of the next request for the lease."""
        self._request_number = 0
        """Number of the latest request for the lease in the command queue."""
        self._request_index = 0
        """Log index of the latest request that is applied."""
        self._request_ms = 0
        """Lease clock at which this member's latest request was applied: see `LeaseRequest.previous_ms`."""
        self.message_handlers = {ChainReport: self._on_report, RelayedAppend: self._on_relayed}
        self.on_progress()

    def _on_relayed(self, sender: MemberId, message: RelayedAppend) -> None:
        self._relay.receive(sender, message)
        self.is_idle = False

    def _on_report(self, sender: MemberId, report: ChainReport) -> None:
        if sender in self._raft.configuration.members:
            self._reported_indexes[sender] = max(report.index, self._reported_indexes.get(sender, 0))
            self.backend.mark_stable(min(report.stable, self._raft.last_index))
            self.on_progress()

    def next_deadline(self) -> float:
        return self._deadline

    def tick(self, now: float) -> None:
        """Check whether this member lags, relay new entries, and send the report and the lease request if they are
        due."""
        raft = self._raft
        if raft.log.reported_commit <= raft.log.last_index:
            self._caught_up_at = now
        # A commit may briefly overtake relayed entries. Half of the duration is sooner than the lease can end.
        self.backend.is_disk_stalled = min(raft.disk_silence(now), now - self._caught_up_at) >= self._duration / 2

        has_entries = raft.is_leader and raft.log.unsaved
        if now < self._deadline and not has_entries and not self._relay.has_messages():
            return

        self._relay.tick(now)
        if self._is_report_due():
            self._reported = ChainReport(self._own_index(), self.backend.stable_index)
            for member in raft.configuration.members:
                if member != raft.member:
                    self._outbox.send(member, self._reported)
        if now >= self._next_request_at():
            self._request_lease(now)
        self.on_progress()

    def on_progress(self) -> None:
        """Advance the stable index, and compute the next deadline."""
        machine = self._machine
        backend = self.backend

        if self.is_idle and machine.indexes.policies is None and not machine.chain_index:
            return  # this cluster has never had a chain subtree
        self.is_idle = not self._is_needed()
        if self.is_idle:
            self._deadline = inf
            return

        if backend.stable_index < machine.chain_index:  # otherwise no output waits
            backend.mark_stable(min([machine.applied_index, *map(self._find_stored_index, machine.chain.leases)]))
        deadline = min(self._next_request_at(), self._relay.next_deadline())
        self._deadline = -inf if self._is_report_due() else deadline

    def on_installed(self) -> None:
        self.on_progress()

    def _is_needed(self) -> bool:
        """Return whether there is a chain subtree, or work that is left after the last policy was cleared."""
        policies = self._machine.indexes.policies
        chain_index = self._machine.chain_index
        if policies is not None and policies.chains:
            return True
        has_waiting_output = self.backend.stable_index < chain_index
        owes_report = self._reported.index < chain_index
        return has_waiting_output or owes_report or self._relay.has_messages()

    def _own_index(self) -> int:
        """Return the index up to which this member has applied and stored the log."""
        return min(self._machine.applied_index, self._raft.log.durable_index)

    def _find_stored_index(self, holder: int) -> int:
        """Return the index up to which a holder is known to have applied and stored the log."""
        if holder == self._raft.member:
            return self._own_index()
        return max(self._reported_indexes.get(holder, 0), self._machine.chain.leases[holder].last_index)

    def _is_report_due(self) -> bool:
        """Return whether other members may wait for a report. They wait only for chain writes."""
        reported = self._reported
        chain_index = self._machine.chain_index
        if reported.index < chain_index and reported.index < self._own_index():
            return True
        return self._raft.is_leader and reported.stable < chain_index and reported.stable < self.backend.stable_index

    # The lease

    def _next_request_at(self) -> float:
        """Return the time of the next request; infinity until the previous request is applied and stored."""
        is_applied = self._command_queue.applied >= self._request_number
        is_stored = self._raft.log.durable_index >= self._request_index
        return self._renew_at if not self.is_idle and is_applied and is_stored else inf

    def _request_lease(self, now: float) -> None:
        assert self._command_queue.applied >= self._request_number, "one request is under way at a time"
        self._renew_at = now + self._duration / RENEWALS
        # The leader's clock may run faster than this member's clock, and the lease clock counts whole milliseconds.
        duration_ms = ceil(1000 * self._duration / self._slowest_rate) + 1
        request = LeaseRequest(self._raft.member, self._own_index(), self._request_ms, duration_ms)
        on_outcome = partial(self._on_outcome, now)
        self._command_queue.add(commands.encode(request), on_outcome)
        self._request_number = self._command_queue.last_number

    def _on_outcome(self, requested_at: float, zxid: int, outcome: Outcome) -> None:
        """Start using the read lease if the log has granted it, or ask again at once if the log has refused it."""
        assert zxid > self._request_index, "requests are applied in order"
        self._request_index = zxid
        self._request_ms = self._machine.clock_ms
        if outcome is None:
            assert self._raft.member in self._machine.chain.leases, "a granted read lease is in the state"
            # This member counts from its request. The log counts from a later time, so it ends the lease later.
            self.backend.lease_until = requested_at + self._duration
        elif outcome == READ_LEASE_REFUSED:
            self._renew_at = -inf  # the next request shows whether this member has caught up

    def report(self, status: ServerStatus) -> ServerStatus:
        """Add the state of the chain as this member knows it, if the chain is needed."""
        if self.is_idle:
            return status
        machine = self._machine
        chain = ChainStatus(
            version=machine.chain.version,
            members=tuple(machine.chain.order(self._raft.leader)),
            is_serving=self._clock.now < self.backend.lease_until,
            dirty=max(0, machine.chain_index - self.backend.stable_index),
        )
        return replace(status, chain=chain)
