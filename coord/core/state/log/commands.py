"""Encoding of the log: commands, blocks and entry batches as bytes. Little-endian, without padding.

A *command* is a client's request as it was sent; it is validated only when it is applied. The log does not use the
records of the client protocol, so the two formats can change independently. Each format has its own version.

    batch    version u8 · clock_ms i64 · time_ms i64 · is_jump u8 · blocks; without blocks it only advances the clocks
    block    member u32 · incarnation u64 · first_seq u64 · count u32 · length u32 of what follows · commands
    command  kind u8 · length u32 of the whole command · session i64 · epoch i64
             · number i32 · path_length i32 · body

`number` is the expected version for set_data, set_acl, delete and check, and the mode for create. It is 0 for other
commands. The body of these five commands begins with the path. If their data is null, which differs from empty data,
path_length is -1 minus the length of the path. These commands are the most frequent ones, so the head has all their
numbers.

The frequent commands have packed bodies:

    CREATE            path · data; with EXTRAS in `number`: path · lease i64 · acl_length u32 · acl · data;
                      for modes with a TTL, the lease field holds the TTL in milliseconds
    DELETE, CHECK     path
    SET_DATA          path · data
    SET_ACL           path · acl
    RAISE_SEQUENCE    path · creates i64
    ENSURE_PATH       as CREATE
    CREATE_DELAYED    as CREATE with a TTL, which is the delay
    MULTI             commands of the `KINDS_IN_MULTI`; their session fields are ignored
    NUMBERED          number i64 · acknowledged i64 · a command of the same session, whose outcome is remembered
    CLOSE_SESSION     –
    ERASE_HISTORY     –
    LEASE_KEEP_ALIVE  ids i64 …
    KEEP_ALIVE        (session i64 · epoch i64) …

An acl is (perms i32 · scheme text · id text) …. An acl of zero bytes means world:anyone:31, the ACL of nearly every
znode. An empty list is therefore encoded as one byte, NO_ENTRIES. A text is a u32 length followed by that many bytes of
UTF-8.

The other commands have bodies in msgpack. The body of MERGE is a `Delta` (`coord.core.state.subtrees.crdt`), and
`BODIES` has the remaining types. In ADD, CLAIM, SETTLE and CHECK_CHILDREN, a path precedes the body. In a command
without a session, session and epoch are 0.

`coord.core.state.log.feature_levels` defines the feature level that each kind of command needs.
"""

import struct
from collections.abc import Iterator, Sequence
from enum import IntEnum
from functools import lru_cache
from typing import Annotated, Final

import msgspec

from coord.core.limits import Limit
from coord.core.state.cluster.members import MembersChange
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log.origins import Origin
from coord.core.state.subtrees.chain import LeaseRequest
from coord.core.state.znodes.acl import NO_IDENTITY, OPEN, Acl, Identity, is_admissible, without_passwords
from coord_protocol.errors import CoordError, MarshallingError
from coord_protocol.records import ACL

VERSION: Final = 3


class CommandKind(IntEnum):
    """Kind of a command. The numbers are stored on disk and must never be reused."""

    CREATE = 0
    DELETE = 1
    SET_DATA = 2
    SET_ACL = 3
    CHECK = 4
    MULTI = 5
    CLOSE_SESSION = 6
    ADD_AUTH = 7
    NAME_SESSION = 8
    LEASE_GRANT = 9
    LEASE_KEEP_ALIVE = 10
    LEASE_REVOKE = 11
    END_LEASE = 12
    CHANGE_MEMBERS = 13
    RAISE_SEQUENCE = 14
    ERASE_HISTORY = 15
    NUMBERED = 16
    RECALL = 17
    ENSURE_PATH = 18
    ADD = 19
    CLAIM = 20
    SETTLE = 21
    CREATE_DELAYED = 22
    CHECK_CHILDREN = 23
    CHECK_LEASE = 24

    CREATE_SESSION = 32
    ATTACH_SESSION = 33
    KEEP_ALIVE = 34
    INIT_CLUSTER = 35
    ANNOUNCE = 36
    GIVE_UP_CHANGE = 37
    RAISE_FEATURE_LEVEL = 38
    PRUNE = 39
    MERGE = 40
    RENEW_READ_LEASE = 41
    LIMIT_STATE = 42
    HAND_OVER = 43


