"""Replies leave each connection in the order of its requests.

Requests without a reply are in `Connection.pending`, one `Slot` each. The reply of a slot comes from

    the log          writes: `on_outcome` replies when the command is applied
    the local tree   reads behind a write: answered right after it, before the next write is applied
    elsewhere        `sync`, snapshots, membership changes: `expect` registers the slot, `settle` sets its reply

A reply that is available too early waits for those before it. Hence a read never shows a later write of its connection.
"""

from collections.abc import Callable, Iterator
from typing import Final

from coord.frontend import reply_encoding
from coord.frontend.command_queue import CommandQueue
from coord.frontend.connection import (
    MAX_ANSWERED_BYTES,
    MAX_OWED_BYTES,
    SLOT_BYTES,
    Connection,
    Local,
    Phase,
    Slot,
    Steps,
)
from coord.frontend.connections import Connections
from coord.frontend.durations import Durations
from coord.frontend.events import LimitReached
from coord.frontend.intake import Intake
from coord.frontend.reads import TooMuch
from coord.replica.events import Event
from coord.tree.machine import Machine, Outcome
from coord.tree.outcomes import MAX_EVENTS_PER_STEP
from coord.tree.watches import TooManyWatches
from coord_protocol.errors import Code, MarshallingError, TooManyItems

COUNTED_BYTES: Final = 8192
"""Requests that wait are counted against `limits.max_waiting_bytes` in steps of this size."""

_OPEN: Final = Phase.OPEN
_CLOSING: Final = Phase.CLOSING
_SERVED: Final = (Phase.OPEN, Phase.READ_ONLY)
_MARSHALLING_ERROR = int(Code.MARSHALLING_ERROR)
_SESSION_MOVED = int(Code.SESSION_MOVED)
_SESSION_EXPIRED = int(Code.SESSION_EXPIRED)


