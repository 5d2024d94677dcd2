"""Validation of the commands that another member forwards to the leader.

A server encodes its clients' requests with the functions of `coord.core.state.log.commands`, which enforce the limits.
A leader cannot know whether the member that forwards a command did so: that machine may be compromised, or may run
another release. All members apply what is in the log, and apply it again after each restart. So the leader decodes
forwarded commands. It admits a rare command if the body has valid values for its type
(`coord.core.state.log.command_bodies`), and any other command if the same functions encode its values to the same
bytes.
"""

import struct
from collections.abc import Generator
from typing import Annotated, Final

import msgspec

from coord.core.limits import Limit
from coord.core.state.log import commands
from coord.core.state.log.command_bodies import InitCluster, MemberStatement, RaiseFeatureLevel
from coord.core.state.log.commands import (
    BLOCK_HEAD,
    BODIES,
    EXTRAS,
    FIRST_WITHOUT_SESSION,
    HEAD,
    KINDS_IN_MULTI,
    KINDS_WITH_PATH_AND_BODY,
    LIKE_CREATE,
    MAX_BLOCK_BYTES,
    MAX_BLOCK_COUNT,
    NUMBERS,
    ONLY_IN_MULTI,
    OPCODE,
    CommandKind,
)
from coord.core.state.outcomes import STEP_BYTES
from coord.core.state.subtrees.crdt.delta import decode_delta
from coord_protocol.errors import CoordError

MAX_COMMAND_BYTES: Final[Annotated[int, Limit(is_scaled=True)]] = 33 * 1024 * 1024
"""Maximum length of a command in bytes. It suffices for the longest request that a server can be configured to
accept."""

_MAX_NUMBER: Final = (1 << 63) - 1

_unpack_head: Final = struct.Struct("<BI16xii").unpack_from
"""Unpacks a command's `HEAD` without the session and the epoch, which may have any value."""

_NUMBERED: Final = int(CommandKind.NUMBERED)
_WITH_DATA: Final = frozenset({CommandKind.CREATE, CommandKind.SET_DATA})
_ON_PATHS: Final = _WITH_DATA | {CommandKind.DELETE}
_IN_MULTI: Final = _ON_PATHS | {CommandKind.CHECK}
_UNNUMBERED: Final = frozenset(
    {
        *(CommandKind.NUMBERED, CommandKind.RECALL, CommandKind.CLOSE_SESSION),
        *(CommandKind.CHANGE_MEMBERS, CommandKind.LEASE_KEEP_ALIVE),
    }
)


_ERRORS: Final = (
    CoordError,
    ValueError,
    LookupError,
    struct.error,
    msgspec.MsgspecError,
    RecursionError,
    AssertionError,
)
"""Errors that the decoders of commands raise for malformed input."""


class InvalidCommand(CoordError):
    """A member forwarded bytes that are not a well-formed block of that member's commands."""


def admit(block: bytes, sender: int, level: int) -> Generator[None, None, tuple[bytes, str]]:
    """Check a block that `sender` forwarded. Return the block to write to the log, and the error that was found, or "".

    A command that no server of this release would create is replaced by `commands.refused`. The client of that command
    then gets an error, and the later commands are applied normally. Raises `InvalidCommand` if `block` is not a block
    of `sender`. The check takes 0.5 µs for a set_data, but 15 µs for a create with an ACL. So it pauses after every
    `STEP_BYTES`.

    `level` is the highest feature level that the leader supports.
    """
    try:
        member, incarnation, first_seq, count, length = BLOCK_HEAD.unpack_from(block)
    except struct.error:
        raise _invalid(block, sender, "it has no header") from None
    is_its_own = member == sender and incarnation <= _MAX_NUMBER and 0 < first_seq <= _MAX_NUMBER - count
    most = MAX_BLOCK_BYTES if count > 1 else MAX_COMMAND_BYTES
    if not is_its_own or length != len(block) - BLOCK_HEAD.size or length > most or count > MAX_BLOCK_COUNT:
        raise _invalid(block, sender, "its header is invalid")
    reason = ""
    try:
        found = yield from _check_commands(block, BLOCK_HEAD.size, len(block), sender, level)
    except _ERRORS as error:
        reason = f"{type(error).__name__}: {error}"[:200]
        encoded = yield from _with_refusals(block, sender, level)
        found = len(encoded)
        block = commands.block(member, incarnation, first_seq, encoded)
    if found != count or not count:
        raise _invalid(block, sender, f"{count} commands were announced, and there are {found}")
    return block, reason


def _invalid(block: bytes, sender: int, reason: str) -> InvalidCommand:
    return InvalidCommand(
        f"refused {len(block)} bytes of commands from member {sender}: {reason}; if it runs another release, upgrade"
        " it, otherwise check that machine"
    )


def _with_refusals(block: bytes, sender: int, level: int) -> Generator[None, None, list[bytes]]:
    """Return the block's commands. Each command that is not admitted is replaced by `commands.refused`."""
    encoded = []
    offset = BLOCK_HEAD.size
    while offset < len(block):
        try:
            _, size, session, epoch, _, _ = HEAD.unpack_from(block, offset)
        except struct.error:
            size = 0
        end = offset + size
        if size < HEAD.size or end > len(block):
            raise _invalid(block, sender, f"a command at byte {offset} is cut off")
        try:
            yield from _check_commands(block, offset, end, sender, level)
            encoded.append(block[offset:end])
        except _ERRORS:
            encoded.append(commands.refused(session, epoch))
        offset = end
    return encoded


