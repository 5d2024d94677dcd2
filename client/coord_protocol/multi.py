"""Encoding of multi (14) and multiRead (22), in both directions.

Each operation and each result has a header (type, done, err), and a header with `done` ends the list. The reply to a
refused multi has error code 0 in its own header, just like the reply to a successful multi, but each result is an
error: 0 before the refused operation, that operation's error code, and RUNTIME_INCONSISTENCY after it. In a multiRead,
each operation succeeds or fails on its own.

The rules for valid operations are the same as in ZooKeeper 3.9 (`MultiOperationRecord`; before 3.9.0, a create2 was
answered as a create, see ZOOKEEPER-4026). The flags, not the opcode, decide between create and createContainer.
createTTL without a TTL flag becomes create. These operations raise `MarshallingError`: a create with unknown flags or a
TTL flag, a read in a multi, and a write in a multiRead.
"""

from collections.abc import Iterable, Iterator, Sequence
from struct import Struct
from typing import Final

from coord_protocol.errors import Code, MarshallingError
from coord_protocol.extensions.znodes import (
    AddRequest,
    AddResponse,
    AddWithTTLRequest,
    CheckChildrenRequest,
    EnsurePathRequest,
    RaiseSequenceRequest,
)
from coord_protocol.jute import Record
from coord_protocol.queues import CreateDelayedRequest, SettleRequest
from coord_protocol.requests import (
    CheckVersionRequest,
    Create2Response,
    CreateMode,
    CreateRequest,
    CreateResponse,
    CreateTTLRequest,
    DeleteRequest,
    ErrorResponse,
    GetChildrenRequest,
    GetChildrenResponse,
    GetDataRequest,
    GetDataResponse,
    OpCode,
    SetDataRequest,
    SetDataResponse,
)
from coord_protocol.timers import SetDueRequest

_HEADER: Final = Struct(">i?i")
_CODE: Final = Struct(">i")
END: Final = _HEADER.pack(-1, True, -1)

_WRITES: Final[dict[int, tuple[OpCode, type[Record]]]] = {
    opcode: (opcode, record)
    for opcode, record in (
        (OpCode.CREATE, CreateRequest),
        (OpCode.CREATE2, CreateRequest),
        (OpCode.CREATE_CONTAINER, CreateRequest),
        (OpCode.CREATE_TTL, CreateTTLRequest),
        (OpCode.DELETE, DeleteRequest),
        (OpCode.SET_DATA, SetDataRequest),
        (OpCode.CHECK, CheckVersionRequest),
        (OpCode.RAISE_SEQUENCE, RaiseSequenceRequest),
        (OpCode.ENSURE_PATH, EnsurePathRequest),
        (OpCode.ADD, AddRequest),
        (OpCode.ADD_WITH_TTL, AddWithTTLRequest),
        (OpCode.SETTLE, SettleRequest),
        (OpCode.CREATE_DELAYED, CreateDelayedRequest),
        (OpCode.CHECK_CHILDREN, CheckChildrenRequest),
        (OpCode.SET_DUE, SetDueRequest),
    )
}
_READS: Final[dict[int, tuple[OpCode, type[Record]]]] = {
    opcode: (opcode, record)
    for opcode, record in ((OpCode.GET_DATA, GetDataRequest), (OpCode.GET_CHILDREN, GetChildrenRequest))
}
_RESULTS: Final[dict[int, type[Record] | None]] = {
    OpCode.ERROR: ErrorResponse,
    OpCode.CREATE: CreateResponse,
    OpCode.CREATE2: Create2Response,
    OpCode.DELETE: None,
    OpCode.SET_DATA: SetDataResponse,
    OpCode.CHECK: None,
    OpCode.RAISE_SEQUENCE: None,
    OpCode.ENSURE_PATH: None,
    OpCode.ADD: AddResponse,
    OpCode.ADD_WITH_TTL: AddResponse,
    OpCode.SETTLE: None,
    OpCode.CHECK_CHILDREN: None,
    OpCode.SET_DUE: None,
    OpCode.GET_DATA: GetDataResponse,
    OpCode.GET_CHILDREN: GetChildrenResponse,
}
_FLAGS: Final = frozenset(CreateMode)
_TTL_FLAGS: Final = frozenset({CreateMode.PERSISTENT_WITH_TTL, CreateMode.PERSISTENT_SEQUENTIAL_WITH_TTL})

Operation = tuple[OpCode, Record]
Result = tuple[int, Record | None]


def iterate_multi_request(frame: bytes, offset: int) -> Iterator[Operation]:
    """Yield the writes of a multi, each with its effective opcode.

    Raises `MarshallingError` in the same cases as ZooKeeper.
    """
    return _decode_operations(frame, offset, _WRITES)


