"""Breaks the connection of a client at the moment when a chosen write reaches a chosen step.

A write takes a few milliseconds, so faults at random times rarely hit a given step of a given kind of write. The
workload `tests.sim.workloads.interruptions` therefore makes a `Plan` for each of its writes.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum

from coord.core.raft.types import EntryBatch, MemberId
from coord.core.state.log.commands import decode_commands
from coord.testing.sim.hosts import Host
from coord_client._session.request import Request
from coord_client._session.session import Session
from coord_protocol.frames import REPLY_HEADER, REQUEST_HEADER
from coord_protocol.requests import OpCode

MAX_DELAY = 0.5
"""Seconds for which the network holds back a write in the step `DELAYED`."""


class Step(StrEnum):
    """A moment in the life of a write."""

    SENT = "sent"
    """The client has sent the write, and the write never arrives."""

    DELAYED = "delayed"
    """The client has sent the write, and the write arrives after the client has left the connection."""

    ARRIVED = "arrived"

    PROPOSED = "proposed"
    """A member begins to write the command to its log."""

    COMMITTED = "committed"
    """The first member begins to apply the command's entry batch."""

    APPLIED = "applied"
    """The client's member has applied the command, and has not sent the reply."""

    ANSWERED = "answered"
    """The reply is under way."""

    RECALL_ARRIVED = "recall arrived"
    RECALL_ANSWERED = "recall answered"


@dataclass(slots=True)
class Plan:
    """The breaks that one write is to suffer."""

    host: Host
    session: Session
    request: Request
    steps: deque[Step]
    """Steps at which the connection has yet to break, in their order."""

    member: MemberId | None = None
    """Member at which the write has arrived since it was last sent; None before that."""

    recall_xid: int = 0


class Breaks:
    """Follows the writes that have a plan through the cluster."""

    def __init__(self) -> None:
        self.plans: dict[int, Plan] = {}
        """Present plans by the id of their session."""

    def on_sending(self, request: Request) -> None:
        """Take note that a client is about to send a numbered write."""
        for plan in self.plans.values():
            if plan.request is request:
                plan.member = None
                _advance(plan, Step.SENT, Step.DELAYED)

    def on_requests(self, member: MemberId, session_id: int, frames: Iterable[bytes]) -> None:
        if (plan := self.plans.get(session_id)) is None:
            return
        for xid, opcode in map(REQUEST_HEADER.unpack_from, frames):
            if xid == plan.request.xid and opcode == plan.request.opcode:
                plan.member = member
                _advance(plan, Step.ARRIVED)
            elif opcode == OpCode.RECALL and not plan.request.has_outcome:
                plan.recall_xid = xid
                _advance(plan, Step.RECALL_ARRIVED)

    def on_output(self, session_id: int, frames: Iterable[bytes]) -> None:
        if (plan := self.plans.get(session_id)) is None:
            return
        for xid, _, _ in map(REPLY_HEADER.unpack_from, frames):
            if xid == plan.request.xid:
                _advance(plan, Step.ANSWERED)
            elif xid == plan.recall_xid:
                _advance(plan, Step.RECALL_ANSWERED)

    def on_batch(self, step: Step, batch: EntryBatch) -> None:
        """Take note that the commands of an entry batch have reached a step."""
        for command in decode_commands(batch) if self.plans else ():
            if command.numbers is not None:
                self.on_step(step, command.session, command.numbers[0])

    def on_step(self, step: Step, session_id: int, number: int, member: int | None = None) -> None:
        """Take note that a command has reached a step, at `member` or in the cluster as a whole."""
        plan = self.plans.get(session_id)
        if plan is None or plan.member is None or member not in (None, plan.member):
            return
        if plan.request.number is not None and plan.request.number.number == number:
            _advance(plan, step)


def _advance(plan: Plan, *reached: Step) -> None:
    """Break the client's connection if the next step of the plan is among the `reached` steps."""
    environment, client = plan.host.environment, plan.host.number
    streams = environment.streams
    if not plan.steps or plan.steps[0] not in reached:
        return
    members = [wire.member for wire in streams.open_wires() if wire.client == client]
    if not members:  # another fault was earlier
        return
    step = plan.steps.popleft()
    environment.log(f"connection of client {client} breaks: {OpCode(plan.request.opcode).name} {step}")
    if step is not Step.DELAYED:
        streams.break_connections(client, tells_client=True, tells_server=environment.rng.random() < 0.5)
        return
    for member in members:
        streams.cut(client, member)
        environment.timeline.after(environment.rng.uniform(0.0, MAX_DELAY), streams.heal, client, member)
    if (transport := plan.session.transport) is not None:
        environment.timeline.after(0.001, transport.abort, "the simulator delays a write")