def _check_commands(
    block: bytes, offset: int, end: int, sender: int, level: int, *, is_multi: bool = False
) -> Generator[None, None, int]:
    """Return the number of commands in block[offset:end]. Raises one of `_ERRORS` if a command is not admitted."""
    count = 0
    on_paths = _IN_MULTI if is_multi else _ON_PATHS
    pause_at = offset + STEP_BYTES
    while offset < end:
        if offset > pause_at:
            pause_at = offset + STEP_BYTES
            yield
        if is_multi:
            offset += OPCODE.size
        elif block[offset] == _NUMBERED:
            offset = _skip_number(block, offset)
        kind, size, number, path_length = _unpack_head(block, offset)
        body = offset + HEAD.size
        offset += size
        if kind in on_paths and (number < EXTRAS or kind != CommandKind.CREATE):
            # Nearly all commands are plain creates, deletes or set_data. They are not encoded again, because they
            # contain only a path and arbitrary data.
            if path_length < 0:  # the data is null, and the field holds -1 - the path's length
                path_length = -1 - path_length
                if body + path_length != offset or kind not in _WITH_DATA:
                    raise ValueError(f"a path of {path_length} bytes")
            if body + path_length > offset:
                raise ValueError(f"a path of {path_length} bytes")
            block[body : body + path_length].decode()
        elif size < HEAD.size or offset > end:
            raise ValueError(f"a command of {size} bytes")
        elif kind == CommandKind.MULTI and not is_multi:
            if path_length:
                raise ValueError("a multi with a path of its own")
            yield from _check_commands(block, body, offset, sender, level, is_multi=True)
        elif is_multi and kind not in KINDS_IN_MULTI:
            raise ValueError(f"kind {kind} in a multi")
        elif kind in ONLY_IN_MULTI and not is_multi:
            raise ValueError(f"kind {kind} outside a multi")
        elif kind in BODIES:
            if not 0 <= path_length <= (offset - body if kind in KINDS_WITH_PATH_AND_BODY else 0):
                raise ValueError(f"kind {kind} with a path of {path_length} bytes")
            commands.decode_path(block, body, path_length)
            _check_body(kind, block[body + path_length : offset], sender, level)
        else:
            again = _encode_again(kind, block, body, offset, number, path_length, sender)
            if path_length != _unpack_head(again)[-1] or block[body:offset] != again[HEAD.size :]:
                raise ValueError(f"kind {kind} has invalid values")
        count += 1
    if offset != end:
        raise ValueError(f"{offset - end} bytes are missing")
    return count


def _skip_number(block: bytes, offset: int) -> int:
    """Check the frame of a numbered command, and return the offset of the command in it."""
    inner = offset + HEAD.size + NUMBERS.size
    _, size, _, path_length = _unpack_head(block, offset)
    kind, inner_size, _, _ = _unpack_head(block, inner)
    if path_length or offset + size != inner + inner_size or kind >= FIRST_WITHOUT_SESSION or kind in _UNNUMBERED:
        raise ValueError(f"a numbered command of kind {kind} and {inner_size} bytes")
    return inner


def _check_body(kind: int, encoded: bytes, sender: int, level: int) -> None:
    """Check the body of a rare command. Raises one of `_ERRORS` if the command is not admitted."""
    body = BODIES[kind].decode(encoded)
    if body.encode() != encoded:  # msgspec accepts a repeated field, with which any body could be megabytes long
        raise ValueError(f"kind {kind} in an encoding that no server uses")
    match body:
        case InitCluster():
            raise ValueError("an identity for the cluster, which only the leader chooses")
        case MemberStatement() if body.member != sender:
            raise ValueError(f"{type(body).__name__} in the name of member {body.member}")
        case RaiseFeatureLevel() if body.level > level:
            raise ValueError(f"feature level {body.level}, but this release supports only levels up to {level}")


def _encode_again(kind: int, data: bytes, body: int, end: int, number: int, path_length: int, sender: int) -> bytes:
    """Decode a command, and return the bytes that a server would encode from its values.

    The caller compares the body and the path length, so the other fields of the result's head are arbitrary.
    """
    match kind:
        case _ if kind in LIKE_CREATE:
            path, content, acl, mode, lease, ttl_ms = commands.decode_create(data, body, end, number, path_length)
            return commands.create(0, 0, path, content, acl, mode, lease, ttl_ms=ttl_ms)
        case CommandKind.SET_ACL:
            path, acl = commands.decode_set_acl(data, body, end, path_length)
            return commands.set_acl(0, 0, path, acl, 0)
        case CommandKind.RAISE_SEQUENCE:
            path, creates = commands.decode_raise_sequence(data, body, end, path_length)
            return commands.raise_sequence(0, 0, path, creates)
        case CommandKind.CLOSE_SESSION:
            return commands.close_session(0, 0)
        case CommandKind.ERASE_HISTORY:
            return commands.erase_history(0, 0)
        case CommandKind.LEASE_KEEP_ALIVE:
            return commands.lease_keep_alive(0, 0, commands.decode_numbers(data, body, end))
        case CommandKind.KEEP_ALIVE:
            return commands.keep_alive(list(commands.decode_pairs(data, body, end)))
        case CommandKind.MERGE:
            delta = decode_delta(data[body:end])
            if delta.id.member != sender:
                raise ValueError(f"a delta of member {delta.id.member}")
            return commands.plain(CommandKind.MERGE, delta.encode())
        case _:
            raise ValueError(f"kind {kind}")
