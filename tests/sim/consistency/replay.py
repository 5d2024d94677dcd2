"""Replay of all acknowledged writes in zxid order. It must explain every answer that any client has received.

An answer carries the zxid up to which its server had applied the log. The replay keeps a model of the tree, goes
through all answers of a run by this zxid, and compares each one with the model at that point. No code of the servers
takes part.

Lost writes and expiry also change the tree. They are accepted as an explanation only where they were
possible:

    lost writes   Requests without an answer may have been applied, each at most once. The zxid at which this happened
                  is known when an answer shows the effect. All operations of a multi have the same zxid.
    expiry        Ephemeral znodes and znodes with a TTL may disappear at any time.
"""

import re
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from coord.testing.sim.violation import Violation
from coord_protocol.errors import Code
from coord_protocol.jute import Record
from coord_protocol.multi import Operation, decode_multi_response, find_failure, iterate_multi_request
from coord_protocol.records import Stat
from coord_protocol.requests import (
    CheckVersionRequest,
    Create2Response,
    CreateMode,
    CreateRequest,
    CreateResponse,
    CreateTTLRequest,
    DeleteRequest,
    ExistsRequest,
    ExistsResponse,
    GetChildren2Response,
    GetChildrenRequest,
    GetDataRequest,
    GetDataResponse,
    OpCode,
    SetDataRequest,
    SetDataResponse,
)
from tests.sim.workloads.session import SimulatedRequest

type Create = CreateRequest | CreateTTLRequest
CREATES = (CreateRequest, CreateTTLRequest)

WRITES: dict[int, type[Record]] = {
    OpCode.CREATE: CreateRequest,
    OpCode.CREATE2: CreateRequest,
    OpCode.CREATE_TTL: CreateTTLRequest,
    OpCode.DELETE: DeleteRequest,
    OpCode.SET_DATA: SetDataRequest,
    OpCode.CHECK: CheckVersionRequest,
}
READS: dict[int, type[GetDataRequest | ExistsRequest | GetChildrenRequest]] = {
    OpCode.GET_DATA: GetDataRequest,
    OpCode.EXISTS: ExistsRequest,
    OpCode.GET_CHILDREN2: GetChildrenRequest,
}
is_ignored = re.compile(r"/zookeeper|/[st](/|$)|/i-").match
"""Returns whether the replay ignores a path. The writes of the CRDT counter and set have no order.
`tests.sim.checks.exactly_once` checks the subtrees of the workload `interruptions`."""

PERMANENT = (CreateMode.PERSISTENT, CreateMode.PERSISTENT_SEQUENTIAL)
SUFFIX_DIGITS = 10
RULE = "a replay of the writes explains every answer"


class Znode(NamedTuple):
    """State of a znode, as far as answers have shown it."""

    czxid: int
    version: int
    mzxid: int | None
    data: bytes | None
    can_expire: bool


@dataclass(slots=True)
class LostWrite:
    """An operation whose request was not answered."""

    record: Record
    others: list[LostWrite] = field(default_factory=list)
    """The other operations of the same multi."""


