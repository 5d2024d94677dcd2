"""Clients' requests for chained znodes."""

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final

from msgspec.structs import replace

from coord.replica.chained.chained import Chained
from coord.replica.frontend.connection import BODY, Connection, Local, Slot
from coord.replica.frontend.other_reads import OtherReads
from coord.replica.frontend.reads import Reads
from coord.replica.frontend.replies import ReplyQueue
from coord.replica.frontend.reply_encoding import HEAD_BYTES, pack_head
from coord.replica.frontend.writes import WRITES, paths_written
from coord.tree.acl import CREATE, DELETE, OPEN, WRITE, permits
from coord.tree.machine import Machine, Outcome
from coord.tree.policies import is_policy_path
from coord.tree.znode import Znode
from coord_protocol.errors import Code, MarshallingError
from coord_protocol.multi import iterate_multi_request
from coord_protocol.paths import is_valid_path, parent_of
from coord_protocol.policies import POLICY_PATH, Policy
from coord_protocol.requests import CreateMode, CreateRequest, OpCode, SetDataRequest

_PERMISSIONS: Final = {OpCode.CREATE: CREATE, OpCode.CREATE2: CREATE, OpCode.DELETE: DELETE, OpCode.SET_DATA: WRITE}
_IN_THE_CHAIN: Final = {*_PERMISSIONS, OpCode.MULTI}

MAX_OPERATIONS: Final = 1000
"""Number of operations in one transaction. The chain applies it without pauses, in 10 ms."""

_ONLY_PERSISTENT: Final = "chained znodes are persistent, and have the ACL of their subtree"

_CHAINED: Final = str(Policy(is_chained=True)).encode()


class ChainedReads(OtherReads):
    """Answers requests that read at least one chained znode, from what this server has applied."""

    def __init__(self, reads: Reads, chained: Chained) -> None:
        super().__init__(reads)
        self._chained = chained
        self.handlers[OpCode.GET_DATA] = partial(self._get_data, find=self.find)

    def find(self, path: str) -> Znode | None:
        """Return a znode. Chained ones have the ACL of their subtree's root, which is in the main tree."""
        policies, main = self._machine.tree.policies, self._machine.znodes
        root = policies.chain_root(path) if policies is not None else None
        if root is None:
            return main.get(path)
        znode, acl = self._chained.data.machine.znodes.get(path), main[root].acl
        if znode is None:
            return main.get(path) if path == root else None
        return znode if znode.acl is acl else replace(znode, acl=acl)

    def answer_to(self, path: str) -> Local:
        """Return a function that answers a getData of this znode without a watch. It need not decode the request."""
        policies, chained, machine = self._machine.tree.policies, self._chained, self._machine
        root = policies.chain_root(path) if policies is not None else None
        assert root is not None, "the znode is chained"

        def answer(connection: Connection, xid: int, frame: bytes) -> bytes:
            znode = chained.data.machine.znodes.get(path)
            if znode is None or znode.body is None or machine.znodes[root].acl is not OPEN:
                return self._get_data(connection, xid, frame, self.find)
            return pack_head(HEAD_BYTES + len(znode.body), xid, machine.applied_index, 0) + znode.body

        return answer

    def _descendants(self, path: str) -> int:
        return self._chained.data.machine.tree.descendants(path)


