"""Convert requests that change something into commands for the log.

A frame is decoded once, on the server that has the client. Whether the change is possible is decided when the command
is applied. `WRITES` has one row per opcode: the function that creates the command, and the function that encodes the
reply from its outcome. The first one may raise `MarshallingError` or `RequestRefused`, which the caller answers.
"""

from collections.abc import Callable, Generator, Mapping
from struct import Struct
from struct import error as struct_error
from typing import Final

from coord.frontend import reply_encoding
from coord.frontend.connection import BODY, Connection, Encode
from coord.tree import commands
from coord.tree.commands import CommandKind, on_ascii_path
from coord.tree.outcomes import STEP
from coord.tree.tree import Tree
from coord_protocol.errors import MarshallingError
from coord_protocol.extensions import NameSessionRequest
from coord_protocol.multi import iterate_multi_request
from coord_protocol.records import OPEN_ACL_BYTES
from coord_protocol.requests import (
    CheckVersionRequest,
    CreateMode,
    CreateRequest,
    CreateTTLRequest,
    DeleteRequest,
    OpCode,
    SetACLRequest,
    SetDataRequest,
    SyncRequest,
)

_PATH: Final = BODY + 4
"""Offset of a path's text if the path is the first field of a record."""

_unpack_int: Final = Struct(">i").unpack_from

_CONTAINER: Final = int(CreateMode.CONTAINER)
_CREATE, _DELETE, _SET_DATA = int(CommandKind.CREATE), int(CommandKind.DELETE), int(CommandKind.SET_DATA)

_PLAIN_MODES: Final = {OPEN_ACL_BYTES + mode.to_bytes(4, "big"): mode for mode in range(CreateMode.CONTAINER)}
"""Modes of creates with the open ACL, by the last two fields of the request."""

Write = tuple[Callable[[Connection, bytes], bytes], Encode]
"""The function that creates the command from a frame, and the one that encodes the reply from its outcome."""


class RequestRefused(Exception):
    """The request cannot succeed in any state. It is answered in order, without the log."""

    def __init__(self, code: int, text: str = "", *, leader_hint: str = "") -> None:
        """`leader_hint`: see `ExtensionFailure`."""
        super().__init__(text)
        self.code = code
        self.text = text
        self.leader_hint = leader_hint


