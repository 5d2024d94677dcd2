"""Dispatches the requests of open connections.

There are three kinds:

    writes   become a command of the log (`coord.frontend.writes`). Each member decides the outcome when it
             applies the command, and all decide the same.
    reads    are answered from the local tree: at once if the connection has no earlier request without a reply,
             otherwise right after that reply (`coord.frontend.replies`)
    others   have a handler here. `sync` waits until this member has applied what the leader had committed when the
             request arrived (`coord.frontend.read_index`).

The reply to a body that cannot be decoded is MarshallingError. An unknown opcode is answered with Unimplemented, and
the connection is closed, as ZooKeeper does it.

A read behind a write is answered in the middle of a turn, before the next write is applied. Hence only few and cheap
reads wait there (`MAX_QUEUED_BYTES`). Any other read blocks its connection until no request is pending.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from struct import Struct
from struct import error as struct_error
from typing import Final

from coord.audit import AuditedReplies
from coord.backends.chain.reads import ChainReads
from coord.config import ReplicaConfig
from coord.frontend import reply_encoding
from coord.frontend.authentication import Authentication
from coord.frontend.budget import Budget
from coord.frontend.command_queue import CommandQueue
from coord.frontend.connection import (
    BODY,
    LONG_WRITE_BYTES,
    MAX_QUEUED_BYTES,
    SLOT_BYTES,
    Connection,
    Encode,
    Local,
    Phase,
    Slot,
)
from coord.frontend.connections import Connections
from coord.frontend.intake import Intake
from coord.frontend.lease_requests import LeaseWrites
from coord.frontend.operators import Handler, Serve
from coord.frontend.read_index import ReadIndexWaiters
from coord.frontend.read_only import ReadOnly
from coord.frontend.reads import Reads, paths_read
from coord.frontend.replies import ReplyQueue
from coord.frontend.writes import (
    WRITES,
    RequestRefused,
    Write,
    multi,
    multi_in_steps,
)
from coord.replica.events import Event
from coord.tree import commands
from coord.tree.machine import Machine, Outcome
from coord.tree.policies import Plan, PlanKind, Policies
from coord.tree.watches import TooManyWatches
from coord.tree.znode import Znode
from coord_protocol.errors import Code, MarshallingError
from coord_protocol.requests import OpCode, SyncRequest

_unpack_header: Final = Struct(">ii").unpack_from

# Constants for the hot path: access to a member of an Enum takes 0.1 µs.
_OPEN: Final = Phase.OPEN
_PLAIN: Final = PlanKind.PLAIN
_MIXED: Final = PlanKind.MIXED
_CHAIN: Final = PlanKind.CHAIN
_CRDT: Final = PlanKind.CRDT

LONG_MULTI_BYTES: Final = 32 * 1024
"""Length from which on a multi is decoded in steps. A shorter one takes up to 5 ms."""

_LAST_CHEAP: Final = 4
"""Highest opcode of reads that take only microseconds: getData. They are not measured by the time budget."""

_PING: Final = int(OpCode.PING)
_LAST_CHEAP_SPECIAL: Final = _PING
"""The same for requests that are neither writes nor reads: sync and ping."""

_OP: Final = 4
"""Offset of the opcode in a request."""

MAX_PLANS: Final = 4096
MAX_PLANNED_BYTES: Final = 256
"""Limits for the number of cached plans, and for the length of their requests."""

_ALONE: Final = frozenset(map(int, (OpCode.SET_WATCHES, OpCode.SET_WATCHES2)))
"""Requests that wait until the connection has no pending request."""


@dataclass(frozen=True, slots=True)
class Frontend:
    """The parts that each process with clients has."""

    config: ReplicaConfig
    machine: Machine
    command_queue: CommandQueue
    read_waiters: ReadIndexWaiters
    connections: Connections
    reads: Reads
    chain_reads: ChainReads
    budget: Budget
    on_event: Callable[[Event], None]
    entropy: Callable[[int], bytes]


class Requests(ABC):
    """Requests that need only the tree and the log. A subclass serves the others (`ReplicaRequests`), or delegates them
    (`ReaderRequests`). It completes the tables of handlers, and sets `read_only`."""

    read_only: ReadOnly

    def __init__(self, frontend: Frontend) -> None:
        config, machine, connections = frontend.config, frontend.machine, frontend.connections
        self._machine = machine
        self._command_queue = frontend.command_queue
        self._read_waiters = frontend.read_waiters
        self._connections = connections
        self._chain = frontend.chain_reads
        self._weigh = frontend.reads.weigh
        self._local = frontend.reads.handlers
        self._watch_again = frontend.reads.watch_again
        serve, queue = (self._serve_audited, AuditedReplies) if config.audit else (self._serve, ReplyQueue)
        self.intake = Intake(
            connections, frontend.budget, serve, config.max_frame_bytes, config.max_waiting_bytes, frontend.on_event
        )
        self.replies: ReplyQueue = queue(machine, frontend.command_queue, connections, self.intake, frontend.on_event)
        self._count_queued = self.replies.count_queued  # saves an attribute access for each request
        self._writes: dict[int, Write] = {**WRITES, **LeaseWrites(machine).table}
        authentication = Authentication(config, machine, connections, self.replies, frontend.entropy)
        self._special: dict[int, Handler] = {
            OpCode.PING: self._ping,
            OpCode.SYNC: self._sync,
            OpCode.AUTH: authentication.auth,
            OpCode.SASL: authentication.sasl,
            OpCode.CLOSE_SESSION: self._close_session,
            OpCode.SET_WATCHES: self.set_watches,
            OpCode.SET_WATCHES2: self.set_watches,
        }

    def _new_read_only(self, config: ReplicaConfig, read_crdt: Serve, write_crdt: Serve) -> ReadOnly:
        """Return the read-only mode for the complete tables of handlers."""
        tables = self._local, self._writes, self._special
        return ReadOnly(config, self._machine, self._connections, self.replies, *tables, read_crdt, write_crdt)

    def _serve_audited(self, connection: Connection, frame: bytes) -> bool:
        assert isinstance(self.replies, AuditedReplies)
        return self.replies.serve(self._serve, connection, frame)

    def _greet(self, connection: Connection, frame: bytes) -> None:
        request = self._connections.greet(connection, frame)
        if request is not None and not self.read_only.takes(connection, request):
            self._connections.arrive(connection, request)

    def _serve_other(self, connection: Connection, frame: bytes) -> bool:
        """Serve a frame of a connection that is not open."""
        if connection.phase is Phase.HANDSHAKE:
            self._greet(connection, frame)
            return False
        assert connection.phase is Phase.READ_ONLY, "nothing is served while it attaches, or when it is closed"
        try:
            xid, op = _unpack_header(frame)
        except struct_error:
            self._connections.close(connection)
            return False
        connection.received += 1
        connection.touched_at = self._connections.now
        self._serve_special(self.read_only.handlers.get(op) or self._unknown, connection, xid, frame)
        return True

    def _serve_special(self, handler: Handler, connection: Connection, xid: int, frame: bytes) -> None:
        """Call the handler of a request, and reply to the errors that it raises."""
        try:
            handler(connection, xid, frame)
        except MarshallingError as error:
            self.replies.refuse_undecodable(connection, xid, error)
        except RequestRefused as refused:
            self.replies.refuse(connection, xid, refused.code, refused.text, refused.leader_hint)

    def _serve(self, connection: Connection, frame: bytes) -> bool:
        """Serve one request. Returns whether it may have taken long, so that `Intake` checks the time budget."""
        if connection.phase is not _OPEN:
            return self._serve_other(connection, frame)
        xid: int
        op: int
        try:
            xid, op = _unpack_header(frame)
        except struct_error:
            self._connections.close(connection)
            return False
        connection.received += 1
        local = self._local.get(op)
        if local is None:
            write = self._writes.get(op)
            if write is not None:
                policies = self._machine.tree.policies
                if policies is None or not policies.types:
                    return self._serve_write(connection, write, xid, frame)
                return self._serve_crdt(connection, op, xid, frame)
            if connection.touched_at != self._connections.now:
                self._connections.touch(connection)
            if connection.pending and op != _PING and (connection.queued_bytes > MAX_QUEUED_BYTES or op in _ALONE):
                return self._block(connection)
            self._serve_special(self._special.get(op) or self._unknown, connection, xid, frame)
            return op > _LAST_CHEAP_SPECIAL
        if connection.touched_at != self._connections.now:
            self._connections.touch(connection)
        policies = self._machine.tree.policies
        is_plain = True
        if policies is not None:
            plan = policies.plans.get(frame[_OP:]) or self._plan(policies, op, frame)
            if plan.kind is _CHAIN and op <= _LAST_CHEAP and not connection.pending:
                is_plain = self._chain.is_clean(self._connections.now)  # it is answered at once
            else:
                is_plain = plan.kind is _PLAIN
            if not is_plain:
                follow = self._follow(plan, connection, op, local, xid, frame)
                if isinstance(follow, bool):
                    return follow
                local = follow
        if connection.pending:
            weight = SLOT_BYTES + len(frame) + self._weigh(op, frame)
            if connection.longest_write:
                weight = max(weight, connection.longest_write)
            if connection.queued_bytes + weight > MAX_QUEUED_BYTES:
                return self._block(connection)
            local = self._chain.gated(local, op)
            connection.pending.append(Slot(connection, xid, self._connections.now, None, None, local, frame, weight))
            self._count_queued(connection, weight)
            return False
        if op > _LAST_CHEAP or not is_plain:
            self.replies.answer_locally(connection, self._chain.gated(local, op), xid, frame)
            return True
        try:  # as `answer_locally`, whose call would take a tenth of the time of a getData
            self._connections.say(connection, local(connection, xid, frame))  # type: ignore[arg-type]  # never in steps
        except Exception as error:
            self.replies.answer_failed(connection, xid, error)
        return connection.large_bytes > 0

    @abstractmethod
    def _serve_crdt(self, connection: Connection, op: int, xid: int, frame: bytes) -> bool:
        """Serve a write while there are subtrees that are not written by majority."""

    def _serve_outside_log(self, serve: Serve, op: int, connection: Connection, xid: int, frame: bytes) -> None:
        """Serve a request that does not pass our command queue. It could overtake earlier requests, so it waits for all
        but those with the same `serve`."""
        pending = connection.pending
        if pending and (
            connection.last_outside_log != (serve, pending[-1]) or connection.queued_bytes > MAX_QUEUED_BYTES
        ):
            self._block(connection)
            return
        serve(op, connection, xid, frame)
        connection.last_outside_log = (serve, pending[-1]) if pending else None

    def _plan(self, policies: Policies, op: int, frame: bytes) -> Plan:
        plan = policies.plan(paths_read(op, frame))
        if len(frame) <= MAX_PLANNED_BYTES:
            if len(policies.plans) >= MAX_PLANS:
                policies.plans.clear()
            policies.plans[frame[_OP:]] = plan
        return plan

    @abstractmethod
    def _plan_crdt_read(self, plan: Plan, connection: Connection, op: int, xid: int, frame: bytes) -> Local | bool:
        """Serve a read of a CRDT subtree. Return the same as `_follow`."""

    def _follow(
        self, plan: Plan, connection: Connection, op: int, local: Local, xid: int, frame: bytes
    ) -> Local | bool:
        """Serve a read of a subtree with a policy. Return what answers it now; or, if it has to wait, the result of
        `_serve`."""
        if plan.kind is _CRDT:
            return self._plan_crdt_read(plan, connection, op, xid, frame)
        if plan.kind is _MIXED:
            return self._refuse_mixed
        is_confirmed, connection.confirmed_xid = connection.confirmed_xid == xid, None
        if is_confirmed or (plan.kind is _CHAIN and self._connections.now < self._chain.lease_until):
            return local
        if plan.kind is _CHAIN and self._chain.is_disk_stalled:
            self.replies.send_away(connection, xid)
            return False
        weight = len(frame) + self._weigh(op, frame)
        if connection.queued_bytes + weight > MAX_QUEUED_BYTES:
            if not connection.pending:  # a long answer: it is not encoded in the middle of a turn
                connection.confirmed_xid = xid
                self._read_when_current(self.replies.expect(connection, xid), lambda *_: b"")
            return self._block(connection)
        slot = self.replies.expect(connection, xid, frame=frame, weight=weight)
        self._read_when_current(slot, self._chain.gated(local, op))
        return False

    def _refuse_mixed(self, connection: Connection, xid: int, frame: bytes) -> bytes:
        code = Code.EXTENSION_ERROR if connection.has_extensions else Code.BAD_ARGUMENTS
        text = "a CRDT znode has no linearizable reads: read it apart from the chain and linearizable znodes"
        return reply_encoding.error(xid, self._machine.applied_index, int(code), text)

    def _read_when_current(self, slot: Slot, local: Local) -> None:
        """Answer a read when this server has applied everything that is committed now."""
        self._read_waiters.add(lambda index: self.replies.settle(slot, local))

    def _serve_write(self, connection: Connection, write: Write, xid: int, frame: bytes) -> bool:
        """Propose the command of a write."""
        make_command, encode = write
        if len(frame) > LONG_WRITE_BYTES:
            if len(frame) > LONG_MULTI_BYTES and make_command is multi:
                return self._serve_long_multi(connection, encode, xid, frame)
            connection.longest_write = max(connection.longest_write, len(frame))
        if connection.queued_bytes > MAX_QUEUED_BYTES:
            return self._block(connection)
        try:
            command = make_command(connection, frame)
        except MarshallingError as error:
            self.replies.refuse_undecodable(connection, xid, error)
            return False
        except RequestRefused as refused:
            self.replies.refuse(connection, xid, refused.code, refused.text)
            return False
        slot = Slot(connection, xid, self._connections.now, encode)
        connection.pending.append(slot)
        if connection.held:
            self.replies.submit(slot, command)
        else:
            self._command_queue.add(command, slot)
        return False

    def _serve_long_multi(self, connection: Connection, encode: Encode, xid: int, frame: bytes) -> bool:
        """Decode a long multi in steps, as soon as the connection has no pending request."""
        if connection.pending:
            return self._block(connection)

        def steps() -> Iterator[None]:
            try:
                command = yield from multi_in_steps(connection, frame)
            except MarshallingError as error:
                self.replies.refuse_undecodable(connection, xid, error)
            else:
                assert not connection.pending, "later requests wait until this one is decoded"
                connection.longest_write = len(frame)
                slot = Slot(connection, xid, self._connections.now, encode)
                connection.pending.append(slot)
                self.replies.submit(slot, command)

        self.intake.serve_in_steps(connection, steps(), len(frame))
        return True

    def _block(self, connection: Connection) -> bool:
        """Leave this request and all later ones unread until the connection has no pending request."""
        assert connection.pending, "or it would wait forever"
        connection.received -= 1
        connection.is_blocked = connection.is_halted = True
        return False

    # -- requests that are neither writes nor reads

    def _ping(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Reply to a ping.

        Our SDK takes the answer as proof that this heartbeat is committed, and gets it from
        `Connections.flush_touches`. ZooKeeper's clients take it like any other reply, so it need not wait for the log:
        they are served as usual while a leader is being replaced.
        """
        if connection.has_extensions:
            connection.pings += 1
            self._connections.touch(connection)
        else:
            self._connections.answer_pings(connection, 1)

    def _sync(self, connection: Connection, xid: int, frame: bytes) -> None:
        _, end = SyncRequest.decode_from(frame, BODY)
        self._read_when_current(
            self.replies.expect(connection, xid, frame=frame[BODY:end], weight=end), self.replies.echo
        )

    def set_watches(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Set the watches of a reconnected client in steps: it may have 100,000. Missed events are sent before the
        reply."""
        assert not connection.pending, "earlier requests are answered before missed events are sent"

        def find(path: str) -> Znode | None:
            policies = self._machine.tree.policies
            if policies is not None and policies.is_in_chain(path):
                self._chain.hold_if_dirty(connection, path)
            return self._find(path)

        def steps() -> Iterator[None]:
            try:
                for events in self._watch_again(connection, _unpack_header(frame)[1], frame, find):
                    if events:
                        self._connections.say(connection, events)
                    yield
            except TooManyWatches as refused:
                limit = f"limits.max_watch_bytes = {refused.limit}"
                self._connections.say(connection, self.replies.limit_reached(connection, xid, "one more watch", limit))
            except MarshallingError as error:
                self.replies.refuse_undecodable(connection, xid, error)
            else:
                self._connections.say(connection, reply_encoding.ok(xid, self._machine.applied_index))

        self.intake.serve_in_steps(connection, steps(), len(frame))

    def _find(self, path: str) -> Znode | None:
        """Return the znode that a client's watch was set on."""
        return self._machine.znodes.get(path)

    def _close_session(self, connection: Connection, xid: int, frame: bytes) -> None:
        assert not connection.is_ending, "nothing is served after the last request"
        connection.is_ending = connection.is_halted = True
        slot = Slot(connection, xid, self._connections.now, finish=self._session_closed)
        connection.pending.append(slot)
        self.replies.submit(slot, commands.close_session(connection.session, connection.epoch))

    def _session_closed(self, slot: Slot, zxid: int, outcome: Outcome) -> None:
        """Reply in request order, then close the connection. An earlier `sync` may still wait."""
        connection = slot.connection
        assert connection is not None
        if connection.phase is _OPEN:
            # Or the end of the session would end the connection at once (`Connections.session_changed`).
            self._connections.by_session.pop(connection.session, None)
            if self._machine.tree.touches_chain:  # the session had ephemeral chain znodes
                self._connections.gates.close(connection, zxid)
            self.replies.settle(slot, lambda _, xid, __: reply_encoding.done(xid, self._machine.applied_index, outcome))

    def _unknown(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Reply with Unimplemented and zxid -1, then close the connection, as ZooKeeper does."""
        self.replies.end(connection, xid, reply_encoding.error(xid, -1, int(Code.UNIMPLEMENTED)))
