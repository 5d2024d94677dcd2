"""Pairs each request that changes something with its reply, for the audit log (`coord.server.logs.audit_log`).

`AuditedReplies` replaces `ReplyQueue` if there is an audit log, so a server without one executes none of this code.

A request is followed by its slot, not by its xid, which the client chooses. The reply is taken when it is decided, not
when it is sent, so a client cannot hide a change by disconnecting.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from coord.frontend.connection import BODY, SLOT_BYTES, Connection, Local, Phase, Slot
from coord.frontend.replies import ReplyQueue
from coord.replica.events import Audited
from coord.tree.outcomes import Outcome
from coord_protocol import extensions, requests
from coord_protocol.jute import Record
from coord_protocol.requests import OpCode

AUDITED: Final[dict[int, type[Record] | None]] = {
    OpCode.CREATE: requests.CreateRequest,
    OpCode.CREATE2: requests.CreateRequest,
    OpCode.CREATE_CONTAINER: requests.CreateRequest,
    OpCode.CREATE_TTL: requests.CreateTTLRequest,
    OpCode.CREATE_WITH_LEASE: extensions.CreateWithLeaseRequest,
    OpCode.DELETE: requests.DeleteRequest,
    OpCode.SET_DATA: requests.SetDataRequest,
    OpCode.SET_ACL: requests.SetACLRequest,
    OpCode.MULTI: None,
    OpCode.CRDT: extensions.CrdtRequest,
    OpCode.LEASE_GRANT: extensions.LeaseGrantRequest,
    OpCode.LEASE_REVOKE: extensions.LeaseRevokeRequest,
    OpCode.END_LEASE: extensions.EndLeaseRequest,
    OpCode.RECONFIG: requests.ReconfigRequest,
    OpCode.CHANGE_MEMBERS: extensions.ChangeMembersRequest,
    OpCode.TRANSFER_LEADERSHIP: extensions.TransferLeadershipRequest,
    OpCode.SNAPSHOT: extensions.SnapshotRequest,
    OpCode.READ_SNAPSHOT: extensions.ReadSnapshotRequest,
    OpCode.READ_LOG: extensions.ReadLogRequest,
}
"""Records of the audited requests by opcode. A multi has one for each operation."""

MAX_UNDECIDED_BYTES: Final = 64 * 1024 * 1024
"""Memory of the requests that wait for their outcome. Above it, the oldest are reported without one."""


def opcode_of(frame: bytes) -> int:
    return int.from_bytes(frame[4:BODY]) if len(frame) >= BODY else 0


class _Request(NamedTuple):
    connection: Connection
    frame: bytes
    received_at: float


class AuditedReplies(ReplyQueue):
    """A reply queue that emits one `Audited` event for each request in `AUDITED`."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._undecided: OrderedDict[Connection | Slot, _Request] = OrderedDict()
        """Requests by their slot, or by their connection until they have a slot; oldest first."""
        self._bytes = 0

    def serve(self, serve: Callable[[Connection, bytes], bool], connection: Connection, frame: bytes) -> bool:
        """Serve a request with `serve`, and return its result."""
        if connection.phase is Phase.HANDSHAKE or opcode_of(frame) not in AUDITED:
            return serve(connection, frame)
        while self._bytes > MAX_UNDECIDED_BYTES:
            self._report(next(iter(self._undecided)), None)
        self._undecided[connection] = _Request(connection, frame, self.now)
        self._bytes += SLOT_BYTES + len(frame)
        is_expensive = serve(connection, frame)
        if connection.is_blocked:  # the request is served again later
            self._take(connection)
        elif connection.pending:  # a plain write gets its slot without a call of this class
            self._follow(connection.pending[-1])
        return is_expensive

    def give_up(self, before: float) -> None:
        """Report the requests that arrived before this time without their outcome. Some never get one: the server has
        installed a snapshot."""
        while self._undecided:
            key, request = next(iter(self._undecided.items()))
            if request.received_at >= before:
                break
            self._report(key, None)

    def submit(self, slot: Slot, command: bytes) -> None:
        self._follow(slot)
        super().submit(slot, command)

    def expect(self, *arguments: Any, **options: Any) -> Slot:
        slot = super().expect(*arguments, **options)
        self._follow(slot)
        return slot

    def on_outcome(self, zxid: int, outcome: Outcome) -> None:
        slot = self._commands.slots[0]
        if slot.encode is not None and slot in self._undecided:
            self._report(slot, slot.encode(slot.xid, zxid, outcome), zxid)
        super().on_outcome(zxid, outcome)

    def settle(self, slot: Slot, answer: Local) -> None:
        self._report_answer(slot, answer)
        super().settle(slot, answer)

    def answer_in_turn(self, connection: Connection, xid: int, answer: Local, frame: bytes = b"") -> None:
        self._report_answer(connection, answer)
        super().answer_in_turn(connection, xid, answer, frame)

    def _follow(self, slot: Slot) -> None:
        """Assign a new slot to the audited request of its connection, if one is being served."""
        if slot.connection is not None and slot.connection in self._undecided:
            self._undecided[slot] = self._undecided.pop(slot.connection)

    def _take(self, key: Connection | Slot) -> _Request:
        request = self._undecided.pop(key)
        self._bytes -= SLOT_BYTES + len(request.frame)
        return request

    def _report_answer(self, key: Connection | Slot, answer: Local) -> None:
        request = self._undecided.get(key)
        if request is not None:
            reply = answer(request.connection, 0, b"")
            assert isinstance(reply, bytes), "only reads are answered in steps"
            self._report(key, reply)

    def _report(self, key: Connection | Slot, reply: bytes | None, zxid: int = 0) -> None:
        connection, frame, _ = self._take(key)
        identities, name = connection.identities, ""
        session = self._machine.leases.session(connection.session)
        if session is not None and session.epoch == connection.epoch:
            identities, name = session.identities, session.name  # a closed connection misses its last `auth`
        client = connection.session, name, connection.address, identities, connection.is_operator
        self._on_event(Audited(*client, frame, reply, zxid))