def iterate_multi_read_request(frame: bytes, offset: int) -> Iterator[Operation]:
    """Yield the reads of a multiRead. Raises `MarshallingError`."""
    return _decode_operations(frame, offset, _READS)


def _decode_operations(
    frame: bytes, offset: int, allowed: dict[int, tuple[OpCode, type[Record]]]
) -> Iterator[Operation]:
    while True:
        if offset + _HEADER.size > len(frame):
            raise MarshallingError(detail="the multi has no end marker")
        number, done, _ = _HEADER.unpack_from(frame, offset)
        if done:
            return
        if number not in allowed:
            raise MarshallingError(detail=f"opcode {number} is not allowed in a multi")
        opcode, record = allowed[number]
        request, offset = record.decode_from(frame, offset + _HEADER.size)
        if isinstance(request, (CreateRequest, CreateTTLRequest)):
            opcode, request = _normalize_create(opcode, request)
        yield opcode, request


def _normalize_create(opcode: OpCode, create: CreateRequest | CreateTTLRequest) -> Operation:
    """Return the opcode and the record that ZooKeeper uses for a create in a multi; see the module's docstring."""
    flags = create.flags
    if isinstance(create, CreateTTLRequest):
        if flags in _TTL_FLAGS:
            return opcode, create
        opcode = OpCode.CREATE
        create = CreateRequest(create.path, create.data, create.acl, flags)
    elif flags in _TTL_FLAGS:
        raise MarshallingError(create.path, "a create with a TTL flag, but without a ttl")
    elif flags not in _FLAGS:
        raise MarshallingError(create.path, f"invalid create flags {flags}")

    if flags == CreateMode.CONTAINER:
        return OpCode.CREATE_CONTAINER, create
    if opcode is OpCode.CREATE2:
        return opcode, create
    return OpCode.CREATE, create


def encode_multi_request(operations: Iterable[Operation]) -> bytes:
    """Return the body of a multi or multiRead."""
    return b"".join([_HEADER.pack(opcode, False, -1) + record.encode() for opcode, record in operations]) + END


def encode_result(opcode: int, body: bytes = b"") -> bytes:
    """Return the encoded result of one operation; `body` is its encoded record. `END` follows the last result."""
    return _HEADER.pack(opcode, False, 0) + body


def encode_error_result(code: int) -> bytes:
    """Return the encoded result of an operation that was refused, or that was skipped because another one was."""
    return _HEADER.pack(-1, False, code) + _CODE.pack(code)


def encode_multi_failure(count: int, failed_index: int, code: int) -> bytes:
    """Return the body of the reply to a multi of `count` operations, of which the one at `failed_index` was refused."""
    before = encode_error_result(Code.OK) * failed_index
    after = encode_error_result(Code.RUNTIME_INCONSISTENCY) * (count - failed_index - 1)
    return before + encode_error_result(code) + after + END


def decode_multi_response(frame: bytes, offset: int) -> list[Result]:
    """Return the results of a multi or multiRead. Raises `MarshallingError`.

    A result's opcode is CREATE (with `CreateResponse`), CREATE2 (with `Create2Response`, also for containers and TTL),
    SET_DATA, DELETE or CHECK (with None), GET_DATA, GET_CHILDREN, or ERROR (with `ErrorResponse`).
    """
    return list(iterate_multi_response(frame, offset))


def iterate_multi_response(frame: bytes, offset: int) -> Iterator[Result]:
    """Like `decode_multi_response`, but yield each result as soon as it is decoded."""
    while True:
        if offset + _HEADER.size > len(frame):
            raise MarshallingError(detail="the multi has no end marker")
        opcode, done, _ = _HEADER.unpack_from(frame, offset)
        offset += _HEADER.size
        if done:
            return
        if opcode not in _RESULTS:
            raise MarshallingError(detail=f"a result of a multi has the unknown type {opcode}")
        record = _RESULTS[opcode]
        if record is None:
            yield opcode, None
        else:
            result, offset = record.decode_from(frame, offset)
            yield opcode, result


def find_failure(results: Sequence[Result]) -> tuple[int, int] | None:
    """Return the index and the error code of a multi's refused operation; None if the multi was applied."""
    for index, (_, record) in enumerate(results):
        if isinstance(record, ErrorResponse) and record.err not in (Code.OK, Code.RUNTIME_INCONSISTENCY):
            return index, record.err
    return None


def failure_size(count: int) -> int:
    """Return the length of the body of the answer to a refused multi of `count` operations.

    >>> failure_size(3) == len(encode_multi_failure(3, 1, Code.NO_NODE))
    True
    """
    return count * (_HEADER.size + _CODE.size) + len(END)
