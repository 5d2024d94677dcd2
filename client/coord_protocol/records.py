"""Values in records: `Stat`, `ACL`, watch events, and their constants."""

from enum import IntEnum, IntFlag
from struct import Struct
from struct import error as struct_error
from typing import Annotated, Final, NamedTuple

from coord_protocol.errors import MarshallingError, TooManyItems
from coord_protocol.jute import Custom, Record, int32, ustring

STAT_STRUCT: Final = Struct(">qqqqiiiqiiq")


class Stat(NamedTuple):
    """Metadata of a znode (ZooKeeper's `Stat`, 68 bytes)."""

    czxid: int
    """zxid of the znode's creation. For the znode of a lock, this is the fencing token."""
    mzxid: int
    """zxid of the last write of the data."""
    ctime: int
    """Wall clock at the znode's creation, in ms."""
    mtime: int
    """Wall clock at the last write of the data, in ms."""
    version: int
    """Number of writes of the data."""
    cversion: int
    """Number of creates and deletes of children."""
    aversion: int
    """Number of writes of the ACL."""
    ephemeral_owner: int
    """Id of the session or lease at whose end the znode is deleted; 0 if none."""
    data_length: int
    """Size of the data in bytes."""
    num_children: int
    """Number of children."""
    pzxid: int
    """zxid of the last create or delete of a child."""

    def encode(self) -> bytes:
        """Return the 68 bytes on the wire."""
        return STAT_STRUCT.pack(*self)


class Permission(IntFlag):
    """Permissions in an `ACL`. They apply to one znode, not to its children."""

    READ = 1
    """Read the znode's data, and list its children."""
    WRITE = 2
    """Write the znode's data."""
    CREATE = 4
    """Create children."""
    DELETE = 8
    """Delete children."""
    ADMIN = 16
    """Set the znode's ACL."""
    ALL = 31
    """All five permissions."""


class ACL(NamedTuple):
    """One entry of an ACL: permissions for an identity.

    `perms` is a combination of `Permission` flags. `scheme` and `id` name the identity, such as "world" and "anyone".
    """

    perms: int
    scheme: str
    id: str


OPEN_ACL_UNSAFE: Final = (ACL(31, "world", "anyone"),)
"""Every client has all permissions: the usual choice inside of a private network."""
READ_ACL_UNSAFE: Final = (ACL(1, "world", "anyone"),)
"""Every client may read."""
CREATOR_ALL_ACL: Final = (ACL(31, "auth", ""),)
"""The creator has all permissions; the server replaces `auth` by the connection's identities."""
CREATOR_ALL_WORLD_READ_ACL: Final = CREATOR_ALL_ACL + READ_ACL_UNSAFE
"""The creator has all permissions, all other clients may read."""

MAX_ACL_ENTRIES: Final = 256
"""Maximum number of entries in an ACL that a client sets."""

_COUNT: Final = Struct(">i")
_PERMS_AND_LENGTH: Final = Struct(">ii")
OPEN_ACL_BYTES: Final = bytes.fromhex("00000001 0000001f 00000005") + b"world" + b"\0\0\0\x06" + b"anyone"


def encode_acls(acls: tuple[ACL, ...]) -> bytes:
    """Encode a vector of ACL entries."""
    if acls == OPEN_ACL_UNSAFE:
        return OPEN_ACL_BYTES
    pieces = [_COUNT.pack(len(acls))]
    for acl in acls:
        scheme = acl.scheme.encode("utf-8", "surrogatepass")
        name = acl.id.encode("utf-8", "surrogatepass")
        pieces += (_PERMS_AND_LENGTH.pack(acl.perms, len(scheme)), scheme, _COUNT.pack(len(name)), name)
    return b"".join(pieces)