BODIES: Final[dict[int, type[bodies.Body]]] = {
    CommandKind.ADD_AUTH: bodies.AddAuth,
    CommandKind.NAME_SESSION: bodies.NameSession,
    CommandKind.LEASE_GRANT: bodies.LeaseGrant,
    CommandKind.LEASE_REVOKE: bodies.EndLease,
    CommandKind.END_LEASE: bodies.EndLease,
    CommandKind.CHANGE_MEMBERS: MembersChange,
    CommandKind.RECALL: bodies.Recall,
    CommandKind.ADD: bodies.Add,
    CommandKind.CLAIM: bodies.Claim,
    CommandKind.SETTLE: bodies.Settle,
    CommandKind.CHECK_CHILDREN: bodies.CheckChildren,
    CommandKind.CHECK_LEASE: bodies.CheckLease,
    CommandKind.CREATE_SESSION: bodies.CreateSession,
    CommandKind.ATTACH_SESSION: bodies.AttachSession,
    CommandKind.INIT_CLUSTER: bodies.InitCluster,
    CommandKind.ANNOUNCE: bodies.Announce,
    CommandKind.GIVE_UP_CHANGE: bodies.GiveUpChange,
    CommandKind.RAISE_FEATURE_LEVEL: bodies.RaiseFeatureLevel,
    CommandKind.PRUNE: bodies.Prune,
    CommandKind.RENEW_READ_LEASE: LeaseRequest,
    CommandKind.LIMIT_STATE: bodies.LimitState,
    CommandKind.HAND_OVER: bodies.WritesHandedOver,
}
"""Type of the body of each rare command."""

KINDS_WITH_PATH_AND_BODY: Final = frozenset(
    {CommandKind.ADD, CommandKind.CLAIM, CommandKind.SETTLE, CommandKind.CHECK_CHILDREN}
)

LIKE_CREATE: Final = frozenset({CommandKind.CREATE, CommandKind.ENSURE_PATH, CommandKind.CREATE_DELAYED})

ONLY_IN_MULTI: Final = frozenset(
    {
        *(CommandKind.CHECK, CommandKind.CHECK_CHILDREN, CommandKind.RAISE_SEQUENCE, CommandKind.ENSURE_PATH),
        *(CommandKind.ADD, CommandKind.SETTLE, CommandKind.CREATE_DELAYED, CommandKind.CHECK_LEASE),
    }
)
KINDS_IN_MULTI: Final = ONLY_IN_MULTI | {CommandKind.CREATE, CommandKind.DELETE, CommandKind.SET_DATA}

_GROWING: Final = LIKE_CREATE | {
    *(CommandKind.SET_DATA, CommandKind.SET_ACL, CommandKind.ADD),
    *(CommandKind.LEASE_GRANT, CommandKind.NAME_SESSION),
}
"""Kinds of commands that can enlarge the state, and so need disk space beyond their own log entry."""

FIRST_WITHOUT_SESSION: Final = 32
"""Lowest `CommandKind` that needs no session. A command of a lower kind is applied only if its session is alive and has
the epoch that the command carries."""

BATCH_HEAD: Final = struct.Struct("<Bqq?")
BLOCK_HEAD: Final = struct.Struct("<IQQII")
HEAD: Final = struct.Struct("<BIqqii")
LENGTH_OF_COMMAND: Final = struct.Struct("<I")  # at offset 1 of a command

OPCODE: Final = struct.Struct("<i")
"""The opcode of the client's request, which precedes each operation of a multi."""

NUMBERS: Final = struct.Struct("<qq")
"""The start of the body of a numbered command: see `WriteNumber`."""

_EXTRAS: Final = struct.Struct("<qI")
_NUMBER: Final = struct.Struct("<q")
_TWO_NUMBERS: Final = struct.Struct("<qq")
_PERMS: Final = struct.Struct("<i")
_LENGTH: Final = struct.Struct("<I")

