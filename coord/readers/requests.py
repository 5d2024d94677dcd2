"""Requests of a reader's clients. Those that need more than tree and log are delegated to the member."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from coord.audit import AUDITED
from coord.frontend.connection import LONG_WRITE_BYTES, Connection, Local, Slot
from coord.frontend.inputs import ConnectionId
from coord.frontend.requests import Frontend, Requests
from coord.frontend.writes import is_crdt_write
from coord.readers.messages import Answer, CloseProxy, Delegate, Describe, ToMember
from coord.tree.policies import Plan
from coord_protocol.frames import LENGTH, REPLY_ZXID
from coord_protocol.requests import OpCode

DELEGATED: Final = (
    *(OpCode.STATUS, OpCode.SNAPSHOT, OpCode.RECONFIG, OpCode.CHANGE_MEMBERS, OpCode.TRANSFER_LEADERSHIP),
    *(OpCode.READ_SNAPSHOT, OpCode.READ_LOG, OpCode.HISTORY, OpCode.CRDT),
)

_STATUS: Final = int(OpCode.STATUS)  # access to a member of an Enum takes 0.1 µs

_MISSED_EVENT: Final = (-1).to_bytes(8, signed=True)
"""Zxid of the events of a setWatches. The xid cannot identify them, because a client may choose any for its request."""


@dataclass(slots=True)
class _Delegations:
    """State of a connection's proxy, as the reader knows it."""

    described: Describe | None = None
    unanswered: deque[tuple[int, Slot]] = field(default_factory=deque)
    """Opcodes and slots of the delegated requests, in order."""


class ReaderRequests(Requests):
    def __init__(self, frontend: Frontend, send: Callable[[ToMember], None]) -> None:
        config = frontend.config
        super().__init__(replace(frontend, config=replace(config, audit=False)))
        self._send = send
        self.on_status: Callable[[], None] = lambda: None
        """Called for each status request, so that the driver can send new statistics to the member before it."""
        self._delegations: dict[ConnectionId, _Delegations] = {}
        # `_serve_outside_log` lets a request follow only those with an equal function, and two `partial`s differ.
        # So a read is not delegated behind a write: the member would answer it in the middle of an entry batch, and its
        # watch would miss the rest of that batch.
        self._delegate_read = partial(self._serve_outside_log, partial(self._delegate))
        self._delegate_write = partial(self._serve_outside_log, partial(self._delegate))
        # The member serves all audited requests, so the end of a reader loses no record.
        audited = AUDITED if config.audit else ()
        for op in (*DELEGATED, *audited):
            self._local.pop(op, None)
            self._writes.pop(op, None)
            self._special[op] = partial(self._delegate_write, op)
        self._special[OpCode.FRESHNESS] = partial(self._delegate, OpCode.FRESHNESS)  # it changes nothing
        self.read_only = self._new_read_only(config, self._delegate_read, self._delegate_write)
        # In read-only mode, `_serve_other` does not limit pending requests. `_delegate_write` does.
        waiting = {op: partial(self._delegate_write, op) for op in (OpCode.FRESHNESS, *audited)}
        self.read_only.handlers = {**self.read_only.handlers, **waiting}

    def on_answer(self, answer: Answer) -> None:
        connection = self._connections.table.get(answer.connection)
        if connection is None:
            return
        if answer.is_full:
            connection.is_full = connection.is_halted = True
        self._connections.gates.close(connection, answer.gate)
        data = answer.data
        if data[REPLY_ZXID] == _MISSED_EVENT:
            self._connections.say(connection, data)
            return
        op, slot = self._delegations[connection.id].unanswered.popleft()
        if op == OpCode.FRESHNESS:
            self.replies.settle(slot, lambda *_: self._with_own_zxid(data))
            return
        assert connection.pending[0] is slot, "it was delegated only behind requests that the member has answered"
        self._connections.say(connection, data)  # not by `settle`, whose limit is for reads behind a write
        self.replies.settle(slot, lambda *_: b"")

    def on_drained(self, connection: ConnectionId) -> None:
        """Tell the proxy, if there is one, that its client has read all replies."""
        if connection in self._delegations:
            self._send(Delegate(connection, b""))

    def on_closed(self, connection: ConnectionId) -> None:
        if self._delegations.pop(connection, None) is not None:
            self._send(CloseProxy(connection))

    def set_watches(self, connection: Connection, xid: int, frame: bytes) -> None:
        policies = self._machine.tree.policies
        if connection.pending:  # only in read-only mode
            self._block(connection)
        elif policies is not None and policies.types:
            self._delegate_read(OpCode.SET_WATCHES, connection, xid, frame)
        else:
            super().set_watches(connection, xid, frame)

    def _serve_crdt(self, connection: Connection, op: int, xid: int, frame: bytes) -> bool:
        if not is_crdt_write(self._machine.tree, op, frame):
            return self._serve_write(connection, self._writes[op], xid, frame)
        self._connections.touch(connection)
        self._delegate_write(op, connection, xid, frame)
        return True

    def _plan_crdt_read(self, plan: Plan, connection: Connection, op: int, xid: int, frame: bytes) -> Local | bool:
        self._delegate_read(op, connection, xid, frame)
        return False

    def _delegate(self, op: int, connection: Connection, xid: int, frame: bytes) -> None:
        delegations = self._delegations.get(connection.id)
        if delegations is None:
            delegations = self._delegations[connection.id] = _Delegations()
        client = connection.id, connection.address, connection.session, connection.epoch, connection.identities
        described = Describe(*client, connection.is_operator, connection.has_extensions, connection.is_open)
        if described != delegations.described:
            delegations.described = described
            self._send(described)
        if len(frame) > LONG_WRITE_BYTES:  # as in `_serve_write`, for the reads behind it
            connection.longest_write = max(connection.longest_write, len(frame))
        if op == _STATUS:
            self.on_status()
        self._send(Delegate(connection.id, LENGTH.pack(len(frame)) + frame))
        delegations.unanswered.append((op, self.replies.expect(connection, xid, weight=len(frame))))

    def _with_own_zxid(self, reply: bytes) -> bytes:
        """Return a reply that may have waited for later entries. The zxids of a connection's replies never decrease."""
        return reply[: REPLY_ZXID.start] + self._machine.applied_index.to_bytes(8) + reply[REPLY_ZXID.stop :]
