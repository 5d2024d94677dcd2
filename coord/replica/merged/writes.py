"""Clients' writes to merged znodes. They are answered as soon as this server's disk has them, without other members.

Unmodified clients use create and setData. What the data type cannot do is refused with the reason, which only our SDK
receives: ZooKeeper's error codes have no text. Our SDK adds to counters with a request of its own, so that an addition
whose reply was lost counts once.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from coord.crdt.entries import Unsupported
from coord.raft import Raft
from coord.replica.disk_space import DiskSpace
from coord.replica.frontend import reply_encoding
from coord.replica.frontend.connection import BODY, Connection, Encode, Slot
from coord.replica.frontend.replies import ReplyQueue
from coord.replica.merged.pending import Addition, Pending
from coord.tree.acl import CREATE, OPEN, READ, WRITE, permits
from coord.tree.machine import Created, Machine
from coord.tree.outcomes import Outcome
from coord.tree.znode import Znode
from coord_protocol.errors import Code, MarshallingError
from coord_protocol.extensions import MergedRequest, MergedResponse
from coord_protocol.paths import is_valid_path, parent_of
from coord_protocol.policies import DataType, type_mismatch
from coord_protocol.requests import ANY_VERSION, CreateRequest, OpCode, SetDataRequest

_CREATES: Final = {OpCode.CREATE: reply_encoding.created, OpCode.CREATE2: reply_encoding.created2}

_NEED_MAJORITY: Final = {
    OpCode.DELETE: "merged znodes are not deleted, because another server may be writing to them: clear the policy of"
    " the subtree first",
    OpCode.SET_ACL: "merged znodes have the ACL that their subtree had when they were created",
    OpCode.CREATE_CONTAINER: "a merged znode is persistent",
    OpCode.CREATE_TTL: "a merged znode is persistent",
    OpCode.CREATE_WITH_LEASE: "a merged znode is persistent",
    OpCode.MULTI: "a transaction needs one order of all writes, and merged znodes have none: write to them separately",
}
"""Requests that merged subtrees do not have, and the reason."""

_decode_seen: Final = msgspec.json.Decoder(dict[str, int]).decode
_encode_seen: Final = msgspec.json.Encoder().encode


_Reply = Callable[[int, int], bytes]
"""Encodes a reply: (xid, zxid) → frame."""

MAX_CLIENT_BYTES: Final = 16


class _Refused(Exception):
    def __init__(self, code: Code, text: str = "") -> None:
        super().__init__(text)
        self.code = code


class MergedWrites:
    def __init__(
        self, raft: Raft, machine: Machine, pending: Pending, replies: ReplyQueue, disk_space: DiskSpace
    ) -> None:
        self._raft = raft
        self._machine = machine
        self._pending = pending
        self._replies = replies
        self._disk_space = disk_space
        self._waiting: deque[tuple[int, Slot, _Reply]] = deque()
        """Replies that wait for the disk, and the tokens that confirm them."""

    def serve(self, op: int, connection: Connection, xid: int, frame: bytes) -> None:
        """Serve a request that writes to a merged subtree, or one of our SDK for merged data."""
        session = self._machine.leases.session(connection.session)
        # A reader's request may arrive after its session has ended or moved. The log does not check this write.
        has_departed = connection.is_open and (session is None or session.epoch != connection.epoch)
        if has_departed or not self._pending.accepts_writes:
            lost = reply_encoding.error(xid, self._machine.applied_index, int(Code.CONNECTION_LOSS))
            self._replies.end(connection, xid, lost)  # the client then tries another server
            return
        try:
            reply = self._write(connection, op, frame)
        except (_Refused, Unsupported) as refused:
            code = refused.code if isinstance(refused, _Refused) else Code.BAD_ARGUMENTS
            text = str(refused)
            if text and connection.has_extensions:
                code = Code.EXTENSION_ERROR
            self._replies.refuse(connection, xid, int(code), text)
            return
        except MarshallingError as error:
            self._replies.refuse_undecodable(connection, xid, error)
            return
        slot = self._replies.expect(connection, xid)
        self._waiting.append((self._raft.unsaved_token(), slot, reply))
        self.release()  # at once if nothing was written

    def release(self) -> None:
        """Send the replies whose writes are on the disk."""
        waiting = self._waiting
        while waiting and self._raft.is_saved(waiting[0][0]):
            _, slot, reply = waiting.popleft()
            self._replies.settle(slot, partial(self._reply, reply))

    def _reply(self, reply: "_Reply", connection: Connection, xid: int, frame: bytes) -> bytes:
        return reply(xid, self._machine.applied_index)

    def _write(self, connection: Connection, op: int, frame: bytes) -> "_Reply":
        """Add the write to the contribution of this server, and return the reply."""
        if op in _NEED_MAJORITY:
            code = Code.UNIMPLEMENTED if op == OpCode.DELETE else Code.BAD_ARGUMENTS
            raise _Refused(code, _NEED_MAJORITY[OpCode(op)])
        if not self._disk_space.has_room:
            raise _Refused(Code.QUOTA_EXCEEDED, "the disk of this server is full")
        if op == OpCode.MERGED:
            return self._serve_own(connection, MergedRequest.decode(frame, BODY))
        if op == OpCode.SET_DATA:
            change = SetDataRequest.decode(frame, BODY)
            if self._find(connection, change.path, WRITE) is None:
                raise _Refused(Code.NO_NODE)
            if change.version != ANY_VERSION:
                # Not BAD_VERSION: clients would read the znode and try again, for ever.
                raise _Refused(Code.BAD_ARGUMENTS, "merged znodes have no common version: write without a version")
            znode = self._pending.write(change.path, self._type(change.path), change.data or b"")
            return partial(_encode, reply_encoding.stat, znode)
        request = CreateRequest.decode(frame, BODY)
        path = request.path
        if request.flags:
            raise _Refused(Code.BAD_ARGUMENTS, "a merged znode is neither ephemeral nor sequential")
        if tuple(request.acl) != OPEN:
            raise _Refused(Code.INVALID_ACL, "a merged znode gets the ACL of its subtree: create it without one")
        if self._find(connection, path, 0) is not None:
            raise _Refused(Code.NODE_EXISTS)
        self._check_parent(connection, path)
        znode = self._pending.write(path, self._type(path), request.data or self._nothing(path))
        return partial(_encode, _CREATES[OpCode(op)], Created(path, znode))

    def _serve_own(self, connection: Connection, request: MergedRequest) -> "_Reply":
        """Serve the request of our SDK. It creates the znode if it does not exist. The reply to a write contains data
        of other clients, too."""
        path, type_ = request.path, self._type(request.path, request.type)
        znode = self._find(connection, path, READ)
        if request.data is not None:
            if request.client and type_ is not DataType.COUNTER:
                raise _Refused(Code.BAD_ARGUMENTS, f"this znode is not a counter: its subtree has type={type_}")
            self._find(connection, path, WRITE)
            if znode is None:
                self._check_parent(connection, path)
            addition = None
            if request.client:
                addition = Addition(request.client[:MAX_CLIENT_BYTES], request.number, request.first)
            znode = self._pending.write(path, type_, request.data, self._seen(path, request.seen), addition)
        if znode is None:
            raise _Refused(Code.NO_NODE)
        seen_now = self._pending.seen(path) if type_ is DataType.REGISTER else {}
        return partial(reply_encoding.ok, body=MergedResponse(znode.data, _encode_seen(seen_now)).encode())

    def _seen(self, path: str, encoded: bytes | None) -> dict[str, int] | None:
        """Decode which of the current texts of a register the client has seen. None: all of them."""
        if not encoded:
            return None
        try:
            seen = _decode_seen(encoded)
        except msgspec.MsgspecError as error:
            raise MarshallingError(path, f"`seen`: {error}") from None
        return {writer: min(last, seen[writer]) for writer, last in self._pending.seen(path).items() if writer in seen}

    def _type(self, path: str, expected: DataType | None = None) -> DataType:
        policies = self._machine.tree.policies
        type_ = policies.type_of(path) if policies is not None else None
        if (reason := type_mismatch(expected, type_)) or type_ is None:
            raise _Refused(Code.BAD_ARGUMENTS, reason)
        return type_

    def _nothing(self, path: str) -> bytes:
        """Return the write that creates a znode without data."""
        return {DataType.COUNTER: b"+0", DataType.MAXIMUM: b"0"}.get(self._type(path), b"")

    def _find(self, connection: Connection, path: str, permission: int) -> Znode | None:
        znode = self._pending.get(path)
        if znode is not None and permission and not permits(znode.acl, permission, connection.identities):
            raise _Refused(Code.NO_AUTH)
        return znode

    def _check_parent(self, connection: Connection, path: str) -> None:
        if not is_valid_path(path):
            raise _Refused(Code.BAD_ARGUMENTS)
        if self._find(connection, parent_of(path), CREATE) is None:
            raise _Refused(Code.NO_NODE)


def _encode(encode: Encode, outcome: Outcome, xid: int, zxid: int) -> bytes:
    return encode(xid, zxid, outcome)