def decode_acls(frame: bytes, offset: int) -> tuple[tuple[ACL, ...], int]:
    """Return a vector of ACL entries, and the offset after it. A negative count (-1: null) means an empty vector."""
    if frame.startswith(OPEN_ACL_BYTES, offset):  # the usual ACL: 0.3 µs instead of about 2 µs (measured)
        return OPEN_ACL_UNSAFE, offset + len(OPEN_ACL_BYTES)
    try:
        (count,) = _COUNT.unpack_from(frame, offset)
        offset += 4
        acls = []
        for _ in range(count):
            (perms,) = _COUNT.unpack_from(frame, offset)
            scheme, offset = _decode_text(frame, offset + 4)
            name, offset = _decode_text(frame, offset)
            acls.append(ACL(perms, scheme, name))
    except struct_error:
        raise MarshallingError(detail=f"ACL: truncated at byte {offset} of {len(frame)}") from None
    return tuple(acls), offset


def decode_few_acls(frame: bytes, offset: int) -> tuple[tuple[ACL, ...], int]:
    """Decode the ACL of a request as `decode_acls` does. Raises `TooManyItems` if it has more than `MAX_ACL_ENTRIES`
    entries."""
    if not frame.startswith(OPEN_ACL_BYTES, offset) and len(frame) >= offset + 4:
        (count,) = _COUNT.unpack_from(frame, offset)
        if count > MAX_ACL_ENTRIES:
            raise TooManyItems(f"MAX_ACL_ENTRIES = {MAX_ACL_ENTRIES}")
    return decode_acls(frame, offset)


def _decode_text(frame: bytes, offset: int) -> tuple[str, int]:
    (length,) = _COUNT.unpack_from(frame, offset)
    offset += 4
    if length == -1:
        return "", offset
    end = offset + length
    if length < 0 or end > len(frame):
        raise MarshallingError(detail=f"ACL: invalid length {length} at byte {offset} of {len(frame)}")
    return frame[offset:end].decode("utf-8", "replace"), end


def _decode_stat(frame: bytes, offset: int) -> tuple[Stat, int]:
    return Stat._make(STAT_STRUCT.unpack_from(frame, offset)), offset + STAT_STRUCT.size


StatField = Annotated[Stat, Custom(Stat.encode, _decode_stat)]
AclsField = Annotated[tuple[ACL, ...], Custom(encode_acls, decode_acls)]
RequestAclsField = Annotated[tuple[ACL, ...], Custom(encode_acls, decode_few_acls)]


class EventType(IntEnum):
    """Type of a watch event.

    - `CREATED`, `DELETED`, `DATA_CHANGED`: the znode was created, deleted or written.
    - `CHILDREN_CHANGED`: a child was created or deleted.
    - `NONE`, `DATA_WATCH_REMOVED`, `CHILD_WATCH_REMOVED`, `PERSISTENT_WATCH_REMOVED`: created only by clients; servers
      never send them.
    - `HISTORY_GREW`: coord's own type, for the watch that a `ReadChangesRequest` sets.
    - `ITEM_FREE`: coord's own type, for the watch that a `ClaimRequest` sets on a queue without a free item.
    - `LOCK_GRANTED`: coord's own type, for the watch that a `LockStatusRequest` sets for a waiting contender.
    """

    NONE = -1
    CREATED = 1
    DELETED = 2
    DATA_CHANGED = 3
    CHILDREN_CHANGED = 4
    DATA_WATCH_REMOVED = 5
    CHILD_WATCH_REMOVED = 6
    PERSISTENT_WATCH_REMOVED = 7
    HISTORY_GREW = 1000
    ITEM_FREE = 1001
    LOCK_GRANTED = 1002


SYNC_CONNECTED: Final = 3
"""`state` of each watch event that a server sends. ZooKeeper's other states exist only within its clients."""


class WatcherEvent(Record):
    """Body of a notification (opcode 0, xid -1)."""

    type: int32
    state: int32
    path: ustring


class ClientInfo(Record):
    """One identity of a connection, in the answer to whoAmI."""

    auth_scheme: ustring
    user: ustring