class ChainedRequests:
    def __init__(self, machine: Machine, chained: Chained, replies: ReplyQueue, reads: Reads) -> None:
        self._machine = machine
        self._chained = chained
        self._replies = replies
        self.reads = ChainedReads(reads, chained)
        """Call them only if `is_current`."""
        chained.on_outcome = self._on_outcome
        chained.on_lost = replies.lose

    def saved(self) -> None:
        """Take over what the disk has confirmed."""
        self._chained.saved()

    # Reads.

    def is_current(self, paths: Iterable[str], now: float) -> bool:
        """Return whether what this server has applied contains all committed writes to these znodes."""
        if not self._chained.member.may_serve(now):
            return False
        return not self._chained.dirty or all(map(self._chained.is_clean, paths))

    def read_later(self, connection: Connection, xid: int, local: Local, frame: bytes) -> None:
        """Answer a read as soon as this server has everything that the tail has committed."""
        slot = self._replies.expect(connection, xid, frame=frame, weight=len(frame))
        member = self._chained.member
        self._chained.on_request()

        def answer() -> None:
            if member.may_serve(self._replies.now):
                self._replies.settle(slot, local)
            else:
                member.ask_tail(answer)

        member.ask_tail(answer)

    # Writes.

    def serve(self, op: int, connection: Connection, xid: int, frame: bytes) -> None:
        """Serve a request that writes to a chained subtree."""
        try:
            code, reason = self._refusal(op, connection, frame)
            command = b"" if code else WRITES[op][0](connection, frame)
        except MarshallingError as error:
            self._replies.refuse_undecodable(connection, xid, error)
            return
        if code:
            if reason and connection.has_extensions:
                code = Code.EXTENSION_ERROR
            self._replies.refuse(connection, xid, int(code), reason)
            return
        paths = paths_written(op, frame)
        slot = self._replies.expect(connection, xid, weight=len(command))
        slot.encode = WRITES[op][1]
        roots = {root for path in paths if (root := self._root(path))}
        # Other writes change the parent's list of children, too, and sequential ones create another child than `path`.
        # An invalid path names no znode, and other members would refuse it.
        touched = paths if op == OpCode.SET_DATA else sorted({*paths, *map(parent_of, paths)})
        self._chained.add(command, slot, sorted(roots), list(filter(is_valid_path, touched)))

    def refuses_policy(self, op: int, connection: Connection, xid: int, frame: bytes, paths: list[str]) -> bool:
        """Refuse a write that would end the policy of a chained subtree with data: clients could not read it any more.

        The log cannot decide this, because it does not contain the data. So a write that enters the chain at the same
        time is not noticed. Its data can be read again when the subtree has this policy again.
        """
        if not any(map(is_policy_path, paths)):
            return False
        try:
            reasons = [self._reason_to_keep(root) for root in self._ended(op, frame, paths)]
        except MarshallingError as error:
            self._replies.refuse_undecodable(connection, xid, error)
            return True
        reason = next(filter(None, reasons), "")
        if reason:
            code = Code.EXTENSION_ERROR if connection.has_extensions else Code.NOT_EMPTY
            self._replies.refuse(connection, xid, int(code), reason)
        return bool(reason)

    def _ended(self, op: int, frame: bytes, paths: list[str]) -> Iterator[str]:
        """Return the chained subtrees whose policy a write would end."""
        policies = self._machine.tree.policies
        assert policies is not None, "there are chained subtrees"
        operations = iterate_multi_request(frame, BODY) if op == OpCode.MULTI else [(op, None)]
        for (opcode, request), path in zip(operations, paths, strict=True):
            root = path.removeprefix(POLICY_PATH)
            if not is_policy_path(path) or root not in policies.chained:
                continue
            if opcode == OpCode.SET_DATA:
                change = request or SetDataRequest.decode(frame, BODY)
                assert isinstance(change, SetDataRequest)
                if (change.data or b"").strip() != _CHAINED:
                    yield root
            elif opcode == OpCode.DELETE:
                yield root

    def _reason_to_keep(self, root: str) -> str:
        """Return why a subtree must remain chained, or ""."""
        if not self.is_current([root], self._replies.now):
            return f"this server does not know now whether the chained subtree {root} is empty: try again"
        znode = self._chained.data.machine.znodes.get(root)
        if znode is None or not (znode.data or znode.child_count):
            return ""
        return (
            f"the chained subtree {root} is not empty, and its data cannot be read without this policy: delete the"
            f" znodes below {root}, and its own data"
        )

    def _root(self, path: str) -> str | None:
        policies = self._machine.tree.policies
        return policies.chain_root(path) if policies is not None else None

    def _refusal(self, op: int, connection: Connection, frame: bytes) -> tuple[int, str]:
        """Return the error code and the reason why a write cannot enter the chain; (0, "") if it can."""
        if op not in _IN_THE_CHAIN:
            return Code.BAD_ARGUMENTS, _ONLY_PERSISTENT
        if not self._chained.has_room and op != OpCode.DELETE:
            return Code.QUOTA_EXCEEDED, "chained subtrees are full (2 MiB): delete znodes, or use another policy"
        operations = iterate_multi_request(frame, BODY) if op == OpCode.MULTI else [(op, None)]
        paths = paths_written(op, frame)
        if len(paths) > MAX_OPERATIONS:
            return Code.BAD_ARGUMENTS, f"a transaction on chained znodes has at most {MAX_OPERATIONS} operations"
        for (opcode, request), path in zip(operations, paths, strict=True):
            root = self._root(path)
            if root is None:
                return Code.BAD_ARGUMENTS, f"{path} is not chained: a transaction cannot change both kinds of znodes"
            if OpCode(opcode) not in _PERMISSIONS and opcode != OpCode.CHECK:
                return Code.BAD_ARGUMENTS, _ONLY_PERSISTENT
            if opcode in (OpCode.CREATE, OpCode.CREATE2):
                create = request or CreateRequest.decode(frame, BODY)
                assert isinstance(create, CreateRequest)
                if create.flags not in (CreateMode.PERSISTENT, CreateMode.PERSISTENT_SEQUENTIAL):
                    return Code.BAD_ARGUMENTS, "a chained znode is persistent: sessions are not part of the chain"
                if path == root and create.flags == CreateMode.PERSISTENT_SEQUENTIAL:
                    return Code.BAD_ARGUMENTS, f"{path} and a number would be a znode outside of the chained subtree"
                if tuple(create.acl) != OPEN:
                    return Code.INVALID_ACL, "a chained znode gets the ACL of its subtree: create it without one"
            if path == root and opcode == OpCode.DELETE:
                return Code.BAD_ARGUMENTS, f"{root} is chained: delete its children, clear the policy, then delete it"
            acl = self._machine.znodes[root].acl
            if not permits(acl, _PERMISSIONS.get(OpCode(opcode), WRITE), connection.identities):
                return Code.NO_AUTH, ""
        return 0, ""

    def _on_outcome(self, slot: Slot, zxid: int, outcome: Outcome) -> None:
        encode = slot.encode
        assert encode is not None, "`serve` has set it"
        self._replies.settle(slot, lambda _, xid, __: encode(xid, self._machine.applied_index, outcome))