PERSISTENT: Final = 0
CONTAINER: Final = 4
EPHEMERAL: Final = 1  # bits of a create's mode, as in ZooKeeper's flags
SEQUENTIAL: Final = 2
TTL_MODES: Final = (5, 6)
"""Modes of a create with a TTL: without and with a sequence number."""
AUTOMATIC: Final = 100  # see `CreateMode`
NO_SUCH_MODE: Final = 255
"""Mode of a create that is always refused with BAD_ARGUMENTS."""
NO_SPACE: Final = 254
"""Mode of a create that is refused because the disks are full."""
EXTRAS: Final = 256
"""Flag in the number of a create that has a lease, a TTL, or an ACL other than world:anyone:31."""

NO_ENTRIES: Final = b"\0"
"""Encoding of an ACL without entries. Zero bytes would mean the open ACL."""

MAX_DESCRIBED_BYTES: Final = 200
"""Maximum length of a path in an error message."""

MAX_BLOCK_BYTES: Final[Annotated[int, Limit(is_scaled=True, smallest=1)]] = 512 * 1024
MAX_BLOCK_COUNT: Final[Annotated[int, Limit(smallest=1)]] = 8192
"""Maximum total length and number of the commands in a block. A block with a single command may be longer."""

MAX_IDS: Final[Annotated[int, Limit(smallest=1)]] = 10_000
"""Maximum number of leases in one keep-alive."""

MAX_REMEMBERED_ACL_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 1024
"""Maximum length of an encoded ACL whose decoded form is cached."""


class UnreadableLog(CoordError):
    """The log contains entries that this version cannot read. The server must stop; start the version that wrote
    them."""


class CannotApply(CoordError):
    """Applying a command failed, and will fail on each member and after each restart."""

    def __init__(self, index: int, command: bytes, error: Exception) -> None:
        super().__init__(
            f"cannot apply entry {index} of the log, {describe(command)}: {type(error).__name__}: {error}; if all"
            f" members stop here, run `coord admin skip {index} DIRECTORY` for the data directory of each,"
            " start them again, and report this message"
        )


def describe(command: bytes) -> str:
    """Return a one-line description of a command for error messages: kind, path, session and length."""
    try:
        command = command[without_number(command, 0) :]
        kind, length, session, _, _, path_length = HEAD.unpack_from(command)
    except (struct.error, IndexError):
        return f"{len(command)} bytes that are not a command"
    name = CommandKind(kind).name if kind in CommandKind._value2member_map_ else f"kind {kind}"
    path_end = HEAD.size + min(max(path_length, -1 - path_length), MAX_DESCRIBED_BYTES)
    path = f" of {command[HEAD.size : path_end].decode(errors='replace')!r}" if path_length else ""
    return f"{name}{path} by session {session:#x}, {length} bytes"


# Entry batches and blocks


def batch_data(clock_ms: int, time_ms: int, blocks: Sequence[bytes], *, is_jump: bool = False) -> bytes:
    """Return the data of an entry batch. The batch takes one log index for each command in its blocks, or one if there
    are no blocks. `is_jump`: whether `time_ms` does not continue the times of the earlier batches."""
    return BATCH_HEAD.pack(VERSION, clock_ms, time_ms, is_jump) + b"".join(blocks)


def block(member: int, incarnation: int, first_seq: int, commands: Sequence[bytes]) -> bytes:
    """Return a block with the commands first_seq, first_seq + 1, … of one member."""
    assert commands, "a block has at least one command"
    assert first_seq > 0, "commands are counted from 1"
    data = b"".join(commands)
    return BLOCK_HEAD.pack(member, incarnation, first_seq, len(commands), len(data)) + data


def block_head(data: bytes) -> tuple[int, int, int, int]:
    """Return member, incarnation, first_seq and command count of a block."""
    member, incarnation, first_seq, count, _ = BLOCK_HEAD.unpack_from(data)
    return member, incarnation, first_seq, count


def blocks_of(batch: bytes, origin: Origin) -> Iterator[tuple[range, int]]:
    """Yield the sequence numbers and the offset of the commands of each block of `origin` in an entry batch's data."""
    if not batch or batch[0] != VERSION:
        return
    end = BATCH_HEAD.size
    while end < len(batch):
        member, incarnation, first_seq, count, length = BLOCK_HEAD.unpack_from(batch, end)
        offset = end + BLOCK_HEAD.size
        end = offset + length
        if origin == (member, incarnation):
            yield range(first_seq, first_seq + count), offset


