"""Convert requests that change something into commands for the log.

A frame is decoded once, on the server that has the client. Whether the change is possible is decided later, by each
member, when it applies the command.
"""

from collections.abc import Callable, Generator, Mapping, Sequence
from functools import partial
from struct import Struct
from struct import error as struct_error
from typing import Final, NamedTuple

from coord.core.frontend import reply_encoding
from coord.core.frontend.reply_encoding import EncodeOutcome
from coord.core.frontend.request import BODY, Caller, LimitExceeded
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.log.commands import CommandKind, on_ascii_path
from coord.core.state.outcomes import STEP
from coord_protocol.errors import MarshallingError
from coord_protocol.extensions import (
    AddRequest,
    CheckChildrenRequest,
    CheckLeaseRequest,
    EnsurePathRequest,
    NameSessionRequest,
    RaiseSequenceRequest,
)
from coord_protocol.jute import Record
from coord_protocol.multi import iterate_multi_request
from coord_protocol.numbering import RecallRequest
from coord_protocol.queues import MAX_TEXT_LENGTH, CreateDelayedRequest, Settlement, SettleRequest
from coord_protocol.records import ACL, OPEN_ACL_BYTES
from coord_protocol.requests import (
    CheckVersionRequest,
    CreateMode,
    CreateRequest,
    CreateTTLRequest,
    DeleteRequest,
    OpCode,
    SetACLRequest,
    SetDataRequest,
)

_PATH: Final = BODY + 4
"""Offset of a path's text if the path is the first field of a record."""

_unpack_int: Final = Struct(">i").unpack_from

_PLAIN_MODES: Final = {OPEN_ACL_BYTES + mode.to_bytes(4, "big"): mode for mode in range(CreateMode.CONTAINER)}
"""Modes of creates with the open ACL, by the last two fields of the request."""

_NO_SESSION: Final = (0, 0)
"""Session and epoch in the operations of a multi. Only the multi itself names its session."""

_ANCESTOR_BYTES: Final = 200
_BYTES_PER_OPERATION: Final = 1000
"""An ensurePath counts as one more operation for so many bytes of the ancestors that it may create. Each ancestor
counts as `_ANCESTOR_BYTES` plus the length of the path. So a short path is one operation.

Each name of a checkChildren counts in the same way, because its whole path is validated and compared with policies."""

Proposal = tuple[bytes, int]
"""A command, and its number of operations. An operation with an ACL counts once for each entry that it stores."""


class MultiRules(NamedTuple):
    """The checks of a multi that precede the log."""

    check_path: Callable[[Caller, str], None]
    """Raises `RequestRefused` if a znode cannot be part of a multi."""

    proven_lease: Callable[[bytes | None, int], int]
    """Returns the id of a lease if the secret is correct, and otherwise an id that no lease has."""

    max_operations: int


class WriteHandler(NamedTuple):
    """The functions that serve one type of write."""

    command: Callable[[Caller, bytes], Proposal]
    """Returns the command for the frame of a request. It may raise one of the `REFUSALS`."""

    encode: EncodeOutcome

    command_in_steps: Callable[[Caller, bytes], Generator[None, None, Proposal]] | None = None
    """Does the same as `command`, with pauses. Only requests that can take long to decode need it."""

    encoder_for: Callable[[Caller, bytes], EncodeOutcome] | None = None
    """Returns the function that replaces `encode` for one request, if the reply depends on the request."""


def _path_and_data(frame: bytes) -> tuple[bytes, bytes, int]:
    """Return the first two fields of nearly all creates and of setData, and the offset of the next field.

    These fields are copied into the command unchanged. Decoding the record would make a pipelined write 8 % slower. The
    path is empty if the record must be decoded, because a field is null or truncated, or the path is not ASCII.
    """
    try:
        path_end = _PATH + _unpack_int(frame, BODY)[0]
        data_end = path_end + 4 + _unpack_int(frame, path_end)[0]
    except struct_error:
        return b"", b"", 0
    path = frame[_PATH:path_end]
    if _PATH < path_end <= data_end - 4 and path.isascii():
        return path, frame[path_end + 4 : data_end], data_end
    return b"", b"", 0


def count_operations(caller: Caller, acl: Sequence[ACL]) -> int:
    """Return the number of operations that a write with this ACL counts as.

    Each member replaces an entry of the scheme `auth` by one entry for each identity of the session.
    """
    identities = max(1, len(caller.logins) + bool(caller.subject))
    return max(1, sum([identities if entry.scheme == "auth" else 1 for entry in acl]))


