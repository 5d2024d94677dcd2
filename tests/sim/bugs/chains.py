"""Bugs of the chain (`coord.core.features.chain`): its gates, its read leases and its stable index.

The relay has no bugs here. If it fails, the next renewal of a lease makes the leader send the entries itself, so only
time is lost. `tests.core.features.chain.test_relay` checks that time.
"""

from collections.abc import Callable
from math import inf
from typing import Any

import pytest
from msgspec.structs import replace

from coord.core.features.chain.backend import ChainBackend
from coord.core.features.chain.member import ChainMember
from coord.core.frontend.connections import Connections
from coord.core.frontend.flow.reply_queue import ReplyQueue
from coord.core.frontend.subtrees.backend import ReadPlan
from coord.core.frontend.subtrees.gates import NO_GATE, Gates
from coord.core.state.outcomes import Outcome
from coord.core.state.subtrees.chain import Chain, LeaseRequest
from tests.sim import scenarios
from tests.sim.bugs.registry import bug
from tests.sim.checks.chain import READS, REPORTED, SHOWN, STABLE


def _without_gates(patch: pytest.MonkeyPatch, owner: type, name: str) -> None:
    """Let a method close no gate."""
    method: Callable[..., None] = getattr(owner, name)

    def ungated(*arguments: Any) -> None:
        with pytest.MonkeyPatch.context() as inner:
            inner.setattr(Gates, "close", lambda self, connection, index: None)
            method(*arguments)

    patch.setattr(owner, name, ungated)


@bug(scenarios.CHAIN, SHOWN)
def reply_to_a_chain_write_is_not_held(patch: pytest.MonkeyPatch) -> None:
    """A member acknowledges a chain write as soon as it has applied the write."""
    _without_gates(patch, ReplyQueue, "on_outcome")


@bug(scenarios.CHAIN, SHOWN)
def event_of_a_chain_write_is_not_held(patch: pytest.MonkeyPatch) -> None:
    """A member sends a watch event before the change is stable."""
    _without_gates(patch, Connections, "_send_event")


@bug(scenarios.CHAIN, SHOWN)
def dirty_read_is_not_held(patch: pytest.MonkeyPatch) -> None:
    """A member answers a read of a dirty znode at once."""
    patch.setattr(ChainBackend, "gate_for_read", lambda self, operation, frame: NO_GATE)
    patch.setattr(ChainBackend, "gate_for_znode", lambda self, path: NO_GATE)


@bug(scenarios.CHAIN, SHOWN, is_slow=True)
def new_child_leaves_its_parent_clean(patch: pytest.MonkeyPatch) -> None:
    """A znode is dirty only after a change of its data, so a listing shows a new or deleted child too early."""
    last_change = ChainBackend._last_change

    def of_data(self: ChainBackend, path: str) -> int:
        znode = self._machine.znodes.get(path)
        return last_change(self, path) if znode is None else znode.mzxid

    patch.setattr(ChainBackend, "_last_change", of_data)


@bug(scenarios.CHAIN, "linearizability", is_slow=True)
def missing_znode_is_never_dirty(patch: pytest.MonkeyPatch) -> None:
    """A member reports that a znode does not exist before the delete is stable."""
    last_change = ChainBackend._last_change
    patch.setattr(
        ChainBackend, "_last_change", lambda self, path: last_change(self, path) if path in self._machine.znodes else 0
    )


@bug(scenarios.CHAIN_LOSES_MEMBER, READS, is_slow=True)
def member_reads_without_a_lease(patch: pytest.MonkeyPatch) -> None:
    """A member whose lease has ended answers chain reads without a quorum round."""
    plan_read = ChainBackend.plan_read

    def now_if_clean(self: ChainBackend) -> ReadPlan:
        return ReadPlan.NOW if self._machine.chain_index <= self.stable_index else plan_read(self)

    patch.setattr(ChainBackend, "plan_read", now_if_clean)


@bug(scenarios.CHAIN, STABLE, SHOWN)
def stable_index_ignores_the_tail(patch: pytest.MonkeyPatch) -> None:
    """A member does not wait for the last holder of a lease."""
    index_of = ChainMember._find_stored_index

    def without_tail(self: ChainMember, holder: int) -> int:
        is_tail = holder == self._machine.chain.order(self._raft.leader)[-1]
        return self._machine.applied_index if is_tail else index_of(self, holder)

    patch.setattr(ChainMember, "_find_stored_index", without_tail)


@bug(scenarios.CHAIN, REPORTED)
def member_reports_entries_that_it_has_not_applied(patch: pytest.MonkeyPatch) -> None:
    """A member reports an entry when its disk has stored the entry."""
    patch.setattr(ChainMember, "_own_index", lambda self: self._raft.log.durable_index)


@bug(scenarios.CHAIN_GRANTS_LATE, STABLE, SHOWN, is_slow=True)
def lease_is_counted_from_the_grant(patch: pytest.MonkeyPatch) -> None:
    """A member counts its lease from the moment when it applies its request."""
    on_outcome = ChainMember._on_outcome

    def from_now(self: ChainMember, requested_at: float, zxid: int, outcome: Outcome) -> None:
        on_outcome(self, self._clock.now, zxid, outcome)

    patch.setattr(ChainMember, "_on_outcome", from_now)


def _shorten_leases_in_the_log(patch: pytest.MonkeyPatch, share: float) -> None:
    renew = Chain.renew

    def shortened(self: Chain, request: LeaseRequest, clock_ms: int) -> bool:
        return renew(self, replace(request, duration_ms=int(share * request.duration_ms)), clock_ms)

    patch.setattr(Chain, "renew", shortened)


@bug(scenarios.CHAIN_LOSES_MEMBER, STABLE, SHOWN, is_slow=True)
def log_ends_a_lease_too_early(patch: pytest.MonkeyPatch) -> None:
    """The state machine honours a lease for half of its duration."""
    _shorten_leases_in_the_log(patch, 0.5)


@bug(scenarios.CHAIN_LOSES_SLOW_CLOCK, STABLE, SHOWN, is_slow=True)
def lease_ignores_the_drift_of_clocks(patch: pytest.MonkeyPatch) -> None:
    """The log honours a lease for exactly the time for which its holder uses it."""
    _shorten_leases_in_the_log(patch, 0.9)


@bug(scenarios.CHAIN_LOSES_MEMBER, "each member gets a read lease", is_slow=True)
def member_gives_up_after_a_refusal(patch: pytest.MonkeyPatch) -> None:
    """A member that has lost its lease does not ask for it again."""
    on_outcome = ChainMember._on_outcome

    def give_up(self: ChainMember, requested_at: float, zxid: int, outcome: Outcome) -> None:
        on_outcome(self, requested_at, zxid, outcome)
        if outcome is not None and self.backend.lease_until > -inf:
            self._renew_at = inf

    patch.setattr(ChainMember, "_on_outcome", give_up)
