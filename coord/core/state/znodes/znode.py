"""A node of the tree: an immutable value that is replaced, never changed.

A write puts a new `Znode` into the tree in place of the old one, so a reference to a znode keeps its state at one
moment. This has several uses: a multi reports the Stat after each operation, and is undone by putting the old znodes
back; a snapshot can refer to the znodes while the tree changes; and a cached reply cannot become stale, because it is
part of its znode.

Replacing costs no more than changing: a new znode is built in C in 0.3 µs (`msgspec.structs.replace`), which is the
time that setting five fields takes. A class with slots was rejected, because the garbage collector would scan all
znodes. It does not scan a msgspec struct with `gc=False`.
"""

import struct
from enum import IntEnum
from typing import Annotated, Final, NewType

import msgspec
from msgspec.structs import force_setattr

from coord.core.limits import Limit
from coord.core.state.znodes.acl import Acl
from coord_protocol.records import STAT_STRUCT, Stat

ROOT: Final = "/"
SYSTEM_ROOT: Final = "/zookeeper"
APPS_PATH: Final = "/zookeeper/apps"
"""Parent of the records of all applications (`coord.core.state.znodes.applications`)."""

_LENGTH: Final = struct.Struct(">i")
_NULL: Final = _LENGTH.pack(-1)

MAX_INT32: Final = 2**31 - 1
MIN_INT32: Final = -(2**31)

NEAR_OVERFLOW: Final = MAX_INT32 // 2
"""Half of the range of a Java int. When a znode reaches this version or sequence number, an alert
(`CounterNearOverflow`) warns the operator."""

SEQUENCE_JUMP: Final = 1_000_000
"""Minimum number of sequence numbers that a restore skips for the children of each znode."""

Expiry = NewType("Expiry", int)
"""The rule by which the cluster deletes a znode that has no children: a TTL in ms, or one of the three constants below.

A TTL is the time without a set_data after which the znode is deleted. Snapshots and digests contain this number.
"""

NO_EXPIRY: Final = Expiry(0)
"""The znode stays until a client deletes it or its owner ends. This is the only `Expiry` that is false."""

CONTAINER_EXPIRY: Final = Expiry(-1)
"""The znode is a container: the cluster deletes it some time after its last child is deleted."""

AUTOMATIC_EXPIRY: Final = Expiry(-2)
"""The znode is an automatic parent, created for its children by a recipe or by the create of a system znode. It expires
like a container, unless a client has written data or an ACL to it."""

# Longest reply that `Znode.body` caches. The cache saves 0.65 µs, a fifth of a pipelined read (measured), but it keeps
# a second copy of the data. For longer data, copying the reply outweighs this saving.
MAX_CACHED_DATA_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 4096


