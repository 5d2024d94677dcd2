"""Keeps the replies of each connection in the order of its requests.

Each request that has no reply yet has a `Slot` in its connection's `RequestQueue`. The reply has one of three sources:

    the log          for a write: `on_outcome` replies when the command is applied
    the local state  for a read behind a write: it is answered after that write, and before the next write is applied
    a handler        for `sync`, snapshots and other requests: `reserve` takes the slot, and `settle` sets its reply

A reply that is available too early waits for the replies before it, so a read never shows a later write of its own
connection.
"""

from collections.abc import Callable
from functools import partial
from typing import Annotated, Final

from coord.core.frontend import reply_encoding
from coord.core.frontend.connection import (
    MAX_ANSWERED_BYTES,
    MAX_QUEUED_BYTES,
    MAX_UNSENT_BYTES,
    SLOT_BYTES,
    Answer,
    Connection,
    HeldCommand,
    Pause,
    Phase,
    ReplySteps,
    Slot,
    Steps,
)
from coord.core.frontend.connections import Connections
from coord.core.frontend.events import ClientEvent, LimitReached
from coord.core.frontend.flow.backlog import Backlog
from coord.core.frontend.flow.fair_queue import FairQueue
from coord.core.frontend.flow.output import ClientOutput
from coord.core.frontend.operations import Operation
from coord.core.frontend.request import Caller, LimitExceeded, RequestRefused, build_refusal
from coord.core.frontend.turn.clock import TurnClock
from coord.core.frontend.turn.command_queue import CommandQueue
from coord.core.frontend.turn.read_index import ReadIndexWaiters
from coord.core.limits import Limit
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.machine import Machine, OnOutcome
from coord.core.state.outcomes import MultiFailed, Outcome
from coord.core.state.znodes.watches import TooManyWatches
from coord_protocol.errors import Code, MarshallingError, TooManyItems

COUNTED_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 8192
"""Growth of a connection's pending requests after which they are counted against `limits.max_waiting_bytes`. Counting
each request would cost a call for each pipelined request."""

Encode = Callable[[int, int], bytes]
"""Encodes a reply when all earlier replies are sent: (xid, the applied index at that time) → frame."""

REFUSALS: Final = (RequestRefused, MarshallingError, LimitExceeded, TooManyWatches)
"""Errors of a handler that the client gets as a reply. Any other error is a defect, and closes the connection."""

_NO_OP: Final = commands.encode(bodies.KeepAlive([]))
"""A command that changes nothing."""


