"""Bugs of numbered writes, of the remembered outcomes, and of their recall."""

from typing import Any

import pytest
from msgspec.structs import replace

from coord.core.features.crdt.backend import CrdtBackend
from coord.core.frontend.request import Request as ServerRequest
from coord.core.state import machine, snapshots
from coord.core.state.log.command_bodies import AttachSession
from coord.core.state.machine import Machine
from coord.core.state.outcomes import Outcome
from coord.core.state.sessions import session_operations
from coord.core.state.sessions.leases import Lease
from coord.core.state.sessions.remembered import OutcomeMemory, Remembered, SessionOutcomes
from coord_client._session.connection import Connection
from coord_client._session.request import Request, RequestState
from coord_client._session.writes import HeldWrites, WriteNumbers
from coord_protocol.numbering import WriteNumber
from tests.sim import scenarios
from tests.sim.bugs.registry import bug
from tests.sim.checks.chain import SHOWN
from tests.sim.checks.exactly_once import IN_ORDER, KNOWN, ONCE, SAME
from tests.sim.checks.invariants import Invariants

# -- the client


@bug(scenarios.INTERRUPTIONS, ONCE)
def write_is_sent_again_without_a_recall(patch: pytest.MonkeyPatch) -> None:
    """A write whose reply is lost is applied twice."""
    add = HeldWrites.add

    def add_as_unsent(self: HeldWrites, request: Request) -> None:
        request.state = RequestState.UNSENT
        add(self, request)

    patch.setattr(HeldWrites, "add", add_as_unsent)


@bug(scenarios.INTERRUPTIONS, KNOWN)
def lost_write_is_not_recalled(patch: pytest.MonkeyPatch) -> None:
    """The client gives up a write whose reply is lost, as with ZooKeeper."""
    add = HeldWrites.add
    patch.setattr(HeldWrites, "add", lambda self, request: request.state is RequestState.LOST or add(self, request))


@bug(scenarios.LOCK_RECONNECTS, KNOWN)
def writes_are_not_numbered(patch: pytest.MonkeyPatch) -> None:
    """The application gets `ConnectionLost` from a coord server."""
    patch.setattr(Connection, "number_writes", lambda *_: None)


@bug(scenarios.INTERRUPTIONS, ONCE)
def pending_writes_are_acknowledged(patch: pytest.MonkeyPatch) -> None:
    """A pipelined write makes the servers forget the outcomes of the writes before it."""
    assign = WriteNumbers.assign

    def acknowledge_all(self: WriteNumbers, request: Request, connection: int) -> WriteNumber | None:
        number = assign(self, request, connection)
        return number and number._replace(acknowledged=number.number)

    patch.setattr(WriteNumbers, "assign", acknowledge_all)


@bug(scenarios.INTERRUPTIONS, IN_ORDER)
def writes_are_sent_again_in_reverse_order(patch: pytest.MonkeyPatch) -> None:
    """Pipelined writes lose their order with their connection."""
    take_all = HeldWrites.take_all
    patch.setattr(HeldWrites, "take_all", lambda self: take_all(self)[::-1])


# -- the server


@bug(scenarios.INTERRUPTED_RESTARTS, ONCE, is_slow=True)
def outcomes_are_missing_in_snapshots(patch: pytest.MonkeyPatch) -> None:
    """A write is applied again after a restart. The digests are not compared, because they would show it first."""
    lease_row = snapshots._lease_row

    def without_outcomes(lease: Lease) -> Any:
        return tuple(() if field == tuple(lease.outcomes) else field for field in lease_row(lease))

    patch.setattr(snapshots, "_lease_row", without_outcomes)
    patch.setattr(Invariants, "check_digest", lambda *_: None)


@bug(scenarios.INTERRUPTIONS, ONCE)
def outcome_is_forgotten_too_early(patch: pytest.MonkeyPatch) -> None:
    """An acknowledgement also covers the first write whose outcome the client lacks."""
    acknowledge = OutcomeMemory.acknowledge
    patch.setattr(OutcomeMemory, "acknowledge", lambda self, outcomes, number: acknowledge(self, outcomes, number + 1))


@bug(scenarios.INTERRUPTIONS, SAME)
def recalled_outcome_has_the_wrong_zxid(patch: pytest.MonkeyPatch) -> None:
    """A lock whose reply is lost gets another fencing token."""
    add = OutcomeMemory.add

    def add_later(self: OutcomeMemory, outcomes: SessionOutcomes, outcome: Remembered) -> None:
        add(self, outcomes, replace(outcome, zxid=outcome.zxid + 1))

    patch.setattr(OutcomeMemory, "add", add_later)


@bug(scenarios.INTERRUPTIONS, SAME)
def results_of_a_multi_are_not_remembered(patch: pytest.MonkeyPatch) -> None:
    """A recalled multi has no results, so its client does not know whether it has failed."""
    body_of = machine.body_of
    patch.setattr(machine, "body_of", lambda outcome: b"" if "Multi" in type(outcome).__name__ else body_of(outcome))


@bug(scenarios.INTERRUPTIONS.but(members=3, duration=4.0), ONCE, IN_ORDER, is_slow=True)
def old_connection_is_not_fenced(patch: pytest.MonkeyPatch) -> None:
    """A write that arrives after the recall is applied in addition to its repetition."""
    attach = session_operations.attach_session

    def keep_epoch(self: Machine, body: AttachSession, zxid: int) -> Outcome:
        session = attach(self, body, zxid)
        if isinstance(session, Lease):
            _, session.epoch = self.departed.pop()
        return session

    patch.setattr(session_operations, "attach_session", keep_epoch)


@bug(scenarios.INTERRUPTED_CHAIN, SHOWN, is_slow=True)
def recall_does_not_wait_for_the_chain(patch: pytest.MonkeyPatch) -> None:
    """A client learns of its chain write while a lease holder still answers reads without that write."""
    recall = session_operations.recall

    def at_once(self: Machine, *arguments: Any) -> Outcome:
        outcome = recall(self, *arguments)
        self.indexes.take_chain_access()
        return outcome

    patch.setattr(session_operations, "recall", at_once)


@bug(scenarios.INTERRUPTIONS, "an addition counts once")
def repeated_write_to_a_crdt_counter_has_no_identity(patch: pytest.MonkeyPatch) -> None:
    """A setData whose reply is lost is added twice."""

    def no_identity(self: CrdtBackend, path: str, request: ServerRequest) -> None:
        return None

    patch.setattr(CrdtBackend, "_identify_addition", no_identity)