class Availability(IntEnum):
    """Which consumers may claim a free item of a queue (`coord_protocol.queues`)."""

    OPEN = 0
    """All consumers."""

    RESERVED = 1
    """A consumer that may be broken leaves the item to other consumers."""

    ABANDONED = 2
    """The item's last claim has ended without a settlement. A session holds at most one such item."""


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
    """zxid of the latest create or delete of a child; equal to czxid if the znode has never had a child."""

    ctime_ms: int
    mtime_ms: int
    version: int
    """Number of writes of the data (set_data), wrapped to 32 bits."""

    aversion: int
    """Number of writes of the ACL (set_acl), wrapped to 32 bits."""

    creates: int
    """Number of children ever created, which determines the next sequence number (`with_sequence`). Never decreases."""

    owner: int
    """Id of the session or lease whose end deletes this znode; 0 for none."""

    expiry: Expiry
    """When the cluster deletes this znode: never, after a TTL, or as an empty container."""

    children: dict[str, None] | None
    """Paths of the children: the same string objects as the keys of the tree. None without children, to save memory.

    This dict is changed in place. All `Znode` values of one path share it, so it may hold children that were created
    later than this value. Use `child_count` for the number of children at the time of this value.

    The order differs between members: new children come last, but loading a snapshot reverses the order.
    """

    child_count: int
    """Number of children when this `Znode` value was made. `children` may have changed since."""

    renewed_ms: int = 0
    """Lease clock (`Machine.clock_ms`) at the creation or the latest set_data of a znode with a TTL, or of an item that
    got a delay at that time; otherwise 0. TTLs do not use `mtime_ms`, because the wall clock may jump."""

    due_ms: int = 0
    """For an item of a queue: the lease clock from which the item may be claimed. It is not part of the Stat."""

    attempts: int = 0
    """For an item of a queue: the number of its claims (`coord_protocol.queues`). It is not part of the Stat."""

    availability: int = 0
    """For an item: its `Availability` while it is free. For a claim: the item's availability before the claim."""

    body: bytes | None = None
    """Cached result of `get_data_body`; None before the first getData, and for long data."""

    siblings: bytes | None = None
    """For a CRDT register: the write that each line of the data comes from
    (`coord.core.state.subtrees.crdt.entries.RegisterTexts`). Clients never see it. After the policy has ended, the next
    set_data drops it."""

    @classmethod
    def new(
        cls,
        data: bytes | None,
        acl: Acl,
        zxid: int,
        time_ms: int,
        owner: int = 0,
        expiry: Expiry = NO_EXPIRY,
        renewed_ms: int = 0,
        due_ms: int = 0,
    ) -> Znode:
        """Return a znode as the command with this zxid creates it: with version 0, and without children."""
        # In the order of the fields above. Keywords would add 0.2 µs, 2 % of a pipelined write (measured).
        return cls(data, acl, zxid, zxid, zxid, time_ms, time_ms, 0, 0, 0, owner, expiry, None, 0, renewed_ms, due_ms)

    @property
    def ttl_ms(self) -> int:
        """The znode's TTL; 0 for other kinds of znodes."""
        return max(0, self.expiry)

    @property
    def is_unused_container(self) -> bool:
        """Whether this is a container whose children have not changed since its creation. An import or a restore may
        still have raised its `creates`."""
        return self.expiry == CONTAINER_EXPIRY and self.pzxid == self.czxid

    def remaining_ms(self, clock_ms: int) -> int:
        """Return the time until the TTL has passed: 0 if it has passed, and -1 if the znode has children or no TTL."""
        return -1 if self.child_count else self.remaining_ttl_ms(clock_ms)

    def remaining_ttl_ms(self, clock_ms: int) -> int:
        """Like `remaining_ms`, but disregard the children. They keep a counter's znode alive, but not its value."""
        if not self.ttl_ms:
            return -1
        first_expired_ms = self.renewed_ms + self.ttl_ms + 1
        return max(0, first_expired_ms - clock_ms)

    def remaining_life_ms(self, clock_ms: int) -> int:
        """Like `remaining_ttl_ms`, but 0 for an automatic parent that the next scan deletes."""
        return 0 if self.expiry == AUTOMATIC_EXPIRY and self.is_expired(clock_ms) else self.remaining_ttl_ms(clock_ms)

    def is_expired(self, clock_ms: int) -> bool:
        """Return whether the cluster should delete this znode when the lease clock is at `clock_ms` (see `Expiry`).

        A container does not expire while its `creates` is 0. The leader also spares each `is_unused_container`.
        """
        if self.expiry == NO_EXPIRY or self.child_count:
            return False
        if self.expiry == AUTOMATIC_EXPIRY:
            has_written_data = self.version != 0 and self.data
            has_written_acl = self.aversion != 0
            return self.creates > 0 and not has_written_acl and not has_written_data
        if self.expiry == CONTAINER_EXPIRY:
            return self.creates > 0
        return self.remaining_ms(clock_ms) == 0

    def stat_bytes(self) -> bytes:
        """Return the Stat in the format of the client protocol: 68 bytes."""
        data = self.data
        children = self.child_count
        # cversion counts creates and deletes of children, and the number of deletes is `creates` minus the children.
        cversion = 2 * self.creates - children
        if cversion > MAX_INT32:  # the call would add 0.13 µs, 4 % of a pipelined exists (measured)
            cversion = wrap32(cversion)
        return STAT_STRUCT.pack(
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
            body = b"".join((_LENGTH.pack(len(data)), data, self.stat_bytes()))
        if len(body) <= MAX_CACHED_DATA_BYTES:
            force_setattr(self, "body", body)
        return body