def keep_alives_in(batch: bytes, origin: Origin) -> Iterator[tuple[int, int]]:
    """Yield the sequence number and the lease clock of each keep-alive of `origin` in the data of an entry batch."""
    for numbers, start in blocks_of(batch, origin):
        _, clock_ms, _, _ = BATCH_HEAD.unpack_from(batch)
        offset = start
        for seq in numbers:
            if batch[offset] == CommandKind.KEEP_ALIVE:
                yield seq, clock_ms
            offset += LENGTH_OF_COMMAND.unpack_from(batch, offset + 1)[0]


def command_at(batch: bytes, position: int) -> bytes:
    """Return the command at `position` (from 0) in the data of an entry batch."""
    _, start, end = _find(batch, position)
    return batch[start:end]


def without_command(batch: bytes, position: int) -> bytes:
    """Return the data of an entry batch with the command at `position` replaced by one without effect. Indexes do not
    change."""
    offset, start, end = _find(batch, position)
    member, incarnation, first_seq, count, length = BLOCK_HEAD.unpack_from(batch, offset)
    begin = offset + BLOCK_HEAD.size
    rest = batch[begin:start] + keep_alive([]) + batch[end : begin + length]
    head = BLOCK_HEAD.pack(member, incarnation, first_seq, count, len(rest))
    return batch[:offset] + head + rest + batch[begin + length :]


def _find(batch: bytes, position: int) -> tuple[int, int, int]:
    """Return the offsets of a command's block, of the command, and of the command's end."""
    offset = BATCH_HEAD.size
    while True:
        _, _, _, count, length = BLOCK_HEAD.unpack_from(batch, offset)
        if position < count:
            break
        position -= count
        offset += BLOCK_HEAD.size + length
    start = offset + BLOCK_HEAD.size
    for _ in range(position):
        start += LENGTH_OF_COMMAND.unpack_from(batch, start + 1)[0]
    return offset, start, start + LENGTH_OF_COMMAND.unpack_from(batch, start + 1)[0]


# Commands of a session


def create(
    session: int,
    epoch: int,
    path: str,
    data: bytes | None,
    acl: Sequence[tuple[int, str, str]],
    mode: int,
    lease: int = 0,
    *,
    ttl_ms: int = 0,
    kind: int = CommandKind.CREATE,
) -> bytes:
    """Return a create command, or a command of another `kind` with the same fields.

    `mode` holds ZooKeeper's flags. An unknown mode is encoded as `NO_SUCH_MODE`, and is refused when it is applied.
    `lease` is the id of the lease that will own the znode, or 0. `ttl_ms` is the TTL for the `TTL_MODES`.
    """
    assert not (lease and ttl_ms), "a create has a lease or a TTL, because both are stored in the same field"
    lease_or_ttl = lease or ttl_ms
    number = mode if 0 <= mode <= TTL_MODES[-1] or mode == AUTOMATIC else NO_SUCH_MODE
    raw_acl = _encode_acl(acl)
    if not lease_or_ttl and not raw_acl:
        return _on_path(kind, session, epoch, number, path, data)
    extras = _EXTRAS.pack(lease_or_ttl, len(raw_acl)) + raw_acl
    return _on_path(kind, session, epoch, number | EXTRAS, path, data, extras)


def refused(session: int, epoch: int, reason: int = NO_SUCH_MODE) -> bytes:
    """Return a command without effect. Its outcome is BAD_ARGUMENTS, or QUOTA_EXCEEDED if the reason is `NO_SPACE`."""
    return _on_path(CommandKind.CREATE, session, epoch, reason, "/", b"")


def kinds_and_paths(data: bytes) -> Iterator[tuple[int, str]]:
    """Yield the kind and the path of each command in an entry batch. A multi has the path of its first operation, and a
    command that names no znode has the path ""."""
    offset = BATCH_HEAD.size
    while offset < len(data):
        count = BLOCK_HEAD.unpack_from(data, offset)[3]
        offset += BLOCK_HEAD.size
        for _ in range(count):
            offset = without_number(data, offset)
            kind, length, *_ = HEAD.unpack_from(data, offset)
            start = offset + HEAD.size + OPCODE.size if kind == CommandKind.MULTI and length > HEAD.size else offset
            path_length = HEAD.unpack_from(data, start)[-1]
            yield kind, decode_path(data, start + HEAD.size, max(path_length, -1 - path_length))
            offset += length