class ReplyQueue:
    """Replies of all connections, each in request order."""

    def __init__(
        self,
        machine: Machine,
        commands: CommandQueue,
        connections: Connections,
        intake: Intake,
        on_event: Callable[[Event], None],
    ) -> None:
        self._machine = machine
        self._commands = commands
        self._connections = connections
        self._intake = intake
        self._on_event = on_event
        self.latency = Durations()
        """Latency of writes, from the request to the turn that replies. One sample for each entry batch."""
        self._newest: Slot | None = None
        """The write that was answered last since `sample_latency`."""

    def refuse_undecodable(self, connection: Connection, xid: int, error: MarshallingError) -> None:
        """Reply with MarshallingError. If the request exceeds a limit, the log names it: the reply has no room for
        that."""
        self._report_limit(connection, error)
        self.refuse(connection, xid, _MARSHALLING_ERROR)

    def _report_limit(self, connection: Connection, error: MarshallingError) -> None:
        if isinstance(error, TooManyItems):
            self._on_event(LimitReached(connection.address, "refused a request", error.limit))

    def count_queued(self, connection: Connection, weight: int) -> None:
        """Count the memory of a request that waits in `pending`. Above `limits.max_waiting_bytes` connections are
        closed."""
        before = connection.queued_bytes
        connection.queued_bytes = queued = before + weight
        if queued // COUNTED_BYTES > before // COUNTED_BYTES:
            self._intake.count_kept(max(weight, COUNTED_BYTES))

    def submit(self, slot: Slot, command: bytes) -> None:
        """Propose the command of a write. It waits for earlier requests of the connection that `expect` has
        registered."""
        connection = slot.connection
        assert connection is not None
        if not connection.held:
            self._commands.add(command, slot)
            return
        weight = SLOT_BYTES + len(command)
        connection.held.append((slot, command))
        slot.weight += weight
        self.count_queued(connection, weight)

    def expect(
        self,
        connection: Connection,
        xid: int,
        command: bytes | None = None,
        finish: Callable[[Slot, int, Outcome], None] | None = None,
        *,
        frame: bytes = b"",
        weight: int = 0,
    ) -> Slot:
        """Return the slot of a request whose reply is given to `settle` later. Writes behind it wait until then.

        If there is a `command`, it is proposed, and `finish` is called with its outcome. `frame`, `weight`: see
        `Slot`.
        """
        assert connection.phase in _SERVED, "other connections have no pending requests"
        slot = Slot(connection, xid, self._connections.now, None, finish, None, frame, SLOT_BYTES + weight)
        connection.pending.append(slot)
        if command is not None:
            self.submit(slot, command)
        connection.held.append((slot, None))
        self.count_queued(connection, slot.weight)
        return slot

    def on_outcome(self, zxid: int, outcome: Outcome) -> None:
        """Reply to a write. The applied command is the oldest in the command queue."""
        slot = self._commands.take_applied()
        connection = slot.connection
        if connection is None or slot.encode is None:
            assert slot.finish is not None
            slot.finish(slot, zxid, outcome)
            return
        if connection.phase is not _OPEN:
            return
        if type(outcome) is Code and outcome in (_SESSION_MOVED, _SESSION_EXPIRED):
            self._connections.close(connection)
            return
        self._newest = slot
        if slot.received_at > connection.covered_at:
            connection.covered_at = slot.received_at
            if self._connections.held:
                self._connections.release(connection)
        pending = connection.pending
        first = pending.popleft()
        assert first is slot, "what is before a write is answered before it is applied"
        if slot.weight:
            connection.queued_bytes -= slot.weight
        if self._machine.tree.touches_chain:
            self._connections.gates.close(connection, zxid)
        self._connections.say(connection, slot.encode(slot.xid, zxid, outcome))
        # Not always: most writes are followed by other writes of the same connection, or by none.
        if pending[0].local is not None if pending else connection.is_halted or connection.longest_write:
            self._drain(connection)

    def sample_latency(self) -> None:
        """Add the latency of the newest write that was answered since the last call."""
        if self._newest is not None:
            self.latency.add(self._connections.now - self._newest.received_at)
            self._newest = None

    def settle(self, slot: Slot, answer: Local) -> None:
        """Set the reply of a slot from `expect`. It is encoded and sent in request order, unless the client has
        disconnected."""
        assert slot.local is None, "a request is answered once"
        connection = slot.connection
        assert connection is not None
        if connection.phase is _CLOSING:
            return
        slot.local = answer
        held = connection.held
        while held:
            first, command = held[0]
            if command is not None:
                self._commands.add(command, first)
            elif first.local is None:
                break
            held.popleft()
        self._drain(connection)

    def lose(self, slot: Slot) -> None:
        """Disconnect the client of a slot from `expect`, because the outcome of its request is unknown."""
        if slot.connection is not None:
            self._connections.close(slot.connection)

    def succeed(self, slot: Slot, body: bytes = b"") -> None:
        """Reply with success to a slot from `expect`."""
        self.settle(slot, lambda _, xid, __: reply_encoding.ok(xid, self._zxid, body))

    def echo(self, connection: Connection, xid: int, body: bytes) -> bytes:
        """Return a successful reply with the frame of its slot as the body; an answer for `settle`."""
        return reply_encoding.ok(xid, self._zxid, body)

    def fail(self, slot: Slot, code: int, text: str = "") -> None:
        """Reply with an error to a slot from `expect`."""
        self.settle(slot, lambda _, xid, __: reply_encoding.error(xid, self._zxid, code, text))

    def _drain(self, connection: Connection) -> None:
        """Send the replies at the head of the queue that are available."""
        pending = connection.pending
        before = connection.large_bytes
        while pending and (local := pending[0].local) is not None:
            first = pending.popleft()
            connection.queued_bytes -= first.weight
            try:  # as `answer_locally`; see `_serve`
                reply = local(connection, first.xid, first.frame)
            except Exception as error:
                self.answer_failed(connection, first.xid, error)
            else:
                if isinstance(reply, bytes):
                    if reply:  # empty after `Requests._follow` and `ReaderRequests.on_answer`
                        self._connections.say(connection, reply)
                else:  # before the next write changes what it reads
                    for _ in self._answer_in_steps(connection, first.xid, reply):
                        pass
            if connection.large_bytes > before:
                large = connection.large_bytes - before
                # Pause after a megabyte, as after 1,000 watch events.
                self._machine.watches.events_since_pause += large // MAX_EVENTS_PER_STEP
                if large > MAX_ANSWERED_BYTES or connection.large_bytes > MAX_OWED_BYTES:
                    self._cut_off(connection)
                    return
        if pending:
            return
        assert not connection.held, "a write waits only for requests that are not answered"
        connection.longest_write = connection.queued_bytes = 0
        if connection.is_ending:
            self._connections.close_if_finished(connection)
        elif connection.is_blocked:
            connection.is_blocked = False
            self._connections.resume(connection)

    def _cut_off(self, connection: Connection) -> None:
        """Disconnect a client whose replies to reads behind a write are too large."""
        self._on_event(
            LimitReached(
                connection.address,
                f"disconnected, with {connection.large_bytes} bytes of answers at once",
                f"MAX_ANSWERED_BYTES = {MAX_ANSWERED_BYTES}, or MAX_OWED_BYTES = {MAX_OWED_BYTES}",
            )
        )
        connection.out.clear()
        self._connections.close(connection)

    def answer_locally(self, connection: Connection, local: Local, xid: int, frame: bytes) -> None:
        """Reply to a read from the local tree. A long reply takes several turns."""
        try:
            reply = local(connection, xid, frame)
        except Exception as error:
            self.answer_failed(connection, xid, error)
            return
        if isinstance(reply, bytes):
            self._connections.say(connection, reply)
            return
        steps = self._answer_in_steps(connection, xid, reply)
        for _ in steps:
            self._intake.serve_in_steps(connection, steps, len(frame))
            break

    def _answer_in_steps(self, connection: Connection, xid: int, steps: Steps) -> Iterator[None]:
        try:
            reply = yield from steps
        except Exception as error:
            self.answer_failed(connection, xid, error)
        else:
            self._connections.say(connection, reply)

    def answer_failed(self, connection: Connection, xid: int, failure: Exception) -> None:
        """Reply to a request whose handler raised `failure`."""
        match failure:
            case MarshallingError():
                self._report_limit(connection, failure)
                reply = reply_encoding.error(xid, self._zxid, _MARSHALLING_ERROR)
            case TooMuch():
                reply = self.limit_reached(connection, xid, failure.what, failure.limit)
            case TooManyWatches():
                limit = f"limits.max_watch_bytes = {failure.limit}"
                reply = self.limit_reached(connection, xid, "one more watch", limit)
            case _:  # as in `Intake`
                self._connections.close_failed(connection, failure)
                return
        self._connections.say(connection, reply)

    def limit_reached(self, connection: Connection, xid: int, what: str, limit: str) -> bytes:
        """Encode the error of a reached limit. ZooKeeper has no code for it: its clients get BAD_ARGUMENTS."""
        self._on_event(LimitReached(connection.address, f"refused {what}", limit))
        if connection.has_extensions:
            return reply_encoding.error(xid, self._zxid, int(Code.EXTENSION_ERROR), f"refused {what}: {limit}")
        return reply_encoding.error(xid, self._zxid, int(Code.BAD_ARGUMENTS))

    def refuse(self, connection: Connection, xid: int, code: int, text: str = "", leader_hint: str = "") -> None:
        """Reply with an error, in request order."""
        self.answer_in_turn(
            connection, xid, lambda _, xid, __: reply_encoding.error(xid, self._zxid, code, text, leader_hint)
        )

    def settle_at_once(self, connection: Connection, xid: int, body: bytes = b"") -> None:
        """Reply with success, in request order."""
        self.answer_in_turn(connection, xid, lambda _, xid, __: reply_encoding.ok(xid, self._zxid, body))

    def end(self, connection: Connection, xid: int, reply: bytes) -> None:
        """Send the last reply, after all earlier ones, and close the connection."""
        assert not connection.is_ending, "nothing is served after the last request"
        connection.is_ending = connection.is_halted = True
        self.answer_in_turn(connection, xid, lambda *_: reply)
        self._connections.close_if_finished(connection)

    def send_away(self, connection: Connection, xid: int) -> None:
        """Close a connection whose request this member cannot serve now. The client then tries another server."""
        self.end(connection, xid, reply_encoding.error(xid, self._zxid, int(Code.CONNECTION_LOSS)))

    @property
    def now(self) -> float:
        """Time of the turn."""
        return self._connections.now

    @property
    def _zxid(self) -> int:
        return self._machine.applied_index

    def answer_in_turn(self, connection: Connection, xid: int, answer: Local, frame: bytes = b"") -> None:
        """Reply from local state as soon as all earlier requests are answered."""
        if connection.pending:
            weight = SLOT_BYTES + len(frame)
            connection.pending.append(
                Slot(connection, xid, self._connections.now, local=answer, frame=frame, weight=weight)
            )
            self.count_queued(connection, weight)
        else:
            self.answer_locally(connection, answer, xid, frame)
