"""ZooKeeper's tree, and the effect of its transactions.

ZooKeeper's snapshots are fuzzy: the tree changes while a snapshot is written, so some znodes already have later changes
and others do not. All these changes are in the logs as well, and are applied again. It is therefore not an error if a
change is already present, and version numbers never decrease, as in ZooKeeper's `DataTree`.

One rule differs from ZooKeeper: a create replaces an existing znode, and a delete also removes everything below it. The
znodes that the snapshot has at such a path are from later transactions, which the log applies again. ZooKeeper keeps
the existing znode. As a result 3.8.0 may fail to start because of a missing ACL (ZOOKEEPER-4846), 3.9.5 may have znodes
that no parent lists, and both may assign a sequence number twice.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from struct import Struct
from typing import Final, Self
from zlib import crc32

from coord.core.state.znodes.acl import OPEN, Acl
from coord.core.state.znodes.znode import Znode
from coord_protocol.paths import parent_of

CONTAINER: Final = -(1 << 63)
"""The owner field of containers."""


_TTL_BITS: Final = 40
_TTL_MARK: Final = 0xFF_0000
"""The first three bytes of the owner field of a znode with a TTL. Session ids of server 255 also begin with 0xff, but
the next bytes are from a clock."""

_DIGESTED: Final = Struct(">qqqqqiiiq")
_SYSTEM: Final = "/zookeeper/"


def decode_ttl(owner: int) -> int | None:
    """Return the TTL in milliseconds that a znode's owner field encodes; None if it is not a TTL.

    >>> decode_ttl(-(1 << 56) | 60_000), decode_ttl(CONTAINER), decode_ttl(0x1_0000_0000_0000)
    (60000, None, None)
    """
    bits = owner & 0xFFFF_FFFF_FFFF_FFFF
    return bits & ((1 << _TTL_BITS) - 1) if bits >> _TTL_BITS == _TTL_MARK else None


def owner_for(ttl_ms: int) -> int:
    """Return the owner field that encodes a TTL.

    >>> decode_ttl(owner_for(60_000))
    60000
    """
    return ttl_ms - (1 << 56)


def is_session(owner: int) -> bool:
    """Return whether an owner field is a session id, so that the znode is ephemeral."""
    return owner not in (0, CONTAINER) and decode_ttl(owner) is None


@dataclass(slots=True)
class OldZnode:
    """A znode with the fields of ZooKeeper's `StatPersisted`."""

    data: bytes | None
    acl: Acl | None
    """None if the ACL was created after the start of the snapshot. A log then contains the ACL."""

    czxid: int
    mzxid: int
    ctime: int
    mtime: int
    version: int
    cversion: int
    """Number of children ever created. Differs from the `cversion` that clients see."""

    aversion: int
    owner: int
    pzxid: int
    children: set[str] = field(default_factory=set)
    """Paths of the children."""

    # These two results are kept from the preparation, which shortens the pause by 0.4 s for 100,000 znodes (measured).
    digest: int | None = field(default=None, compare=False)
    """This znode's part of the tree's digest; None if it is not computed."""
    converted: Znode | None = field(default=None, compare=False)
    """This znode in coord's form; None if it is not computed."""