def without_growth(before: bytes) -> bytes:
    """Return a copy of the block `before` for full disks: each command that can enlarge the state is replaced by one
    that is refused with QUOTA_EXCEEDED."""
    member, incarnation, first_seq, count = block_head(before)
    encoded = []
    offset = BLOCK_HEAD.size
    for _ in range(count):
        start = without_number(before, offset)
        kind, length, session, epoch, _, _ = HEAD.unpack_from(before, start)
        command = before[start : start + length]
        if kind in _GROWING or (kind == CommandKind.MULTI and _has_growing_operation(command)):
            command = refused(session, epoch, NO_SPACE)
        if start > offset:
            command = numbered(command, *NUMBERS.unpack_from(before, offset + HEAD.size))
        encoded.append(command)
        offset = start + length
    return block(member, incarnation, first_seq, encoded)


def _has_growing_operation(multi: bytes) -> bool:
    offset = HEAD.size
    while offset < len(multi):
        offset += OPCODE.size
        kind, length, *_ = HEAD.unpack_from(multi, offset)
        if kind in _GROWING:
            return True
        offset += length
    return False


def numbered(command: bytes, number: int, acknowledged: int) -> bytes:
    """Return a command that applies `command`, and remembers its outcome (`coord.core.state.sessions.remembered`)."""
    _, length, session, epoch, _, _ = HEAD.unpack_from(command)
    head = HEAD.pack(CommandKind.NUMBERED, HEAD.size + NUMBERS.size + length, session, epoch, 0, 0)
    return b"".join((head, NUMBERS.pack(number, acknowledged), command))


def without_number(data: bytes, offset: int) -> int:
    """Return the offset of the command that the command at `offset` numbers; `offset` itself for other commands."""
    return offset + HEAD.size + NUMBERS.size if data[offset] == CommandKind.NUMBERED else offset


def recall(session: int, epoch: int, acknowledged: int) -> bytes:
    return _with_body(CommandKind.RECALL, bodies.Recall(acknowledged), session, epoch)


def add(session: int, epoch: int, path: str, body: bodies.Add) -> bytes:
    """Return an addition. Allowed only as part of a multi."""
    return _with_body(CommandKind.ADD, body, session, epoch, path)


def claim(session: int, epoch: int, directory: str, body: bodies.Claim) -> bytes:
    return _with_body(CommandKind.CLAIM, body, session, epoch, directory)


def settle(session: int, epoch: int, path: str, body: bodies.Settle) -> bytes:
    """Return the end of the claim whose znode is `path`. Allowed only as part of a multi."""
    return _with_body(CommandKind.SETTLE, body, session, epoch, path)


def delete(session: int, epoch: int, path: str, version: int) -> bytes:
    """Return a delete command. `version` -1 matches any version."""
    return _on_path(CommandKind.DELETE, session, epoch, version, path, b"")


def check(session: int, epoch: int, path: str, version: int) -> bytes:
    """Return a version check. Allowed only as part of a multi."""
    return _on_path(CommandKind.CHECK, session, epoch, version, path, b"")


def check_children(session: int, epoch: int, path: str, body: bodies.CheckChildren) -> bytes:
    """Return a check of a znode's children. Allowed only as part of a multi."""
    return _with_body(CommandKind.CHECK_CHILDREN, body, session, epoch, path)


def check_lease(session: int, epoch: int, lease: int) -> bytes:
    """Return a check that a lease is alive. Allowed only as part of a multi."""
    return _with_body(CommandKind.CHECK_LEASE, bodies.CheckLease(lease), session, epoch)


def raise_sequence(session: int, epoch: int, path: str, creates: int) -> bytes:
    """Return a command that raises a znode's count of created children. Allowed only as part of a multi."""
    return _on_path(CommandKind.RAISE_SEQUENCE, session, epoch, 0, path, _NUMBER.pack(creates))


def set_data(session: int, epoch: int, path: str, data: bytes | None, version: int) -> bytes:
    """Return a set_data command. `version` -1 matches any version; `data` None means null."""
    return _on_path(CommandKind.SET_DATA, session, epoch, version, path, data)


