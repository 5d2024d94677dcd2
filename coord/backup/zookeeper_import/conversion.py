"""Convert ZooKeeper's tree to a state from which `coord.backup.bootstrap` creates the directories of a new cluster.

Sessions keep their ids, timeouts and ephemeral znodes (`Leases.imported`).

All members must derive the same cluster id, although each may have started from another of ZooKeeper's snapshots, so
the id is derived from the state, and not from the files. A client could compute such a value too, so the state has no
secret: the first leader generates it.
"""

from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from coord.backup.bootstrap import machine_without_clients
from coord.backup.errors import BootstrapError
from coord.backup.zookeeper_import.old_tree import CONTAINER, OldTree, OldZnode, decode_ttl, is_session
from coord.core.raft.types import Index, LogId, Term
from coord.core.state.cluster.members import ClusterIdentity
from coord.core.state.machine import Machine
from coord.core.state.replicated_state import ReplicatedState
from coord.core.state.sessions.leases import Lease
from coord.core.state.znodes.sizes import Sizes
from coord.core.state.znodes.tree import SYSTEM_PATHS, Tree
from coord.core.state.znodes.znode import CONTAINER_EXPIRY, NO_EXPIRY, ROOT, Expiry, Znode
from coord.server.storage.records import LOG_HASH_BYTES
from coord_protocol.paths import parent_of

MAX_ZXID_BITS: Final = 61
"""Number of bits that an imported zxid may have. The new cluster continues above that zxid, and one bit remains in
reserve."""


@dataclass(slots=True)
class VirtualLogEnd:
    """Position and hash of a virtual log that ends with the imported state."""

    end: LogId
    log_hash: bytes
    is_final: bool = True


def convert(tree: OldTree, zxid: int, fingerprint: bytes) -> tuple[Machine, VirtualLogEnd]:
    """Return the state at the transaction `zxid`, and the end of its virtual log. Raises `BootstrapError`.

    `fingerprint` differs between different states (`LoadedTree.fingerprint`). Later changes of the state and of
    `tree` do not affect each other.
    """
    if zxid >> MAX_ZXID_BITS:
        raise BootstrapError(f"zxid {zxid:#x} has an impossibly high epoch: are these ZooKeeper's files?")
    if ROOT not in tree.znodes:
        raise BootstrapError("a transaction deletes the root, which ZooKeeper refuses: are these ZooKeeper's files?")

    # The state has the first feature level, so that all releases compute the same state. The first leader raises it.
    state = ReplicatedState(applied_index=zxid, cluster=ClusterIdentity(1, secret=b""))
    system_znodes = state.tree.znodes
    state.tree.replace_znodes({path: old.converted or _convert_znode(path, old) for path, old in tree.znodes.items()})
    for path, znode in state.tree.znodes.items():
        state.tree.indexes.track(path, znode)
    _add_system_znodes(
        state.tree, {path: system_znodes[path] for path in sorted(SYSTEM_PATHS) if path not in tree.znodes}
    )
    znodes = state.tree.znodes
    child_count = sum(znode.child_count for znode in znodes.values())
    assert child_count == len(znodes) - 1, "each znode except the root has a parent"

    # Import the sessions, with their ephemeral znodes in the order of creation.
    # An owner without a session belongs to a session that ended while the snapshot was written. It is not marked as
    # imported, and so ends with the first entry of the new cluster.
    state.leases.imported = {session for session, timeout_ms in tree.sessions.items() if session and timeout_ms > 0}
    for session in sorted(state.leases.imported | tree.ephemerals.keys()):
        lease = Lease(session, max(0, tree.sessions.get(session, 0)), epoch=1)
        state.leases.restore(lease, deadline_ms=0)
        for path in sorted(tree.ephemerals.get(session, {}), key=lambda path: (tree.znodes[path].czxid, path)):
            state.leases.add_znode(lease, path)

    state.tree.indexes.sizes = Sizes.of(znodes)
    machine = machine_without_clients()
    machine.adopt(state)
    return machine, VirtualLogEnd(LogId(Index(zxid), Term(0)), sha256(fingerprint).digest()[:LOG_HASH_BYTES])


def cache_results(tree: OldTree) -> None:
    """Convert and digest each znode now, so that `convert` and `OldTree.digest` later do so only for changed znodes."""
    tree.digest()
    for path, old in tree.znodes.items():
        if old.acl is not None:
            _convert_znode(path, old)


def _convert_znode(path: str, old: OldZnode) -> Znode:
    """Return a znode in coord's form, and cache it in `old.converted` if it has no children. Raises `BootstrapError` if
    its ACL is missing."""
    if old.acl is None:
        raise BootstrapError(
            f"the ACL of {path} is neither in the snapshot nor in a log: logs are missing, or ZooKeeper has lost it "
            "(ZOOKEEPER-4846). Use the data of another server of the ensemble. If an older snapshot and all later "
            "logs exist, you can also use a copy of this directory without the newest snapshot"
        )

    # ZooKeeper's owner field also marks containers and encodes TTLs.
    owner = 0
    expiry = NO_EXPIRY
    if old.owner == CONTAINER:
        expiry = CONTAINER_EXPIRY
    elif is_session(old.owner):
        owner = old.owner
    elif old.owner:
        expiry = Expiry(decode_ttl(old.owner) or NO_EXPIRY)

    znode = Znode(
        data=old.data,
        acl=old.acl,
        czxid=old.czxid,
        mzxid=old.mzxid,
        pzxid=old.pzxid,
        ctime_ms=old.ctime,
        mtime_ms=old.mtime,
        version=old.version,
        aversion=old.aversion,
        creates=old.cversion & 0xFFFF_FFFF,  # undo the overflow of Java's int
        owner=owner,
        expiry=expiry,
        children=dict.fromkeys(sorted(old.children)) if old.children else None,
        child_count=len(old.children),
    )
    if not old.children:  # a parent cannot be reused, because a machine changes its `children` in place
        old.converted = znode
    return znode


def _add_system_znodes(tree: Tree, fresh: dict[str, Znode]) -> None:
    """Add the znodes that a new coord tree has and ZooKeeper's tree lacks, without counting them as creates."""
    for path, znode in fresh.items():
        tree.znodes[path] = znode
        parent_path = parent_of(path)
        parent = tree.znodes[parent_path]
        children = {**(parent.children or {}), path: None}
        tree.znodes[parent_path] = replace(parent, children=children, child_count=len(children))