class ReplyQueue:
    """The replies of all connections."""

    def __init__(
        self,
        clock: TurnClock,
        machine: Machine,
        command_queue: CommandQueue,
        fair_queue: FairQueue,
        read_index: ReadIndexWaiters,
        connections: Connections,
        output: ClientOutput,
        backlog: Backlog,
        on_event: Callable[[ClientEvent], None],
    ) -> None:
        self._clock = clock
        self._machine = machine
        self._command_queue = command_queue
        self._fair_queue = fair_queue
        self._read_index = read_index
        self._connections = connections
        self._output = output
        self._gates = output.gates
        self._backlog = backlog
        self._on_event = on_event
        self._newest_write: Slot | None = None
        """The write that was answered last since `take_latency`."""
        self._drained_bytes = 0
        """Bytes of waiting requests and their replies since `_drain` last asked the machine to pause."""

    # Requests that the log answers

    def propose(self, slot: Slot, command: bytes, receiver: Slot | OnOutcome, operations: int = 1) -> None:
        """Propose the command of a pending request. It is applied after all earlier reserved slots are settled.

        `receiver` gets the outcome: see `CommandQueue.add`. For `operations`, see `Proposal`.
        """
        connection = slot.connection
        work = len(command) + SLOT_BYTES * operations

        if connection.queue.held:
            connection.queue.held.append(HeldCommand(command, receiver, work))
            self._propose_held(connection)
        elif self._fair_queue.try_admit(command, receiver, work):
            return
        else:
            self._fair_queue.add(connection, HeldCommand(command, receiver, work))

        # The command waits in its connection, so it counts towards the connection's memory.
        weight = SLOT_BYTES + len(command)
        slot.weight += weight
        self._add_weight(connection, weight)

    def on_outcome(self, zxid: int, outcome: Outcome) -> None:
        """Handle the outcome of the oldest command in the command queue. For a write, this sends the reply."""
        slot = self._command_queue.take_applied()
        if not isinstance(slot, Slot):
            slot(zxid, outcome)  # this receiver is a callback, not a client's write
            return

        # The observer gets the reply even if the client has disconnected.
        assert slot.encode is not None, "only the slot of a write is in the command queue"
        reply = slot.encode(slot.xid, zxid, outcome)
        if slot.observer is not None:
            slot.observer(reply, zxid)
        connection = slot.connection
        if connection.phase is not Phase.OPEN:
            return

        # A lost session closes the connection. For an exceeded quota, the SDK also learns which limit was hit.
        if type(outcome) is Code or type(outcome) is MultiFailed:
            if outcome in (Code.SESSION_MOVED, Code.SESSION_EXPIRED):
                self._connections.close(connection)
                return
            code = outcome.code if type(outcome) is MultiFailed else outcome
            if code is Code.QUOTA_EXCEEDED and connection.caller.has_extensions:
                reply = reply_encoding.with_limit(reply, self._machine.tree.refusal)

        self._newest_write = slot
        # Each applied command also counts as a heartbeat.
        if slot.received_at > connection.liveness.confirmed_request_at:
            connection.liveness.confirmed_request_at = slot.received_at
            if self._output.held:
                self._output.release_held(connection)

        # Free the slot, and send the reply.
        queue = connection.queue
        pending = queue.pending
        first = pending.popleft()
        assert first is slot, "the requests before a write are answered before the write is applied"
        queue.weight -= slot.weight
        if gate := self._gates.barrier.gate_for_write(zxid):
            self._gates.close(connection, gate)
        self._output.enqueue(connection, reply)
        # `_drain` has work only if a reply waits behind this write, or if this was the last pending request.
        if not pending or pending[0].answer is not None:
            self._drain(connection)

    def take_latency(self) -> float | None:
        """Return the seconds from the request to this turn for the write that was answered last; None if no write was
        answered since the last call."""
        slot = self._newest_write
        self._newest_write = None
        return None if slot is None else self._clock.now - slot.received_at

    # Requests that a handler answers later

    def reserve(
        self,
        connection: Connection,
        xid: int,
        *,
        frame: bytes = b"",
        weight: int = 0,
        backend: object = None,
        proposal: tuple[bytes, OnOutcome] | None = None,
    ) -> Slot:
        """Return a slot whose reply is given to `settle` later. The writes behind the slot wait until then.

        `proposal` is a command of this request, and the receiver of its outcome. For the other arguments, see `Slot`.
        """
        slot = Slot(connection, xid, self._clock.now, frame=frame, backend=backend)
        if proposal is not None:
            self.propose(slot, *proposal)
        if connection.phase is not Phase.CLOSING:  # a limit can close a connection while its request is served
            slot.weight += SLOT_BYTES + weight
            connection.queue.pending.append(slot)
            connection.queue.held.append(slot)
            self._add_weight(connection, SLOT_BYTES + weight)
        return slot

    def settle(self, slot: Slot, answer: Answer) -> None:
        """Set the reply of a pending slot. The reply is encoded and sent when all earlier replies are sent."""
        assert slot.answer is None, "a request is answered once"
        if slot.connection.phase is not Phase.CLOSING:
            slot.answer = answer
            self._propose_held(slot.connection)
            self._drain(slot.connection)

    def when_current(self, slot: Slot, callback: Callable[[], None]) -> None:
        """Call `callback` when this server has applied all entries that are committed now. It must settle or withdraw
        the reserved `slot`.

        That takes a quorum round. A write behind the slot does not wait for the round, but follows an empty command
        into the log. That command is newer than all entries that are committed now, so its outcome replaces the round.
        """
        slot.on_current = callback
        self._read_index.add(partial(_on_current, slot))

    def withdraw(self, slot: Slot) -> None:
        """Remove a reserved slot without a reply. No other request of its connection may be pending before it."""
        connection = slot.connection
        queue = connection.queue

        if connection.phase is not Phase.CLOSING:
            assert queue.pending[0] is slot, "a slot is withdrawn only when all earlier requests are answered"
            assert queue.held[0] is slot, "only a reserved slot is withdrawn"
            queue.pending.popleft()
            queue.held.popleft()
            queue.weight -= slot.weight
            self._propose_held(connection)
            self._drain(connection)

    def _propose_held(self, connection: Connection) -> None:
        """Propose the commands that have no unsettled slot before them, except slots that the log can settle."""
        held = connection.queue.held
        while held:
            first = held[0]
            if isinstance(first, HeldCommand):
                self._fair_queue.add(connection, first)
            elif first.on_current is not None and isinstance(held[-1], HeldCommand):
                # A write waits behind a quorum round. An empty command replaces the round: see `when_current`.
                self._fair_queue.add(connection, HeldCommand(_NO_OP, partial(_on_current, first), SLOT_BYTES))
            elif first.answer is None:
                break
            held.popleft()

    # Requests whose reply is known

    def answer_of(self, encode: Encode) -> Answer:
        """Return the `Answer` for a reply that depends only on its xid and on the applied index."""
        return lambda caller, xid, frame: encode(xid, self._machine.applied_index)

    def answer_in_order(self, connection: Connection, xid: int, encode: Encode, backend: object = None) -> None:
        """Send a reply now, or as soon as all earlier requests of the connection are answered."""
        if connection.queue.pending:
            answer = self.answer_of(encode)
            self.append(Slot(connection, xid, self._clock.now, answer=answer, weight=SLOT_BYTES, backend=backend))
        else:
            self._output.enqueue(connection, encode(xid, self._machine.applied_index))

    def end(self, connection: Connection, xid: int, encode: Encode) -> None:
        """Send the last reply of a connection after all earlier replies, and then close the connection."""
        assert Pause.ENDING not in connection.pauses, "a connection that is ending serves no further request"
        connection.pause(Pause.ENDING)
        self.answer_in_order(connection, xid, encode)
        self._connections.close_if_finished(connection)

    def append(self, slot: Slot) -> None:
        """Add a slot with an `answer` behind the pending requests of its connection."""
        slot.connection.queue.pending.append(slot)
        self._add_weight(slot.connection, slot.weight)

    def answer_read(self, connection: Connection, read: Operation, answer: Answer, xid: int, frame: bytes) -> None:
        """Answer a read of a connection that has no pending request. A long read takes several turns."""
        steps = self._answer(connection, read, answer, xid, frame)
        if steps is not None:
            for _ in steps:  # the first step is taken at once, and is often the only step
                self._backlog.serve_in_steps(connection, steps, len(frame))
                break

    def _answer(
        self, connection: Connection, read: Operation | None, answer: Answer, xid: int, frame: bytes
    ) -> Steps | None:
        """Call `answer`, and send its reply. If `answer` works in steps, return the steps: the caller must run them."""
        try:
            reply = answer(connection.caller, xid, frame)
        except Exception as error:
            self.send_failure(connection, xid, error)
            return None
        if not isinstance(reply, bytes):
            return self._answer_in_steps(connection, read, reply, xid, frame)
        self._send(connection, read, frame, reply)
        return None

    def _answer_in_steps(
        self, connection: Connection, read: Operation | None, steps: ReplySteps, xid: int, frame: bytes
    ) -> Steps:
        try:
            reply = yield from steps
        except Exception as error:
            self.send_failure(connection, xid, error)
        else:
            self._send(connection, read, frame, reply)

    def _send(self, connection: Connection, read: Operation | None, frame: bytes, reply: bytes) -> None:
        # A read of a plain znode may need a gate too: its subtree may have received a policy while the read waited.
        if read is not None and (gate := self._gates.barrier.gate_for_read(read, frame)):
            self._gates.close(connection, gate)
        self._output.enqueue(connection, reply)

    def _drain(self, connection: Connection) -> None:
        """Send the replies at the head of a connection's queue that are available.

        If that empties the queue, a blocked connection is resumed and an ending connection is closed. A client whose
        replies are too large is disconnected.
        """
        queue = connection.queue
        outbox = connection.outbox
        pending = queue.pending
        large_before = outbox.large_bytes

        while pending and (answer := pending[0].answer) is not None:
            slot = pending.popleft()
            queue.weight -= slot.weight
            for _ in self._answer(connection, slot.read, answer, slot.xid, slot.frame) or ():
                pass  # all steps are taken now, before the next write changes the state

            new_large_bytes = outbox.large_bytes - large_before
            self._drained_bytes += max(new_large_bytes, slot.weight)
            if self._drained_bytes > MAX_QUEUED_BYTES:
                # Each write of an entry batch may have a full queue of reads behind it. Without a pause, one turn would
                # answer all these reads.
                self._drained_bytes = 0
                self._machine.request_pause()
            if new_large_bytes and (new_large_bytes > MAX_ANSWERED_BYTES or outbox.large_bytes > MAX_UNSENT_BYTES):
                self._disconnect_for_large_replies(connection)
                return
        if pending:
            return

        # All requests are answered.
        assert not queue.held, "a command is held only behind a request without a reply"
        queue.longest_write = queue.weight = 0
        if not connection.pauses:
            return
        if Pause.ENDING in connection.pauses:
            self._connections.close_if_finished(connection)
        elif Pause.BLOCKED in connection.pauses:
            self._backlog.resume(connection, Pause.BLOCKED)

    def _add_weight(self, connection: Connection, weight: int) -> None:
        """Count the memory of a pending request. Above `limits.max_waiting_bytes`, this closes connections."""
        before = connection.queue.weight
        connection.queue.weight = after = before + weight
        if after // COUNTED_BYTES > before // COUNTED_BYTES:
            self._backlog.count(max(weight, COUNTED_BYTES))

    # Errors

    def encode_refusal(self, caller: Caller, error: Exception) -> Encode:
        """Return the reply for one of the `REFUSALS`. If the cause is a limit, report it for the server's log."""
        match error:
            case RequestRefused():
                refused = error
            case MarshallingError():
                if isinstance(error, TooManyItems):  # the reply has no room for the name of the limit
                    self._on_event(LimitReached(caller.address, "refused a request", error.limit))
                refused = RequestRefused(Code.MARSHALLING_ERROR)
            case LimitExceeded():
                refused = self._refuse_at_limit(caller, error.what, error.limit)
            case TooManyWatches():
                refused = self._refuse_at_limit(caller, "one more watch", f"limits.max_watch_bytes = {error.limit}")
            case _:
                raise AssertionError(f"{error!r} is not a refusal")

        code = refused.code
        text = refused.text
        leader_hint = refused.leader_hint
        if code is Code.QUOTA_EXCEEDED and caller.has_extensions:
            return lambda xid, zxid: reply_encoding.with_limit(reply_encoding.error(xid, zxid, code), text)
        return lambda xid, zxid: reply_encoding.error(xid, zxid, code, text, leader_hint)

    def _refuse_at_limit(self, caller: Caller, what: str, limit: str) -> RequestRefused:
        self._on_event(LimitReached(caller.address, f"refused {what}", limit))
        return build_refusal(caller, f"refused {what}: {limit}")

    def send_failure(self, connection: Connection, xid: int, error: Exception) -> None:
        """Reply at once to a request whose handler has raised `error`, or close the connection if that is a defect."""
        if isinstance(error, REFUSALS):
            encode = self.encode_refusal(connection.caller, error)
            self._output.enqueue(connection, encode(xid, self._machine.applied_index))
        else:
            self._connections.close_failed(connection, error)

    def _disconnect_for_large_replies(self, connection: Connection) -> None:
        """Disconnect a client whose replies to reads behind a write are too large."""
        self._on_event(
            LimitReached(
                connection.caller.address,
                f"disconnected, with {connection.outbox.large_bytes} bytes of answers at once",
                f"MAX_ANSWERED_BYTES = {MAX_ANSWERED_BYTES}, or MAX_UNSENT_BYTES = {MAX_UNSENT_BYTES}",
            )
        )
        connection.outbox.frames.clear()
        self._connections.close(connection)


def _on_current(slot: Slot, *_: object) -> None:
    """Call the slot's callback, unless the quorum round or the empty command has already caused that."""
    callback = slot.on_current
    slot.on_current = None
    if callback is not None:
        callback()