def _path_and_data(frame: bytes) -> tuple[bytes, bytes, int]:
    """Return the first two fields of nearly all creates and of setData, and the offset of the next field.

    They are copied into the command unchanged, which takes a third of the time of decoding the record. The path is
    empty if the record must be decoded: if a field is null or truncated, or the path has characters outside ASCII.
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


def _create(connection: Connection, frame: bytes) -> bytes:
    """Create a znode. As in ZooKeeper, the container flag creates a plain znode with this opcode, and TTL flags are
    invalid."""
    path, data, rest = _path_and_data(frame)
    if path and (plain_mode := _PLAIN_MODES.get(frame[rest:])) is not None:
        return on_ascii_path(_CREATE, connection.session, connection.epoch, path, data, plain_mode)
    request = CreateRequest.decode(frame, BODY)
    mode = request.flags
    if mode >= _CONTAINER:
        mode = 0 if mode == _CONTAINER else commands.NO_SUCH_MODE
    return commands.create(connection.session, connection.epoch, request.path, request.data, request.acl, mode)


def _create_container(connection: Connection, frame: bytes) -> bytes:
    request = CreateRequest.decode(frame, BODY)
    mode = request.flags if request.flags == CreateMode.CONTAINER else commands.NO_SUCH_MODE
    return commands.create(connection.session, connection.epoch, request.path, request.data, request.acl, mode)


def _create_ttl(connection: Connection, frame: bytes) -> bytes:
    return _with_ttl(connection.session, connection.epoch, CreateTTLRequest.decode(frame, BODY))


def _with_ttl(session: int, epoch: int, request: CreateTTLRequest) -> bytes:
    mode = request.flags if request.flags in commands.TTL_MODES else commands.NO_SUCH_MODE
    return commands.create(session, epoch, request.path, request.data, request.acl, mode, ttl_ms=request.ttl_ms)


def _delete(connection: Connection, frame: bytes) -> bytes:
    path = frame[_PATH:-4]
    if path and len(path) == _unpack_int(frame, BODY)[0] and path.isascii():  # as in `_path_and_data`
        return on_ascii_path(_DELETE, connection.session, connection.epoch, path, b"", _unpack_int(frame, -4)[0])
    request = DeleteRequest.decode(frame, BODY)
    return commands.delete(connection.session, connection.epoch, request.path, request.version)


def _set_data(connection: Connection, frame: bytes) -> bytes:
    path, data, rest = _path_and_data(frame)
    if path and len(frame) >= rest + 4:
        return on_ascii_path(_SET_DATA, connection.session, connection.epoch, path, data, _unpack_int(frame, rest)[0])
    request = SetDataRequest.decode(frame, BODY)
    return commands.set_data(connection.session, connection.epoch, request.path, request.data, request.version)


def _set_acl(connection: Connection, frame: bytes) -> bytes:
    request = SetACLRequest.decode(frame, BODY)
    return commands.set_acl(connection.session, connection.epoch, request.path, request.acl, request.version)


def multi(connection: Connection, frame: bytes) -> bytes:
    """Return the command of a multi."""
    steps = multi_in_steps(connection, frame)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            command: bytes = end.value
            return command


def multi_in_steps(connection: Connection, frame: bytes) -> Generator[None, None, bytes]:
    """Return the command of a multi. Pauses after every `STEP` operations: 10,000 take 50 ms."""
    operations = []
    for opcode, request in iterate_multi_request(frame, BODY):
        match request:
            case CreateTTLRequest():
                operation = _with_ttl(0, 0, request)
            case CreateRequest():
                operation = commands.create(0, 0, request.path, request.data, request.acl, request.flags)
            case DeleteRequest():
                operation = commands.delete(0, 0, request.path, request.version)
            case SetDataRequest():
                operation = commands.set_data(0, 0, request.path, request.data, request.version)
            case CheckVersionRequest():
                operation = commands.check(0, 0, request.path, request.version)
            case _:
                raise MarshallingError(detail=f"{type(request).__name__} has no place in a multi")
        operations.append((opcode, operation))
        if len(operations) % STEP == 0:
            yield
    return commands.multi(connection.session, connection.epoch, operations)


def _name_session(connection: Connection, frame: bytes) -> bytes:
    request = NameSessionRequest.decode(frame, BODY)
    return commands.name_session(connection.session, connection.epoch, request.name)


WRITES: Mapping[int, Write] = {
    OpCode.CREATE: (_create, reply_encoding.created),
    OpCode.CREATE2: (_create, reply_encoding.created2),
    OpCode.CREATE_CONTAINER: (_create_container, reply_encoding.created2),
    OpCode.CREATE_TTL: (_create_ttl, reply_encoding.created2),
    OpCode.DELETE: (_delete, reply_encoding.done),
    OpCode.SET_DATA: (_set_data, reply_encoding.stat),
    OpCode.SET_ACL: (_set_acl, reply_encoding.stat),
    OpCode.MULTI: (multi, reply_encoding.multi),
    OpCode.NAME_SESSION: (_name_session, reply_encoding.done),
}

_ON_ONE_ZNODE = frozenset({*WRITES, OpCode.CREATE_WITH_LEASE} - {OpCode.MULTI, OpCode.NAME_SESSION})
"""Writes whose body begins with the path of a znode."""

_LONGEST_ROUTED_MULTI = 4096


def is_crdt_write(tree: Tree, op: int, frame: bytes) -> bool:
    """Return whether a write is for the backend of CRDT subtrees, and not for the log."""
    policies = tree.policies
    if policies is None:
        return False
    paths = _paths_written(op, frame)
    if op == OpCode.SET_ACL:  # ACLs are not merged: the log changes the ACL of a znode that it knows
        paths = [path for path in paths if path not in tree.znodes]
    return any(map(policies.is_crdt, paths))


def _paths_written(op: int, frame: bytes) -> list[str]:
    """Return the paths of the znodes that a write names; none if it cannot be decoded.

    A long multi has none either: looking up its paths would not fit into a turn. The result only chooses who refuses a
    multi in a CRDT subtree, and the state machine does that, too.
    """
    try:
        if op == OpCode.MULTI and len(frame) <= _LONGEST_ROUTED_MULTI:
            return [request.path for _, request in iterate_multi_request(frame, BODY)]  # type: ignore[attr-defined]
        return [SyncRequest.decode_from(frame, BODY)[0].path] if op in _ON_ONE_ZNODE else []
    except MarshallingError:
        return []