def on_ascii_path(kind: int, session: int, epoch: int, path: bytes, data: bytes, number: int) -> bytes:
    """Return a set_data, delete or create command for a path that is still in the bytes of the request.

    For set_data and delete, `number` is the expected version. For create, `number` is the mode; the znode gets the open
    ACL, and has no lease or TTL.

    Not decoding and encoding the path saves 0.3 µs, 3 % of a pipelined write (measured).
    """
    length = len(path)
    return HEAD.pack(kind, HEAD.size + length + len(data), session, epoch, number, length) + path + data


def set_acl(session: int, epoch: int, path: str, acl: Sequence[tuple[int, str, str]], version: int) -> bytes:
    """Return a set_acl command. `version` is compared with aversion; -1 matches any version."""
    return _on_path(CommandKind.SET_ACL, session, epoch, version, path, _encode_acl(acl))


def multi(session: int, epoch: int, operations: Sequence[tuple[int, bytes]]) -> bytes:
    """Return a multi: either all of `operations` are applied, or none. Each operation is a pair of the opcode
    of the client's request and the command. The opcode determines the form of the result."""
    assert all(operation[0] in KINDS_IN_MULTI for _, operation in operations), "a multi contains only its operations"
    parts = [part for opcode, operation in operations for part in (OPCODE.pack(opcode), operation)]
    return _command(CommandKind.MULTI, session, epoch, *parts)


def close_session(session: int, epoch: int) -> bytes:
    return _command(CommandKind.CLOSE_SESSION, session, epoch)


def erase_history(session: int, epoch: int) -> bytes:
    """Return a command that erases the history of changes. It is refused unless the session is an operator's."""
    return _command(CommandKind.ERASE_HISTORY, session, epoch)


def add_auth(session: int, epoch: int, scheme: str, name: str) -> bytes:
    """Return an add_auth command. `name` is the identity, not the credential: passwords never enter the log."""
    return _with_body(CommandKind.ADD_AUTH, bodies.AddAuth(scheme, name), session, epoch)


def name_session(session: int, epoch: int, name: str) -> bytes:
    return _with_body(CommandKind.NAME_SESSION, bodies.NameSession(name), session, epoch)


def lease_grant(session: int, epoch: int, ttl_ms: int, name: str, meta: bytes | None) -> bytes:
    return _with_body(CommandKind.LEASE_GRANT, bodies.LeaseGrant(ttl_ms, name, meta or b""), session, epoch)


def lease_keep_alive(session: int, epoch: int, ids: Sequence[int]) -> bytes:
    if len(ids) > MAX_IDS:
        raise MarshallingError(detail=f"a keep-alive for {len(ids)} leases: the limit is {MAX_IDS}")
    return _command(CommandKind.LEASE_KEEP_ALIVE, session, epoch, struct.pack(f"<{len(ids)}q", *ids))


def lease_revoke(session: int, epoch: int, lease: int) -> bytes:
    return _with_body(CommandKind.LEASE_REVOKE, bodies.EndLease(lease), session, epoch)


def end_lease(session: int, epoch: int, lease: int) -> bytes:
    """Return a command that ends any lease or session. It is refused unless the session is an operator's."""
    return _with_body(CommandKind.END_LEASE, bodies.EndLease(lease), session, epoch)


def change_members(session: int, epoch: int, change: MembersChange) -> bytes:
    """Return a change of members. The client's server checks the permission."""
    return _with_body(CommandKind.CHANGE_MEMBERS, change, session, epoch)


# Commands without a session


def create_session(timeout_ms: int, address: str, name: str = "", identity: Identity = NO_IDENTITY) -> bytes:
    """Return a command that creates a session. `address` becomes the session's identity under the scheme `ip`.
    `identity` is a second identity, which the socket or the client's certificate proves."""
    return _with_body(CommandKind.CREATE_SESSION, bodies.CreateSession(timeout_ms, address, name, *identity))


def attach_session(session: int, timeout_ms: int, address: str, identity: Identity = NO_IDENTITY) -> bytes:
    """Return a command that moves a session to a new connection. Later commands of the earlier connection are
    refused. The session gets the identities of the new connection, as in `create_session`."""
    return _with_body(CommandKind.ATTACH_SESSION, bodies.AttachSession(session, timeout_ms, address, *identity))