@dataclass(slots=True)
class Replay:
    """Model of the tree."""

    znodes: dict[str, Znode] = field(default_factory=lambda: {"/": Znode(0, 0, 0, b"", False)})
    seen_at: dict[str, int] = field(default_factory=dict)
    """Zxid of the newest answer that agreed with the model, by path."""

    changed_at: dict[str, int] = field(default_factory=dict)
    """Zxid of a lost multi whose effect on another path was seen. The mzxid of this path cannot be lower any more."""

    lost: defaultdict[str, list[LostWrite]] = field(default_factory=lambda: defaultdict(list))
    """Lost writes by path, or by the prefix of a sequential znode."""

    def check(self, calls: Iterable[SimulatedRequest]) -> int:
        """Check all answers. Return how many there were. Raises `Violation`."""
        answered = []
        for call in calls:
            if call.error is None:
                self._on_lost(call)
            elif call.zxid > 0 and call.error not in (Code.SESSION_EXPIRED, Code.SESSION_MOVED):
                answered.append(call)
        answered.sort(key=lambda call: (call.zxid, not (call.is_ok and _is_write(call))))
        for call in answered:
            if _is_write(call):
                self._on_write(call)
            elif call.opcode in READS:
                self._on_read(call)
        return len(answered)

    def _on_lost(self, call: SimulatedRequest) -> None:
        if call.was_sent and _is_write(call):
            writes = [LostWrite(record) for _, record in _operations(call)]
            for write in writes:
                write.others = [other for other in writes if other is not write]
                self.lost[_path(write.record)].append(write)

    # -- answers

    def _on_write(self, call: SimulatedRequest) -> None:
        operations = _operations(call)
        if call.opcode != OpCode.MULTI:
            self._on_result(call.zxid, operations[0][1], call.error or 0, _decode_result(call))
            return
        results = decode_multi_response(call.answer, 0)
        culprit = find_failure(results)
        if culprit is not None:
            self._on_result(call.zxid, operations[culprit[0]][1], culprit[1], None)
            return
        for (_, operation), (_, result) in zip(operations, results, strict=True):
            self._on_result(call.zxid, operation, 0, result)

    def _on_result(self, zxid: int, operation: Record, error: int, result: Record | None) -> None:
        path = _path(operation)
        if is_ignored(path):
            return
        if error:
            self._on_refusal(zxid, operation, error)
        elif isinstance(operation, CREATES):
            assert isinstance(result, CreateResponse | Create2Response)
            path = result.path
            self._compare(zxid - 1, path, None)
            self._set(zxid, path, Znode(zxid, 0, zxid, operation.data, operation.flags not in PERMANENT))
        elif isinstance(operation, SetDataRequest):
            assert isinstance(result, SetDataResponse)
            after = _znode_of(result.stat, operation.data)
            self._compare(zxid - 1, path, after._replace(version=after.version - 1, mzxid=None, data=None))
            self._set(zxid, path, after)
        else:
            self._expect(zxid, path)
            if isinstance(operation, DeleteRequest):
                self._set(zxid, path, None)

    def _on_refusal(self, zxid: int, operation: Record, error: int) -> None:
        path = _path(operation)
        znode = self.znodes.get(path)
        match error:
            case Code.NO_NODE:
                self._compare(zxid, path.rpartition("/")[0] or "/" if isinstance(operation, CREATES) else path, None)
            case Code.NODE_EXISTS:
                self._expect(zxid, path)
            case Code.BAD_VERSION:
                self._expect(zxid, path)
                assert isinstance(operation, SetDataRequest | DeleteRequest | CheckVersionRequest)
                if znode is not None and znode.version == operation.version and not self.lost[path]:
                    self._fail(zxid, path, f"version {operation.version} was refused")

    def _on_read(self, call: SimulatedRequest) -> None:
        request = READS[call.opcode].decode(call.body)
        path, zxid = request.path, call.zxid
        assert path is not None
        if is_ignored(path):
            return
        if call.error == Code.NO_NODE:
            self._compare(zxid, path, None)
        elif not call.is_ok:
            return
        elif call.opcode == OpCode.GET_DATA:
            response = GetDataResponse.decode(call.answer)
            self._compare(zxid, path, _znode_of(response.stat, response.data))
        elif call.opcode == OpCode.EXISTS:
            self._compare(zxid, path, _znode_of(ExistsResponse.decode(call.answer).stat, None))
        else:
            self._on_listing(zxid, path, GetChildren2Response.decode(call.answer))

    def _on_listing(self, zxid: int, path: str, listing: GetChildren2Response) -> None:
        self._compare(zxid, path, _znode_of(listing.stat, None))
        top = path.rstrip("/") + "/"
        found = {top + name for name in listing.children}
        known = {path for path in self.znodes if path.startswith(top) and "/" not in path[len(top) :] and path != "/"}
        for child in sorted(known - found):
            self._compare(zxid, child, None)
        for child in sorted(found - known):
            if not is_ignored(child):
                self._expect(zxid, child)

    # -- the model

    def _set(self, zxid: int, path: str, znode: Znode | None) -> None:
        self.seen_at[path] = zxid
        if znode is None:
            self.znodes.pop(path, None)
        else:
            self.znodes[path] = znode

    def _expect(self, zxid: int, path: str) -> None:
        """Check that the znode exists, or that a lost write may have created it."""
        if path not in self.znodes and not any(isinstance(write.record, CREATES) for write in self._lost_at(path)):
            self._fail(zxid, path, "it exists")

    def _compare(self, zxid: int, path: str, found: Znode | None) -> None:
        """Compare the model with what an answer shows at `zxid`. If they differ, find the lost writes that explain
        it."""
        known = self.znodes.get(path)
        if found is not None and found.mzxid is not None and found.mzxid < self.changed_at.get(path, 0):
            self._fail(zxid, path, f"{found}, without the effect of a multi at {self.changed_at[path]}")
        if known is None or found is None:
            is_same = known is found
        else:
            is_same = all(
                old is None or new is None or old == new for old, new in zip(known[:4], found[:4], strict=True)
            )
        if not is_same:
            self._explain(zxid, path, known, found)
        if found is not None and known is not None and is_same:
            found = Znode(
                found.czxid,
                found.version,
                known.mzxid if found.mzxid is None else found.mzxid,
                known.data if found.data is None else found.data,
                found.can_expire,
            )
        self._set(max(zxid, self.seen_at.get(path, 0)), path, found)

    def _explain(self, zxid: int, path: str, known: Znode | None, found: Znode | None) -> None:
        if found is not None and found.mzxid is not None and found.mzxid <= self.seen_at.get(path, 0):
            self._fail(zxid, path, f"{found}, but it was different at {self.seen_at[path]}")
        is_other = known is None or found is None or known.czxid != found.czxid
        if known is not None and is_other and not known.can_expire:
            self._use(zxid, path, found, DeleteRequest, None)
        if found is None:
            return
        version = 0
        if is_other:
            self._use(zxid, path, found, CREATES, found.data if found.version == 0 else None)
        elif known is not None:
            version = known.version
        changes = found.version - version
        if not 0 <= changes <= sum(isinstance(write.record, SetDataRequest) for write in self._lost_at(path)):
            self._fail(zxid, path, f"{found}")
        if changes:
            self._use(zxid, path, found, SetDataRequest, found.data)

    def _use(
        self,
        zxid: int,
        path: str,
        found: Znode | None,
        kind: type[Record] | tuple[type[Record], ...],
        data: bytes | None,
    ) -> None:
        """Find a lost write that explains what was found. If it is certain which one was applied, it cannot explain
        anything else."""
        for write in self._lost_at(path):
            if isinstance(write.record, kind) and (data is None or getattr(write.record, "data", None) == data):
                break
        else:
            self._fail(zxid, path, f"{found}")
        if data is not None or kind is DeleteRequest:
            self.lost[_path(write.record)].remove(write)
        mzxid = None if found is None or data is None else found.mzxid
        for other in write.others if mzxid is not None else ():
            if isinstance(other.record, SetDataRequest):
                self._on_other_effect(zxid, _path(other.record), mzxid or 0)

    def _on_other_effect(self, zxid: int, path: str, mzxid: int) -> None:
        """Check that the same multi has also changed `path`, if that was read since."""
        known = self.znodes.get(path)
        if known is not None and (known.mzxid or mzxid) < mzxid <= self.seen_at.get(path, 0):
            self._fail(zxid, path, f"the effect of a multi at {mzxid} only on another znode")
        self.changed_at[path] = max(mzxid, self.changed_at.get(path, 0))

    def _lost_at(self, path: str) -> list[LostWrite]:
        return [*self.lost.get(path, ()), *self.lost.get(path[:-SUFFIX_DIGITS], ())]

    def _fail(self, zxid: int, path: str, found: str) -> None:
        known = self.znodes.get(path)
        raise Violation(RULE, f"at {zxid}, an answer shows for {path}: {found}; the writes give {known}")


def _is_write(call: SimulatedRequest) -> bool:
    return call.opcode in WRITES or call.opcode == OpCode.MULTI


def _operations(call: SimulatedRequest) -> list[Operation]:
    if call.opcode == OpCode.MULTI:
        return list(iterate_multi_request(call.body, 0))
    return [(OpCode(call.opcode), WRITES[call.opcode].decode(call.body))]


def _decode_result(call: SimulatedRequest) -> Record | None:
    if not call.is_ok:
        return None
    match call.opcode:
        case OpCode.CREATE:
            return CreateResponse.decode(call.answer)
        case OpCode.CREATE2 | OpCode.CREATE_TTL:
            return Create2Response.decode(call.answer)
        case OpCode.SET_DATA:
            return SetDataResponse.decode(call.answer)
        case _:
            return None


def _path(record: Record) -> str:
    path: str = record.path
    return path


def _znode_of(stat: Stat, data: bytes | None) -> Znode:
    return Znode(stat.czxid, stat.version, stat.mzxid, data, stat.ephemeral_owner != 0)
