"""A node of the tree: an immutable value that is replaced, never changed.

A write puts a new `Znode` into the tree in place of the old one. So a reference to a znode keeps its state at one
moment. This has several uses: a multi reports the Stat after each operation, and is undone by putting the old znodes
back; a snapshot can refer to the znodes while the tree changes; and a cached reply cannot become stale, because it is
part of its znode.

Replacing costs no more than changing: a new znode is built in C in 0.3 µs (`msgspec.structs.replace`), as long as it
takes to set five fields. A class with slots was rejected, because the garbage collector would scan all znodes. It
ignores these (`gc=False`).
"""

import struct
from typing import Final

import msgspec
from msgspec.structs import force_setattr

from coord.tree.acl import Acl
from coord_protocol.records import STAT_STRUCT, Stat

_LENGTH: Final = struct.Struct(">i")
_NULL: Final = _LENGTH.pack(-1)
_pack_length: Final = _LENGTH.pack
_pack_stat: Final = STAT_STRUCT.pack

MAX_INT32: Final = 2**31 - 1
MIN_INT32: Final = -(2**31)

NEAR_OVERFLOW: Final = MAX_INT32 // 2
"""Half of the range of a Java int. A znode with so many versions or sequence numbers is reported as running out of
them."""

AUTOMATIC_TTL: Final = -2
"""Value of `Znode.ttl_ms` for a parent that a recipe has created: a container until a client stores something in it."""

CONTAINER_TTL: Final = -1
"""`Znode.ttl_ms` of a container. The cluster deletes a container some time after its last child is deleted."""

MAX_TTL_MS: Final = 2**40 - 1  # about 34 years, as in ZooKeeper

# The cache keeps a second copy of the data. It saves one allocation and 0.5 µs for packing a Stat, which does not
# matter when copying the data takes as long.
MAX_CACHED_DATA_BYTES: Final = 4096


def wrap32(number: int) -> int:
    """Return the number as a Java int, wrapped to 32 bits.

    >>> wrap32(2**31 - 1), wrap32(2**31)
    (2147483647, -2147483648)
    """
    return (number + 0x8000_0000) % 0x1_0000_0000 - 0x8000_0000


class Znode(msgspec.Struct, frozen=True, gc=False):
    """Data and ACL of a znode, and the fields of its Stat."""

    data: bytes | None
    """None (null) and b"" (empty) are different values for clients."""

    acl: Acl
    czxid: int
    mzxid: int
    """zxid of the creation or of the latest set_data."""

    pzxid: int
    """zxid of the latest create or delete of a child; czxid before the first."""

    ctime_ms: int
    mtime_ms: int
    version: int
    """Count of set_data, wrapped to 32 bits."""

    aversion: int
    """Count of set_acl, wrapped to 32 bits."""

    creates: int
    """Number of children ever created, which is the sequence number of the next sequential child. Never decreases."""

    owner: int
    """Id of the session or lease whose end deletes this znode; 0 for none."""

    ttl_ms: int
    """Time without a set_data after which the cluster deletes this znode, if it has no children; 0 for no such time.
    `CONTAINER_TTL` or `AUTOMATIC_TTL` for a container."""

    children: dict[str, None] | None
    """Paths of the children: the same string objects as the keys of the tree. None without children, to save memory.

    This is the only mutable part. A znode shares it with the znodes that it replaces or is replaced by, so it always
    holds the current children. Use `child_count` for the number at the time of this znode.
    """

    child_count: int
    """Number of children when this znode was created. `children` may have changed since."""

    renewed_ms: int = 0
    """Lease clock (`Machine.clock_ms`) at the creation or the latest set_data of a znode with a TTL; otherwise 0. The
    wall clock may jump."""

    body: bytes | None = None
    """Cached reply to getData; None before the first request."""

    siblings: bytes | None = None
    """For a CRDT register: the write that each line of the data comes from (`coord.crdt.entries.Texts`). Clients never
    see it. After the policy has ended, the next set_data drops it."""

    def is_over(self, clock_ms: int) -> bool:
        """Return whether the cluster should delete this znode when the lease clock is at `clock_ms`. True for a
        container whose children were all deleted (not for one that never had any), and for a znode with a TTL and no
        children whose data has not been written for longer than the TTL."""
        ttl_ms = self.ttl_ms
        if not ttl_ms or self.child_count:
            return False
        if ttl_ms == AUTOMATIC_TTL:
            return self.creates > 0 and not self.aversion and not (self.version and self.data)
        return self.creates > 0 if ttl_ms == CONTAINER_TTL else clock_ms - self.renewed_ms > ttl_ms

    def stat_bytes(self) -> bytes:
        """Return the Stat in the format of the client protocol: 68 bytes."""
        data = self.data
        children = self.child_count
        # Creating a child adds one, and so does deleting it.
        cversion = 2 * self.creates - children
        if cversion > MAX_INT32:
            cversion = wrap32(cversion)
        return _pack_stat(
            self.czxid,
            self.mzxid,
            self.ctime_ms,
            self.mtime_ms,
            self.version,
            cversion,
            self.aversion,
            self.owner,
            0 if data is None else len(data),
            children,
            self.pzxid,
        )

    def stat(self) -> Stat:
        """Return the Stat as a record."""
        return Stat._make(STAT_STRUCT.unpack(self.stat_bytes()))

    def get_data_body(self) -> bytes:
        """Return the body of a reply to getData: the data as a buffer, then the Stat."""
        body = self.body
        if body is not None:
            return body
        data = self.data
        if data is None:
            body = _NULL + self.stat_bytes()
        else:
            body = b"".join((_pack_length(len(data)), data, self.stat_bytes()))
        if len(body) <= MAX_CACHED_DATA_BYTES:
            force_setattr(self, "body", body)
        return body
