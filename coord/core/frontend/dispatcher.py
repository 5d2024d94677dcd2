"""Gives each request to its handler, under the rules that its row in the table of operations states.

No request is served while the pending requests of its connection weigh more than `MAX_QUEUED_BYTES`, except a ping.

The reply to a request whose body cannot be decoded is MarshallingError. An unknown opcode is answered with
Unimplemented, and the connection is closed, as ZooKeeper does it.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from struct import error as struct_error
from typing import Annotated, Final

from coord.core.frontend import reply_encoding
from coord.core.frontend.connection import (
    BLOCKED,
    FAST,
    LONG_WRITE_BYTES,
    MAX_QUEUED_BYTES,
    OPEN,
    SLOW,
    Answer,
    Connection,
    Observer,
    Phase,
    ReplySteps,
    Served,
    Slot,
)
from coord.core.frontend.flow.backlog import Backlog
from coord.core.frontend.flow.read_scheduler import ReadScheduler
from coord.core.frontend.flow.reply_queue import REFUSALS
from coord.core.frontend.handlers.control import ConnectionHandler
from coord.core.frontend.handlers.writes import WriteHandler
from coord.core.frontend.operations import OPERATIONS, Kind, Operation
from coord.core.frontend.reply import Handler, Reply, ReplyContext
from coord.core.frontend.request import Caller, Request
from coord.core.frontend.sessions.keep_alives import KeepAlives
from coord.core.frontend.subtrees.backend import Backend, ReadPlan
from coord.core.frontend.subtrees.mounted import MountedRequests
from coord.core.frontend.subtrees.router import LONG_READ_BYTES, Router
from coord.core.frontend.turn.clock import TurnClock
from coord.core.limits import Limit
from coord.core.state.log import commands
from coord_protocol.errors import Code
from coord_protocol.frames import REQUEST_HEADER
from coord_protocol.numbering import FIRST_NUMBERED_XID, NUMBERED_WRITES, WriteNumber, split_numbered

LONG_MULTI_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 32 * 1024
"""Length in bytes above which a multi is decoded in steps. Decoding a shorter multi takes up to 5 ms."""

HOW_TO_BECOME_OPERATOR: Final = (
    "run it on the server's machine as the server's user or as root, or use the credentials digest:super:PASSWORD;"
    " if you have used them, the password is wrong or the server has no super digest"
)

_unpack_header = REQUEST_HEADER.unpack_from  # see `_unpack_length` in `coord.core.frontend.flow.intake`

_Serve = Callable[[Connection, int, bytes], Served]
"""Serves the requests of one type: (connection, xid, frame)."""


@dataclass(frozen=True, slots=True)
class Handlers:
    """The handlers of all request types, by opcode."""

    reads: ReadScheduler
    """The scheduler for reads of the plain tree, which has the handlers of these reads."""

    writes: Mapping[int, WriteHandler]
    connection: Mapping[int, ConnectionHandler]

    external: Mapping[int, Handler]
    """Handlers from other packages."""

    handshake: Callable[[Connection, bytes], None]
    """Handles the first frame of a connection."""


class Dispatcher:
    """Decodes the header of each request, and calls the function that serves the request's type."""

    def __init__(
        self,
        handlers: Handlers,
        clock: TurnClock,
        context: ReplyContext,
        backlog: Backlog,
        keep_alives: KeepAlives,
        router: Router,
        mounted: MountedRequests,
    ) -> None:
        self._handshake = handlers.handshake
        self._tree_reads = handlers.reads
        self._clock = clock
        self._context = context
        self._output = context.output
        self._replies = context.replies
        self._listener = context.listener
        self._backlog = backlog
        self._keep_alives = keep_alives
        self._router = router
        self._mounted = mounted
        self._by_opcode = {opcode: self._entry_for(operation, handlers) for opcode, operation in OPERATIONS.items()}

    def _entry_for(self, operation: Operation, handlers: Handlers) -> _Serve:
        """Return the function that serves a request type. All decisions that depend only on the type are made here,
        once."""
        opcode = operation.opcode
        if operation.kind is Kind.UNSERVED:
            return self._serve_unknown
        if opcode in self._router.mounts.by_opcode:
            return partial(self._serve_by_backend, operation, self._router.mounts.by_opcode[opcode])
        serve: _Serve
        if opcode in handlers.external:
            serve = partial(self._serve_control, operation, partial(self._run, operation, handlers.external[opcode]))
        elif operation.kind is Kind.READ and opcode in handlers.reads.handlers:
            serve = self._entry_for_read(operation, handlers.reads.handlers[opcode])
        elif operation.kind is Kind.WRITE and opcode in handlers.writes:
            serve = self._entry_for_write(operation, handlers.writes[opcode])
            if operation.runs_alone:
                serve = partial(self._serve_alone, serve)
        else:
            assert opcode in handlers.connection, f"{opcode!r} has a row in `OPERATIONS`, but no handler of its kind"
            serve = partial(self._serve_control, operation, handlers.connection[opcode])
        return partial(self._serve_for_operator, operation, serve) if operation.needs_operator else serve

    def serve(self, connection: Connection, frame: bytes) -> Served:
        """Serve one frame of a connection that has no pause. `frame` does not include its length."""
        phase = connection.phase
        if phase is not OPEN and phase is Phase.HANDSHAKE:
            self._handshake(connection, frame)
            return FAST
        try:
            xid, opcode = _unpack_header(frame)
        except struct_error:
            self._context.connections.close(connection)
            return FAST
        connection.inbox.received += 1
        if connection.queue.weight > MAX_QUEUED_BYTES and not (opcode in OPERATIONS and OPERATIONS[opcode].overtakes):
            self._touch(connection)
            return connection.block()
        if phase is not OPEN:
            return self._serve_read_only(connection, opcode, xid, frame)
        return (self._by_opcode.get(opcode) or self._serve_unknown)(connection, xid, frame)

    def _serve_read_only(self, connection: Connection, opcode: int, xid: int, frame: bytes) -> Served:
        """Serve a request in read-only mode, or refuse it if it needs a quorum."""
        assert connection.phase is Phase.READ_ONLY, "no request is served while a connection attaches or closes"
        self._touch(connection)
        operation = OPERATIONS.get(opcode)
        if operation is None or operation.kind is Kind.UNSERVED:
            return self._serve_unknown(connection, xid, frame)
        if operation.works_without_session or not connection.caller.is_status_only:
            if operation.works_without_quorum or opcode in self._router.mounts.by_opcode:
                return self._by_opcode[opcode](connection, xid, frame)
            if operation.kind is Kind.WRITE and (backend := self._mounted.backend_for_write(operation, frame)):
                return self._serve_by_backend(operation, backend, connection, xid, frame)
        self._context.reply_to(connection, operation, xid, frame).fail(Code.NOT_READ_ONLY)
        return SLOW

    def _touch(self, connection: Connection) -> None:
        """Count a request that does not enter the log as a sign of life."""
        if connection.liveness.touched_at != self._clock.now:
            self._keep_alives.touch(connection)

    # Reads

    def _entry_for_read(self, operation: Operation, answer: Answer) -> _Serve:
        clock, router, output = self._clock, self._router, self._output

        def answer_in_turn(caller: Caller, xid: int, frame: bytes) -> bytes | ReplySteps:
            """Answer a read that may have waited. Its znode may have got a backend with data of its own meanwhile."""
            router.update()  # the earlier write may be in the same entry batch as the policy
            if router.with_own_data and len(frame) <= LONG_READ_BYTES:
                route = router.route_read(operation, frame)
                if route and route.backend.has_own_data and route.backend.plan_read() is ReadPlan.NOW:
                    return self._mounted.schedulers[route.backend].handlers[operation.opcode](caller, xid, frame)
            return answer(caller, xid, frame)

        def serve_read(connection: Connection, xid: int, frame: bytes) -> Served:
            if connection.liveness.touched_at != clock.now:  # a call of `_touch` costs 2 % of a pipelined read
                self._keep_alives.touch(connection)
            if router.has_mounts:
                if len(frame) > LONG_READ_BYTES and (steps := router.steps_to_route(operation, frame)) is not None:
                    return self._serve_after(steps, connection, frame)
                if (route := router.route_read(operation, frame)) is not None:
                    if connection.phase is not OPEN or not route.backend.reads_like_plain_tree():
                        return self._mounted.read(route, connection, operation, xid, frame)
                    connection.queue.confirmed_xid = None
            if connection.queue.pending or not operation.is_cheap:
                return self._tree_reads.serve(connection, operation, xid, frame, answer_in_turn)
            # `ReadScheduler.serve` would do the same for a cheap read, but a pipelined read would take 29 % longer.
            try:
                reply = answer(connection.caller, xid, frame)
            except Exception as error:
                self._replies.send_failure(connection, xid, error)
                return FAST
            output.enqueue(connection, reply)  # type: ignore[arg-type]  # a cheap read has no steps
            return SLOW if connection.outbox.large_bytes else FAST

        return serve_read

    def _serve_after(self, steps: Iterator[None], connection: Connection, frame: bytes) -> Served:
        """Take `steps` when all earlier requests of the connection are answered, and then serve the request again."""
        if connection.queue.pending:
            return connection.block()
        connection.inbox.received -= 1  # the request is counted again when it is served
        self._backlog.serve_in_steps(connection, steps, len(frame))
        return BLOCKED

    # Writes

    def _entry_for_write(self, operation: Operation, handler: WriteHandler) -> _Serve:
        command_of, encode, command_in_steps, encoder_for = handler
        clock, router, listener = self._clock, self._router, self._listener

        def serve_write(connection: Connection, xid: int, frame: bytes) -> Served:
            """Propose the command of a write, unless a backend serves the write."""
            caller, queue, number = connection.caller, connection.queue, None
            if xid >= FIRST_NUMBERED_XID and caller.has_extensions and operation.opcode in NUMBERED_WRITES:
                frame, number = split_numbered(frame)
            if router.with_own_data and (backend := self._mounted.backend_for_write(operation, frame)):
                return self._serve_by_backend(operation, backend, connection, xid, frame, number)
            if len(frame) > LONG_WRITE_BYTES:
                if len(frame) > LONG_MULTI_BYTES and command_in_steps is not None:
                    return self._serve_long_write(operation, handler, connection, xid, frame, number)
                queue.longest_write = max(queue.longest_write, len(frame))
            observer = None if listener is None else listener.on_request(caller, operation, frame)
            try:
                command, operations = command_of(caller, frame)
            except REFUSALS as error:
                self._refuse_write(connection, xid, observer, error)
                return FAST
            if number is not None:
                command = commands.numbered(command, number.number, number.acknowledged)
            slot = Slot(connection, xid, clock.now, encoder_for(caller, frame) if encoder_for else encode, observer)
            queue.pending.append(slot)
            self._replies.propose(slot, command, slot, operations)
            return FAST

        return serve_write

    def _serve_alone(self, serve: _Serve, connection: Connection, xid: int, frame: bytes) -> Served:
        self._touch(connection)
        return connection.block() if connection.queue.pending else serve(connection, xid, frame)

    def _refuse_write(self, connection: Connection, xid: int, observer: Observer | None, error: Exception) -> None:
        self._touch(connection)  # no command of this request tells the log that the client is alive
        Reply(self._context, connection, xid, observer).refuse(error)

    def _serve_long_write(
        self,
        operation: Operation,
        handler: WriteHandler,
        connection: Connection,
        xid: int,
        frame: bytes,
        number: WriteNumber | None,
    ) -> Served:
        """Decode a write in steps, as soon as all earlier requests of its connection are answered."""
        queue, in_steps = connection.queue, handler.command_in_steps
        assert in_steps is not None, "a write is decoded in steps only if its handler has `command_in_steps`"
        if queue.pending:
            return connection.block()

        def observe() -> Observer | None:
            """Tell the listener after the last step. The steps end early if the connection closes."""
            return None if self._listener is None else self._listener.on_request(connection.caller, operation, frame)

        def steps() -> Iterator[None]:
            try:
                command, operations = yield from in_steps(connection.caller, frame)
            except REFUSALS as error:
                self._refuse_write(connection, xid, observe(), error)
                return
            if number is not None:
                command = commands.numbered(command, number.number, number.acknowledged)
            assert not queue.pending, "later requests wait until this request is decoded"
            queue.longest_write = len(frame)
            slot = Slot(connection, xid, self._clock.now, handler.encode, observe())
            queue.pending.append(slot)
            self._replies.propose(slot, command, slot, operations)

        self._backlog.serve_in_steps(connection, steps(), len(frame))
        return SLOW

    # Other requests

    def _serve_by_backend(
        self,
        operation: Operation,
        backend: Backend,
        connection: Connection,
        xid: int,
        frame: bytes,
        number: WriteNumber | None = None,
    ) -> Served:
        self._touch(connection)
        return self._mounted.write(
            backend, connection, operation, xid, Request(connection.caller, operation.opcode, frame, number)
        )

    def _serve_control(
        self, operation: Operation, handler: ConnectionHandler, connection: Connection, xid: int, frame: bytes
    ) -> Served:
        self._touch(connection)
        if operation.runs_alone and connection.queue.pending:
            return connection.block()
        try:
            handler(connection, xid, frame)
        except REFUSALS as error:
            Reply(self._context, connection, xid).refuse(error)
        return FAST if operation.is_cheap else SLOW

    def _run(self, operation: Operation, handler: Handler, connection: Connection, xid: int, frame: bytes) -> None:
        """Call a handler from another package."""
        reply = self._context.reply_to(connection, operation, xid, frame)
        reply.run(handler, Request(connection.caller, operation.opcode, frame))

    def _serve_for_operator(
        self, operation: Operation, serve: _Serve, connection: Connection, xid: int, frame: bytes
    ) -> Served:
        if connection.caller.is_operator:
            return serve(connection, xid, frame)
        self._touch(connection)
        self._context.reply_to(connection, operation, xid, frame).fail(Code.NOT_OPERATOR, HOW_TO_BECOME_OPERATOR)
        return SLOW

    def _serve_unknown(self, connection: Connection, xid: int, frame: bytes) -> Served:
        """Reply with Unimplemented and the zxid -1, and then close the connection, as ZooKeeper does."""
        self._touch(connection)
        self._replies.end(connection, xid, lambda xid, zxid: reply_encoding.error(xid, -1, Code.UNIMPLEMENTED))
        return SLOW