def _create(caller: Caller, frame: bytes) -> Proposal:
    """Create a znode. As in ZooKeeper, the container flag creates a plain znode with this opcode, and TTL flags are
    invalid."""
    path, data, rest = _path_and_data(frame)
    if path and (plain_mode := _PLAIN_MODES.get(frame[rest:])) is not None:
        return on_ascii_path(CommandKind.CREATE, caller.session, caller.epoch, path, data, plain_mode), 1
    request = CreateRequest.decode(frame, BODY)
    mode = request.flags
    if mode >= CreateMode.CONTAINER:
        mode = 0 if mode == CreateMode.CONTAINER else commands.NO_SUCH_MODE
    return _in_mode(caller, request, mode)


def _create_container(caller: Caller, frame: bytes) -> Proposal:
    request = CreateRequest.decode(frame, BODY)
    mode = request.flags if request.flags == CreateMode.CONTAINER else commands.NO_SUCH_MODE
    return _in_mode(caller, request, mode)


def _in_mode(caller: Caller, request: CreateRequest, mode: int) -> Proposal:
    command = commands.create(caller.session, caller.epoch, request.path, request.data, request.acl, mode)
    return command, count_operations(caller, request.acl)


def _create_ttl(caller: Caller, frame: bytes) -> Proposal:
    request = CreateTTLRequest.decode(frame, BODY)
    return _with_ttl(caller.session, caller.epoch, request), count_operations(caller, request.acl)


def _with_ttl(session: int, epoch: int, request: CreateTTLRequest) -> bytes:
    mode = request.flags if request.flags in commands.TTL_MODES else commands.NO_SUCH_MODE
    return commands.create(session, epoch, request.path, request.data, request.acl, mode, ttl_ms=request.ttl_ms)


def _delete(caller: Caller, frame: bytes) -> Proposal:
    path = frame[_PATH:-4]
    if path and len(path) == _unpack_int(frame, BODY)[0] and path.isascii():  # the same shortcut as `_path_and_data`
        return on_ascii_path(CommandKind.DELETE, caller.session, caller.epoch, path, b"", _unpack_int(frame, -4)[0]), 1
    request = DeleteRequest.decode(frame, BODY)
    return commands.delete(caller.session, caller.epoch, request.path, request.version), 1


def _set_data(caller: Caller, frame: bytes) -> Proposal:
    path, data, rest = _path_and_data(frame)
    if path and len(frame) >= rest + 4:
        (version,) = _unpack_int(frame, rest)
        return on_ascii_path(CommandKind.SET_DATA, caller.session, caller.epoch, path, data, version), 1
    request = SetDataRequest.decode(frame, BODY)
    return commands.set_data(caller.session, caller.epoch, request.path, request.data, request.version), 1


def _set_acl(caller: Caller, frame: bytes) -> Proposal:
    request = SetACLRequest.decode(frame, BODY)
    command = commands.set_acl(caller.session, caller.epoch, request.path, request.acl, request.version)
    return command, count_operations(caller, request.acl)


def _multi(rules: MultiRules, caller: Caller, frame: bytes) -> Proposal:
    """Return the command of a multi."""
    steps = _multi_in_steps(rules, caller, frame)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            proposal: Proposal = end.value
            return proposal


def _multi_in_steps(rules: MultiRules, caller: Caller, frame: bytes) -> Generator[None, None, Proposal]:
    """Return the command of a multi. Pauses after every `STEP` operations: 10,000 take 50 ms."""
    operations = []
    count, pause_at = 0, STEP
    for opcode, request in iterate_multi_request(frame, BODY):
        if isinstance(request, CheckLeaseRequest):
            operation = commands.check_lease(*_NO_SESSION, rules.proven_lease(request.secret, request.lease_id))
            weight = 1
        else:
            path, operation, weight = _operation_of(caller, request)
            rules.check_path(caller, path)
        operations.append((opcode, operation))
        count += weight
        if count > rules.max_operations:
            what = "a multi that must be split, because it has too many operations or entries of ACLs"
            raise LimitExceeded(what, f"limits.max_multi_operations = {rules.max_operations}")
        if count >= pause_at:
            pause_at = count + STEP
            yield
    return commands.multi(caller.session, caller.epoch, operations), max(1, count)


