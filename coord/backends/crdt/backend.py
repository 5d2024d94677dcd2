"""Requests of clients for CRDT znodes. A write is answered as soon as this member's disk has it.

Unmodified clients use create and setData. An operation that the data type does not have is refused with the reason,
which only our SDK receives: ZooKeeper's error codes have no text. Our SDK adds to counters with a request of its own,
so that an addition whose reply was lost counts once.

The log never refuses a delta. So this module applies the rules of the tree before it accepts a write: sessions, ACLs,
quotas and limits. It decides by this member's view, which lacks the unmerged writes of other members.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from coord.backends.crdt.deltas import AdditionId, DeltaStore
from coord.config import ReplicaConfig
from coord.crdt.entries import MAX_SIBLINGS, Texts, Unsupported, Value
from coord.frontend import reply_encoding
from coord.frontend.connection import BODY, LONG_WRITE_BYTES, Connection, Encode, Local, Slot
from coord.frontend.pages import Page
from coord.frontend.reads import Find, Reads
from coord.frontend.replies import ReplyQueue
from coord.raft import Raft
from coord.replica.integrity.disk_space import DiskSpace
from coord.tree.acl import ADMIN, CREATE, OPEN, READ, WRITE, permits
from coord.tree.machine import Created, Machine
from coord.tree.outcomes import Outcome
from coord.tree.sizes import Size, overhead_of
from coord.tree.znode import Znode
from coord_protocol.errors import Code, MarshallingError
from coord_protocol.extensions import ChildrenPage, CrdtRequest, CrdtResponse
from coord_protocol.paths import is_valid_path, parent_of
from coord_protocol.policies import DataType, type_mismatch
from coord_protocol.requests import ANY_VERSION, CreateRequest, OpCode, SetACLRequest, SetDataRequest

_CREATES: Final[dict[int, Encode]] = {OpCode.CREATE: reply_encoding.created, OpCode.CREATE2: reply_encoding.created2}

_UNSUPPORTED: Final[dict[int, str]] = {
    OpCode.DELETE: "CRDT znodes are not deleted, because another server may be writing to them: first run"
    " `coord policy clear` for the subtree, which then cannot get a CRDT policy again until it is empty",
    OpCode.SET_ACL: "the ACL of a CRDT znode can be changed as soon as the log has merged the znode: try again",
    OpCode.CREATE_CONTAINER: "a CRDT znode is persistent",
    OpCode.CREATE_TTL: "a CRDT znode is persistent",
    OpCode.CREATE_WITH_LEASE: "a CRDT znode is persistent",
    OpCode.MULTI: "a transaction needs one order of all writes, and CRDT znodes have none: write to them separately",
}
"""Requests that CRDT subtrees do not have, and the reason."""

_FIRST_WRITE: Final = {DataType.COUNTER: b"+0", DataType.MAXIMUM: b"0"}
"""The write that creates a znode without data."""

_decode_seen: Final = msgspec.json.Decoder(dict[str, int]).decode
_encode_seen: Final = msgspec.json.Encoder().encode

_Reply = Callable[[int, int], bytes]
"""Encodes a reply: (xid, zxid) → frame."""

MAX_CLIENT_ID_BYTES: Final = 16
"""Length to which the id of a client is truncated."""

_FIRST_UNMERGED: Final = 1 << 30
"""Position of the oldest unmerged child in a paged listing. No znode has so many children in the tree."""

_REPLY_BYTES: Final = 128 + 64 * MAX_SIBLINGS
"""Upper bound for the length of a reply with a register, without the texts."""


class _Refused(Exception):
    def __init__(self, code: Code, text: str = "") -> None:
        super().__init__(text)
        self.code = code


class _ViewReads(Reads):
    """The read requests of the tree, answered with the unmerged deltas."""

    def __init__(self, reads: Reads, store: DeltaStore) -> None:
        super().__init__(reads._machine, reads._watches, reads.status, reads._max_reply, reads._on_event)
        self._store = store

    def find(self, path: str) -> Znode | None:
        return self._store.view.find(path)

    def _get_data(self, connection: Connection, xid: int, frame: bytes, find: Find | None = None) -> bytes:
        return super()._get_data(connection, xid, frame, self.find)

    def _descendants(self, path: str) -> int:
        return self._store.view.descendants(path)

    def _page(self, page: Page, path: str, znode: Znode, before: int) -> ChildrenPage:
        """List the unmerged children first, with positions of their own. A merge moves a child to the end of the tree's
        children, which are listed later, so no child is skipped."""
        unmerged = self._store.view.new_children(path)
        if unmerged and (before > _FIRST_UNMERGED or not before):
            listed = page.children(path, unmerged, before - _FIRST_UNMERGED)
            return ChildrenPage(listed.names, _FIRST_UNMERGED + listed.older)
        merged = self._machine.znodes.get(path)
        return page.children(path, {} if merged is None else merged.children or {}, before)


class CrdtBackend:
    """Serves the reads and writes of CRDT znodes in the main process of a server."""

    def __init__(
        self,
        config: ReplicaConfig,
        raft: Raft,
        machine: Machine,
        store: DeltaStore,
        reads: Reads,
        replies: ReplyQueue,
        disk_space: DiskSpace,
    ) -> None:
        self._config = config
        self._raft = raft
        self._machine = machine
        self._store = store
        self._reads = _ViewReads(reads, store)
        self._replies = replies
        self._disk_space = disk_space
        self._waiting: deque[tuple[int, Slot, _Reply]] = deque()
        """Replies that wait for the disk, and the tokens that confirm them."""
        self._stored_changes = 0
        """Value of `DeltaStore.stored_changes` when `_token` was taken."""
        self._token = 0
        """Token of the write to the disk that contains these changes (`Raft.is_saved`)."""

    def find(self, path: str) -> Znode | None:
        """Return a znode as clients see it, or None if it does not exist."""
        return self._store.view.find(path)

    def is_large(self, path: str) -> bool:
        """Return whether unmerged writes can make the answer to a read much longer than the tree suggests."""
        unmerged = Size.unpack(self._store.view.sizes.get(path, 0))
        return unmerged.data_bytes + unmerged.overhead_bytes > LONG_WRITE_BYTES

    def read(self, op: int) -> Local:
        """Return the function that answers a read with this opcode."""
        return self._reads.handlers[op]

    def write(self, op: int, connection: Connection, xid: int, frame: bytes) -> None:
        """Serve a request that writes to a CRDT subtree, or the request of our SDK for CRDT znodes."""
        session = self._machine.leases.session(connection.session)
        # A reader process may forward a request after its session has ended or moved, and the log does not check it.
        has_departed = connection.is_open and (session is None or session.epoch != connection.epoch)
        if has_departed or not self.accepts_writes(has_session=connection.is_open):
            self._replies.send_away(connection, xid)
            return
        try:
            reply = self._serve(connection, op, frame)
        except (_Refused, Unsupported) as refused:
            code = refused.code if isinstance(refused, _Refused) else Code.BAD_ARGUMENTS
            if str(refused) and connection.has_extensions and code is not Code.QUOTA_EXCEEDED:
                code = Code.EXTENSION_ERROR
            self._replies.refuse(connection, xid, int(code), str(refused))
            return
        except MarshallingError as error:
            self._replies.refuse_undecodable(connection, xid, error)
            return
        token = self._unsaved_token()
        assert not self._waiting or self._waiting[-1][0] <= token, "the disk confirms the replies in their order"
        self._waiting.append((token, self._replies.expect(connection, xid), reply))
        self.on_saved()  # at once if nothing was written

    def can_read(self) -> bool:
        """Return whether the view is complete. It is not for a short time after a restart or a new snapshot."""
        return self._store.is_ready()

    def _unsaved_token(self) -> int:
        """Return the token of the last write to the disk that contains a delta. Other writes do not delay a reply."""
        if self._store.stored_changes != self._stored_changes:
            self._stored_changes, self._token = self._store.stored_changes, self._raft.unsaved_token()
        return self._token

    def on_saved(self) -> None:
        """Send the replies whose writes are on the disk."""
        waiting = self._waiting
        while waiting and self._raft.is_saved(waiting[0][0]):
            _, slot, reply = waiting.popleft()
            self._replies.settle(slot, partial(self._reply, reply))

    def accepts_writes(self, *, has_session: bool) -> bool:
        """Return whether this member may accept CRDT writes: only if the cluster will wait for them before it ends a
        policy or removes the member.

        The state must not be older than the member's latest hand-over. A session proves that: it was attached through
        the log after this process started. Without a session, the data directory must be the one that the member has
        announced, and must have lost no data.
        """
        member, members = self._raft.member, self._machine.members
        if not members.knows(member) or members.may_be_removed(member) or not self._store.is_ready():
            return False
        if has_session:
            return True
        announced = members.announced.get(member)
        return not self._raft.integrity and announced is not None and announced.directory == self._config.directory_id

    def _reply(self, reply: _Reply, connection: Connection, xid: int, frame: bytes) -> bytes:
        return reply(xid, self._machine.applied_index)

    # Requests

    def _serve(self, connection: Connection, op: int, frame: bytes) -> _Reply:
        if op == OpCode.CRDT:
            return self._serve_sdk(connection, CrdtRequest.decode(frame, BODY))
        if op == OpCode.SET_DATA:
            return self._set_data(connection, SetDataRequest.decode(frame, BODY))
        if op in _CREATES:
            return self._create(connection, CreateRequest.decode(frame, BODY), _CREATES[op])
        if op == OpCode.SET_ACL:
            self._check_access(connection, SetACLRequest.decode(frame, BODY).path, ADMIN)
        assert op in _UNSUPPORTED, "only writes that name a znode belong to a subtree"
        raise _Refused(Code.UNIMPLEMENTED if op == OpCode.DELETE else Code.BAD_ARGUMENTS, _UNSUPPORTED[op])

    def _set_data(self, connection: Connection, request: SetDataRequest) -> _Reply:
        self._check_access(connection, request.path, WRITE)
        if request.version != ANY_VERSION:
            # Not BAD_VERSION: clients would read the znode and try again, for ever.
            raise _Refused(Code.BAD_ARGUMENTS, "CRDT znodes have no common version: write without a version")
        return partial(_encode, reply_encoding.stat, self._accept(request.path, request.data or b""))

    def _create(self, connection: Connection, request: CreateRequest, encode: Encode) -> _Reply:
        path = request.path
        if request.flags:
            raise _Refused(Code.BAD_ARGUMENTS, "a CRDT znode is neither ephemeral nor sequential")
        if tuple(request.acl) != OPEN:
            raise _Refused(Code.INVALID_ACL, "a CRDT znode gets the ACL of its parent: create it without one")
        self._check_creation(connection, path)
        if self._store.view.exists(path):
            # This error waits for the disk like a success: it tells the client that a set has its element.
            return partial(reply_encoding.error, code=int(Code.NODE_EXISTS))
        znode = self._accept(path, request.data or _FIRST_WRITE.get(self._type(path), b""))
        return partial(_encode, encode, Created(path, znode))

    def _serve_sdk(self, connection: Connection, request: CrdtRequest) -> _Reply:
        """Serve the request of our SDK. A write creates the znode if it does not exist. Its reply contains data of
        other clients, so it needs the permission to read, too."""
        path, type_, view = request.path, self._type(request.path, request.type), self._store.view
        if not is_valid_path(path):
            raise _Refused(Code.BAD_ARGUMENTS)
        if not permits(view.acl_of(path), READ, connection.identities):
            raise _Refused(Code.NO_AUTH)
        if request.data is not None:
            if view.exists(path):
                self._check_access(connection, path, WRITE)
            else:
                self._check_creation(connection, path)
            addition = None
            if request.client:
                if type_ is not DataType.COUNTER:
                    raise _Refused(Code.BAD_ARGUMENTS, f"this znode is not a counter: its subtree has type={type_}")
                addition = AdditionId(request.client[:MAX_CLIENT_ID_BYTES], request.number, request.first)
            if addition is None or not self._store.is_repeated(addition):
                self._accept(path, request.data, request.seen, addition)
            elif not view.exists(path):
                raise Unsupported("an addition with this number was made to another znode")
        value = view.value(path)
        if type_ is DataType.COUNTER:
            value = Value(value.data or b"0")
        elif not view.exists(path):
            raise _Refused(Code.NO_NODE)
        return partial(reply_encoding.ok, body=CrdtResponse(value.data, _encode_seen(Texts.of(value).seen())).encode())

    # Rules

    def _accept(self, path: str, data: bytes, seen: bytes | None = None, addition: AdditionId | None = None) -> Znode:
        """Add a write to the own delta if all limits allow it, and return the znode after the write."""
        machine, store, view, type_ = self._machine, self._store, self._store.view, self._type(path)
        assert machine.tree.policies is not None, "the znode has a type"
        if machine.tree.policies.is_closed(path):
            raise Unsupported(
                "this subtree accepts no writes while its policy is cleared; if that was interrupted, run"
                " `coord policy clear` again, or reopen the subtree with `coord policy set` and the same policy"
            )
        if not self._disk_space.has_room:
            raise _Refused(Code.QUOTA_EXCEEDED, "the disk of this server is full")
        if self._disk_space.is_cluster_full(self._replies.now):
            raise _Refused(Code.QUOTA_EXCEEDED, "the disks of most servers are full")
        before = view.value(path)
        replaced = _replaced_texts(path, before, seen) if type_ is DataType.REGISTER else {}
        changes = store.prepare(path, type_, data, replaced, addition)
        after = view.value(path, {changes.id: changes.entries[path][1]})
        if type_ is DataType.REGISTER:
            self._check_siblings(Texts.of(after).all())
        is_new = not view.exists(path)
        merged = machine.znodes.get(path)  # its data counts until a shorter value is merged
        growth = len(after.data or b"") - max(len(before.data or b""), 0 if merged is None else len(merged.data or b""))
        overhead = overhead_of(path, view.acl_of(path)) if is_new else 0
        if machine.tree.refuses(path, machine.leases.plain_bytes, int(is_new), growth, overhead, view.sizes):
            raise _Refused(Code.QUOTA_EXCEEDED)
        assert view.exists(parent_of(path)) or not is_new, "a write creates at most one znode"
        store.accept(changes)
        znode = view.find(path)
        assert znode is not None, "the znode was just written"
        assert znode.data == after.data, "the limits were checked for the value that clients read"
        return znode

    def _check_siblings(self, texts: list[bytes]) -> None:
        """Refuse a write that leaves too many texts in a register, or more data than one reply may have."""
        max_bytes = self._config.max_frame_bytes - _REPLY_BYTES
        if len(texts) > MAX_SIBLINGS or (len(texts) > 1 and sum(map(len, texts)) > max_bytes):
            raise Unsupported(
                f"a CRDT register holds up to {MAX_SIBLINGS} concurrent texts with {max_bytes} bytes in total: read the"
                " register, and replace its texts"
            )

    def _type(self, path: str, expected: DataType | None = None) -> DataType:
        type_ = self._store.view.type_of(path)
        if reason := type_mismatch(expected, type_):
            raise Unsupported(reason)
        assert type_ is not None, "a znode without a type matches no request"
        return type_

    def _check_access(self, connection: Connection, path: str, permission: int) -> None:
        view = self._store.view
        if not view.exists(path):
            raise _Refused(Code.NO_NODE if is_valid_path(path) else Code.BAD_ARGUMENTS)
        if not permits(view.acl_of(path), permission, connection.identities):
            raise _Refused(Code.NO_AUTH)

    def _check_creation(self, connection: Connection, path: str) -> None:
        if not is_valid_path(path):
            raise _Refused(Code.BAD_ARGUMENTS)
        self._check_access(connection, parent_of(path), CREATE)


def _replaced_texts(path: str, value: Value, encoded: bytes | None) -> dict[str, int]:
    """Return the texts of a register that a write replaces: those that the client has seen, by default all."""
    current = Texts.of(value).seen()
    if not encoded:
        return current
    try:
        seen = _decode_seen(encoded)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise MarshallingError(path, f"`seen`: {error}") from None
    return {writer: min(last, seen[writer]) for writer, last in current.items() if seen.get(writer, 0) > 0}


def _encode(encode: Encode, outcome: Outcome, xid: int, zxid: int) -> bytes:
    return encode(xid, zxid, outcome)