@dataclass(slots=True)
class OldTree:
    """The tree from a snapshot and the logs after it."""

    znodes: dict[str, OldZnode] = field(default_factory=dict)
    sessions: dict[int, int] = field(default_factory=dict)
    """Session timeouts in milliseconds, by session id."""

    ephemerals: dict[int, dict[str, None]] = field(default_factory=dict)
    """Paths of ephemeral znodes by session."""

    @classmethod
    def empty(cls) -> Self:
        """Return the tree that ZooKeeper 3.4 has before its first transaction."""
        tree = cls()
        for path in ("/", "/zookeeper", "/zookeeper/quota"):
            tree.load(path, OldZnode(b"", OPEN, 0, 0, 0, 0, 0, 0, 0, 0, 0))
        return tree

    def load(self, path: str, znode: OldZnode) -> bool:
        """Add a znode from a snapshot, in which parents come before their children. Returns False if the parent is
        missing, or if the znode exists."""
        if path in self.znodes:
            return False
        if path != "/":
            parent = self.znodes.get(parent_of(path))
            if parent is None:
                return False
            parent.children.add(path)
        self.znodes[path] = znode
        self._index_ephemeral(path, znode.owner)
        return True

    def create(
        self, path: str, data: bytes | None, acl: Acl, owner: int, parent_cversion: int, zxid: int, time_ms: int
    ) -> None:
        """Apply a create. It replaces an existing znode and its descendants: see the module's docstring."""
        parent = self._prepare_change(parent_of(path))
        if parent is None:
            return  # the parent was deleted before the snapshot reached it
        if parent_cversion > parent.cversion:
            parent.cversion = parent_cversion
            parent.pzxid = zxid
        self._remove(path)
        parent.children.add(path)
        self.znodes[path] = OldZnode(
            data=data,
            acl=acl,
            czxid=zxid,
            mzxid=zxid,
            ctime=time_ms,
            mtime=time_ms,
            version=0,
            cversion=0,
            aversion=0,
            owner=owner,
            pzxid=zxid,
        )
        self._index_ephemeral(path, owner)

    def delete(self, path: str, zxid: int) -> None:
        parent = self._prepare_change(parent_of(path))
        if parent is None:
            return
        self._remove(path)
        parent.children.discard(path)
        parent.pzxid = max(parent.pzxid, zxid)

    def set_data(self, path: str, data: bytes | None, version: int, zxid: int, time_ms: int) -> None:
        znode = self._prepare_change(path)
        if znode is not None:
            znode.data = data
            znode.version = version
            znode.mzxid = zxid
            znode.mtime = time_ms

    def set_acl(self, path: str, acl: Acl, version: int) -> None:
        znode = self._prepare_change(path)
        if znode is not None:
            znode.acl = acl
            znode.aversion = version

    def close_session(self, session: int, paths: Iterable[str], zxid: int) -> None:
        """Remove a session and its ephemeral znodes. `paths`: the session's znodes as named by the transaction, from
        3.6 on. The snapshot may lack them."""
        self.sessions.pop(session, None)
        for path in [*paths, *self.ephemerals.pop(session, {})]:
            self.delete(path, zxid)

    def digest(self) -> int:
        """Return the digest that ZooKeeper records with each transaction from 3.6 on: a sum over all znodes except
        those below /zookeeper."""
        return sum(self._digests()) & 0xFFFF_FFFF_FFFF_FFFF

    def _digests(self) -> Iterator[int]:
        """Yield each znode's part of the digest, and cache it in the znode."""
        for path, znode in self.znodes.items():
            if znode.digest is None and not path.startswith(_SYSTEM):
                start = crc32(znode.data or b"", crc32(b"" if path == "/" else path.encode()))
                numbers = (znode.czxid, znode.mzxid, znode.pzxid, znode.ctime, znode.mtime)
                versions = (znode.version, znode.cversion, znode.aversion)
                znode.digest = crc32(_DIGESTED.pack(*numbers, *versions, znode.owner), start)
            yield znode.digest or 0

    def _prepare_change(self, path: str) -> OldZnode | None:
        """Return the znode that the caller will change, without its cached results; None if it does not exist."""
        znode = self.znodes.get(path)
        if znode is not None:
            znode.digest = znode.converted = None
        return znode

    def _remove(self, path: str) -> None:
        """Remove `path` and everything below it, if it exists. The caller updates the parent."""
        paths = [path]
        while paths:
            znode = self.znodes.pop(path := paths.pop(), None)
            if znode is not None:
                paths += znode.children
                if is_session(znode.owner):
                    self.ephemerals.get(znode.owner, {}).pop(path, None)

    def _index_ephemeral(self, path: str, owner: int) -> None:
        if is_session(owner):
            self.ephemerals.setdefault(owner, {})[path] = None