def _operation_of(caller: Caller, request: Record) -> tuple[str, bytes, int]:
    """Return the path of one operation of a multi, its command, and the number of operations that it counts as."""
    count = 1
    match request:
        case CreateTTLRequest():
            command, count = _with_ttl(*_NO_SESSION, request), count_operations(caller, request.acl)
        case CreateRequest():
            command = commands.create(*_NO_SESSION, request.path, request.data, request.acl, request.flags)
            count = count_operations(caller, request.acl)
        case DeleteRequest():
            command = commands.delete(*_NO_SESSION, request.path, request.version)
        case SetDataRequest():
            command = commands.set_data(*_NO_SESSION, request.path, request.data, request.version)
        case CheckVersionRequest():
            command = commands.check(*_NO_SESSION, request.path, request.version)
        case CheckChildrenRequest():
            command = commands.check_children(*_NO_SESSION, request.path, _check_of(request))
            count = max(1, len(request.names)) * _weight_of(request.path)
        case SettleRequest():
            command = commands.settle(*_NO_SESSION, request.path, _settlement_of(request))
        case EnsurePathRequest():
            ttl_ms = request.ttl_ms if request.flags in commands.TTL_MODES else 0
            command = _like_create(CommandKind.ENSURE_PATH, request, request.flags, ttl_ms)
            count = count_operations(caller, request.acl) * _weight_of(request.path)
        case CreateDelayedRequest():
            mode = CreateMode.PERSISTENT_SEQUENTIAL_WITH_TTL
            command = _like_create(CommandKind.CREATE_DELAYED, request, mode, request.delay_ms)
            count = count_operations(caller, request.acl)
        case AddRequest():
            addition = bodies.Add(request.amount, request.default, request.is_float)
            command = commands.add(*_NO_SESSION, request.path, addition)
        case RaiseSequenceRequest():
            command = commands.raise_sequence(*_NO_SESSION, request.path, request.creates)
        case _:
            raise MarshallingError(detail=f"{type(request).__name__} is not allowed in a multi")
    return request.path, command, count


def _weight_of(path: str) -> int:
    """Return the number of operations that work on each ancestor of `path` counts as."""
    return 1 + path.count("/") * (_ANCESTOR_BYTES + len(path)) // _BYTES_PER_OPERATION


def _like_create(kind: int, request: EnsurePathRequest | CreateDelayedRequest, mode: int, ttl_ms: int) -> bytes:
    return commands.create(*_NO_SESSION, request.path, request.data, request.acl, mode, ttl_ms=ttl_ms, kind=kind)


def _check_of(request: CheckChildrenRequest) -> bodies.CheckChildren:
    if not len(set(request.names)) == len(request.names) == len(request.mzxids):
        raise MarshallingError(request.path, "checkChildren needs different names, and one mzxid for each name")
    return bodies.CheckChildren(request.pzxid, dict(zip(request.names, request.mzxids, strict=True)))


def _settlement_of(request: SettleRequest) -> bodies.Settle:
    try:
        return bodies.Settle(Settlement(request.how), request.delay_ms, request.error[:MAX_TEXT_LENGTH])
    except ValueError as error:
        raise MarshallingError(request.path, str(error)) from None


def _name_session(caller: Caller, frame: bytes) -> Proposal:
    request = NameSessionRequest.decode(frame, BODY)
    return commands.name_session(caller.session, caller.epoch, request.name), 1


def _recall(caller: Caller, frame: bytes) -> Proposal:
    return commands.recall(caller.session, caller.epoch, RecallRequest.decode(frame, BODY).acknowledged), 1


def _erase_history(caller: Caller, frame: bytes) -> Proposal:
    return commands.erase_history(caller.session, caller.epoch), 1


def write_handlers(rules: MultiRules) -> Mapping[int, WriteHandler]:
    """Return the handlers of this module by opcode."""
    return {
        OpCode.CREATE: WriteHandler(_create, reply_encoding.created),
        OpCode.CREATE2: WriteHandler(_create, reply_encoding.created2),
        OpCode.CREATE_CONTAINER: WriteHandler(_create_container, reply_encoding.created2),
        OpCode.CREATE_TTL: WriteHandler(_create_ttl, reply_encoding.created2),
        OpCode.DELETE: WriteHandler(_delete, reply_encoding.done),
        OpCode.SET_DATA: WriteHandler(_set_data, reply_encoding.stat),
        OpCode.SET_ACL: WriteHandler(_set_acl, reply_encoding.stat),
        OpCode.MULTI: WriteHandler(partial(_multi, rules), reply_encoding.multi, partial(_multi_in_steps, rules)),
        OpCode.ERASE_HISTORY: WriteHandler(_erase_history, reply_encoding.done),
        OpCode.RECALL: WriteHandler(_recall, reply_encoding.recalled),
        OpCode.NAME_SESSION: WriteHandler(_name_session, reply_encoding.done),
    }