def keep_alive(touches: Sequence[tuple[int, int]]) -> bytes:
    """Return a keep-alive for the sessions in `touches`, pairs of (session, epoch). Sessions that have ended or moved
    are ignored."""
    return _command(CommandKind.KEEP_ALIVE, 0, 0, *[_TWO_NUMBERS.pack(session, epoch) for session, epoch in touches])


def init_cluster(cluster_id: int, secret: bytes, *, closed_root: bool = False) -> bytes:
    """Return a command that sets cluster id and secret, and may close the root (`Tree.close_root`). Only the first
    such command in the log has an effect. It precedes all commands of clients."""
    return _with_body(CommandKind.INIT_CLUSTER, bodies.InitCluster(cluster_id, secret, closed_root))


def announce(
    member: int,
    client_address: str,
    peer_address: str = "",
    directory: int = 0,
    level: int = 1,
    *,
    is_published: bool = False,
    avoids_leadership: bool = False,
) -> bytes:
    """Return a member's announcement: its addresses for clients and for other members (`host:port` each), the id of its
    data directory, the highest level that its release knows, whether it publishes its client address, and whether it
    avoids the leadership."""
    body = bodies.Announce(member, client_address, peer_address, directory, is_published, level, avoids_leadership)
    return _with_body(CommandKind.ANNOUNCE, body)


def give_up_change(index: int, reason: str) -> bytes:
    """Return a command that abandons the change of members that the command at `index` requested."""
    return _with_body(CommandKind.GIVE_UP_CHANGE, bodies.GiveUpChange(index, reason))


def raise_feature_level(level: int, members: Sequence[int]) -> bytes:
    """Return a command that activates `level`, which `members` know. The command has no effect unless `may_activate`
    accepts these members when it is applied."""
    return _with_body(CommandKind.RAISE_FEATURE_LEVEL, bodies.RaiseFeatureLevel(level, tuple(members)))


def limit_state(max_bytes: int) -> bytes:
    """Return a command that sets the limit of the state (`Tree.max_bytes`)."""
    return _with_body(CommandKind.LIMIT_STATE, bodies.LimitState(max_bytes))


def renew_read_lease(request: LeaseRequest) -> bytes:
    """Return a command that asks for a member's read lease."""
    return _with_body(CommandKind.RENEW_READ_LEASE, request)


def hand_over(member: int, index: int, leaves_at: int) -> bytes:
    """Return a member's statement that the log contains its last CRDT writes
    (`coord.core.state.subtrees.merging.HandOver`)."""
    return _with_body(CommandKind.HAND_OVER, bodies.WritesHandedOver(member, index, leaves_at))


def prune(paths: Sequence[str]) -> bytes:
    """Return a command that deletes empty containers and znodes with an expired TTL. The machine checks again that each
    znode has expired when it applies the command."""
    return _with_body(CommandKind.PRUNE, bodies.Prune(tuple(paths)))


def plain(kind: CommandKind, body: bytes) -> bytes:
    """Return a command without a session whose body has a format of its own."""
    return _command(kind, 0, 0, body)


def _with_body(kind: CommandKind, body: bodies.Body, session: int = 0, epoch: int = 0, path: str = "") -> bytes:
    """Return a rare command. Raises `MarshallingError` if a value is out of range."""
    try:
        encoded = body.encode()
        BODIES[kind].decode(encoded)  # msgspec checks values only when it decodes them
    except (msgspec.ValidationError, OverflowError) as error:
        raise MarshallingError(detail=f"invalid {kind.name} command: {error}") from error
    return _on_path(kind, session, epoch, 0, path, encoded)


def _command(kind: CommandKind, session: int, epoch: int, *parts: bytes) -> bytes:
    length = HEAD.size + sum(map(len, parts))
    return b"".join((HEAD.pack(kind, length, session, epoch, 0, 0), *parts))


def _on_path(
    kind: int, session: int, epoch: int, number: int, path: str, data: bytes | None, extras: bytes = b""
) -> bytes:
    raw_path = path.encode()
    length = path_length = len(raw_path)
    length += HEAD.size + len(extras)
    if data is None:
        path_length = -1 - path_length
        data = b""
    else:
        length += len(data)
    return HEAD.pack(kind, length, session, epoch, number, path_length) + raw_path + extras + data


