"""Values in records: `Stat`, `ACL`, watch events, and their constants."""

from enum import IntEnum, IntFlag
from struct import Struct
from struct import error as struct_error
from typing import Annotated, Final, NamedTuple

from coord_protocol.errors import MarshallingError, TooManyItems
from coord_protocol.jute import Custom, Record, int32, ustring

STAT_STRUCT: Final = Struct(">qqqqiiiqiiq")


class Stat(NamedTuple):
    """A znode's metadata: its versions, times and sizes. This is ZooKeeper's `Stat`, which has 68 bytes on the wire."""

    czxid: int
    """zxid of the znode's creation. For the znode of a lock, this is the fencing token."""
    mzxid: int
    """zxid of the last change of the data."""
    ctime: int
    """Wall-clock time of the znode's creation, in milliseconds since 1970."""
    mtime: int
    """Wall-clock time of the last change of the data, in milliseconds since 1970."""
    version: int
    """Number of times that the data has been written since the znode's creation."""
    cversion: int
    """Number of times that a child has been created or deleted."""
    aversion: int
    """Number of times that the ACL has been written since the znode's creation."""
    ephemeral_owner: int
    """Id of the session or lease that owns an ephemeral znode, and whose end deletes it; 0 for other znodes."""
    data_length: int
    """Size of the data in bytes."""
    num_children: int
    """Number of children."""
    pzxid: int
    """zxid of the last creation or deletion of a child."""

    def encode(self) -> bytes:
        """Return the 68 bytes on the wire."""
        return STAT_STRUCT.pack(*self)


class Permission(IntFlag):
    """The permissions that an `ACL` entry can grant. They apply to one znode, and not to its children."""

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
    """One entry of a znode's access control list, which grants permissions to an identity.

    - `perms`: a combination of `Permission` flags.
    - `scheme`: the authentication scheme, such as "world" or "digest".
    - `id`: the identity within that scheme, such as "anyone".
    """

    perms: int
    scheme: str
    id: str


OPEN_ACL_UNSAFE: Final = (ACL(31, "world", "anyone"),)
"""An ACL that gives every client all permissions. This is the usual choice inside a private network."""
READ_ACL_UNSAFE: Final = (ACL(1, "world", "anyone"),)
"""An ACL that lets every client read, and do nothing else."""
CREATOR_ALL_ACL: Final = (ACL(31, "auth", ""),)
"""An ACL that gives only the creator all permissions. The server replaces `auth` with the connection's identities."""
CREATOR_ALL_WORLD_READ_ACL: Final = CREATOR_ALL_ACL + READ_ACL_UNSAFE
"""An ACL that gives the creator all permissions, and lets all other clients read."""
INHERITED_ACL: Final = (ACL(31, "inheritance", ""),)
"""Asks the servers to derive a znode's ACL from its parent's ACL. This is the default of a client with a login or TLS.

Each identity that may create or delete the parent's children gets all permissions, and the other entries are copied.
Children of the root, and the znodes in an application's subtree, get the open ACL. So does each znode on ZooKeeper.
"""

MAX_ACL_ENTRIES: Final = 256
"""Maximum number of entries in an ACL that a client sets."""

_COUNT: Final = Struct(">i")
_PERMS_AND_LENGTH: Final = Struct(">ii")
OPEN_ACL_BYTES: Final = bytes.fromhex("00000001 0000001f 00000005") + b"world" + b"\0\0\0\x06" + b"anyone"
INHERITANCE_SCHEME: Final = INHERITED_ACL[0].scheme.encode()
"""A request without these bytes has no `INHERITED_ACL`."""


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


def decode_request_acls(frame: bytes, offset: int) -> tuple[tuple[ACL, ...], int]:
    """Like `decode_acls`, but raise `TooManyItems` if the ACL has more than `MAX_ACL_ENTRIES` entries."""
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
RequestAclsField = Annotated[tuple[ACL, ...], Custom(encode_acls, decode_request_acls)]


class EventType(IntEnum):
    """The kind of change that a watch event reports.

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