def _text(text: str) -> bytes:
    data = text.encode()
    return _LENGTH.pack(len(data)) + data


def _encode_acl(acl: Sequence[tuple[int, str, str]]) -> bytes:
    """Encode an ACL. An ACL that is not admissible is encoded as an empty ACL, which is also invalid and is fast to
    check. Every ACL enters the log through this function, so this is where passwords are removed."""
    if len(acl) == 1 and acl[0] == OPEN[0]:
        return b""
    if not is_admissible(acl):
        return NO_ENTRIES
    entries = [_PERMS.pack(perms) + _text(scheme) + _text(name) for perms, scheme, name in without_passwords(acl)]
    return b"".join(entries) or NO_ENTRIES


# The decoders take the data of the entry batch and the offset of the command's body. They also take the offset of the
# body's end, unless the content determines the end.


def decode_path(data: bytes, body: int, path_length: int) -> str:
    """Return the path of a command whose data is not needed."""
    return data[body : body + path_length].decode()


def decode_set_data(data: bytes, body: int, end: int, path_length: int) -> tuple[str, bytes | None]:
    """Return the path and the data of a set_data. The data is None if it is null."""
    if path_length < 0:
        return data[body:end].decode(), None
    middle = body + path_length
    return data[body:middle].decode(), data[middle:end]


def decode_create(
    data: bytes, body: int, end: int, number: int, path_length: int
) -> tuple[str, bytes | None, Acl, int, int, int]:
    """Return the path, data, requested ACL, mode, lease id and TTL in ms of a create. Lease id and TTL may be 0."""
    is_null = path_length < 0
    if is_null:
        path_length = -1 - path_length
    middle = body + path_length
    path = data[body:middle].decode()
    acl = OPEN
    lease = ttl_ms = 0
    if number >= EXTRAS:
        number -= EXTRAS
        lease_or_ttl, acl_length = _EXTRAS.unpack_from(data, middle)
        lease, ttl_ms = (0, lease_or_ttl) if number in TTL_MODES else (lease_or_ttl, 0)
        middle += _EXTRAS.size
        if acl_length:
            acl = decode_acl(data[middle : middle + acl_length])
            middle += acl_length
    return path, None if is_null else data[middle:end], acl, number, lease, ttl_ms


def decode_set_acl(data: bytes, body: int, end: int, path_length: int) -> tuple[str, Acl]:
    """Return the path and the requested ACL of a set_acl."""
    middle = body + path_length
    return data[body:middle].decode(), decode_acl(data[middle:end]) if middle < end else OPEN


def decode_raise_sequence(data: bytes, body: int, end: int, path_length: int) -> tuple[str, int]:
    """Return the path and the new count of created children."""
    return decode_path(data, body, path_length), _NUMBER.unpack(data[body + path_length : end])[0]


def decode_numbers(data: bytes, offset: int, end: int) -> tuple[int, ...]:
    return struct.unpack_from(f"<{(end - offset) // _NUMBER.size}q", data, offset)


def decode_pairs(data: bytes, offset: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield the pairs (session, epoch) of a keep_alive."""
    return _TWO_NUMBERS.iter_unpack(data[offset:end])


def _decode_text(data: bytes, offset: int) -> tuple[str, int]:
    """Return a text and its end offset."""
    start = offset + _LENGTH.size
    end = start + _LENGTH.unpack_from(data, offset)[0]
    assert end <= len(data), "a text ends within its ACL"
    return data[start:end].decode(), end


def decode_acl(raw: bytes) -> Acl:
    return _decode_known_acl(raw) if len(raw) <= MAX_REMEMBERED_ACL_BYTES else _decode_acl(raw)


def _decode_acl(raw: bytes) -> Acl:
    entries = []
    offset = 0
    end = 0 if raw == NO_ENTRIES else len(raw)
    while offset < end:
        perms = _PERMS.unpack_from(raw, offset)[0]
        scheme, offset = _decode_text(raw, offset + _PERMS.size)
        name, offset = _decode_text(raw, offset)
        entries.append(ACL(perms, scheme, name))
    return tuple(entries)


_decode_known_acl: Final = lru_cache(maxsize=1024)(_decode_acl)
"""`_decode_acl` with a cache: a tree has few distinct ACLs, and each occurs in thousands of creates."""
