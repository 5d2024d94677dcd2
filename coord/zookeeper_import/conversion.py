"""Convert ZooKeeper's tree to a state from which `coord.backup.bootstrap` creates the directories of a new cluster.

Sessions are converted with their ephemeral znodes, and end with the first entry of the new cluster, like the sessions
in a backup. All members must derive the same state from the same files, and ZooKeeper's data has neither a cluster id
nor a secret. So both are derived from a hash of the files. This is safe: a user who can read these files can read all
data anyway.
"""

from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from coord.backup.bootstrap import machine_without_clients
from coord.backup.errors import BootstrapError
from coord.frontend.sessions.passwords import SECRET_BYTES
from coord.raft.types import Index, LogId, Term
from coord.storage.records import LOG_HASH_BYTES
from coord.tree.feature_levels import LATEST_FEATURE_LEVEL
from coord.tree.leases import Lease
from coord.tree.machine import Machine
from coord.tree.members import ClusterIdentity
from coord.tree.sizes import Sizes
from coord.tree.state import ReplicatedState
from coord.tree.tree import SYSTEM_PATHS, Tree
from coord.tree.znode import CONTAINER_EXPIRY, NO_EXPIRY, Expiry, Znode
from coord.zookeeper_import.old_tree import CONTAINER, OldTree, OldZnode, ttl_of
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

    `fingerprint`: hash of the files from which the tree was read.
    """
    if zxid >> MAX_ZXID_BITS:
        raise BootstrapError(f"zxid {zxid:#x} has an impossibly high epoch: are these ZooKeeper's files?")
    state = ReplicatedState(
        LATEST_FEATURE_LEVEL,
        applied_index=zxid,
        cluster=ClusterIdentity(1, _derived("secret", fingerprint)[:SECRET_BYTES]),
    )
    own = state.tree.znodes
    state.tree.znodes = {}
    # An owner without a session belongs to a session that ended while the snapshot was written. Sessions get new ids
    # from 1 on, because ZooKeeper's ids may be negative and coord's ids may not.
    sessions = {
        session: number for number, session in enumerate(sorted(tree.sessions.keys() | tree.ephemerals.keys()), 1)
    }
    paths = {path: path for path in tree.znodes}
    for path, old in tree.znodes.items():
        znode = state.tree.znodes[path] = _znode(path, old, paths, sessions.get(old.owner, 0))
        state.tree.index(path, znode)
    _add_own(state.tree, {path: own[path] for path in sorted(SYSTEM_PATHS) if path not in tree.znodes})
    znodes = state.tree.znodes
    assert sum(one.child_count for one in znodes.values()) == len(znodes) - 1, "each znode except the root has a parent"
    for session, number in sessions.items():
        lease = Lease(number, tree.sessions.get(session, 0), epoch=1)
        state.leases.restore(lease, lease.ttl_ms)
        for path in sorted(tree.ephemerals.get(session, {}), key=lambda path: (tree.znodes[path].czxid, path)):
            state.leases.add_znode(lease, path)
    state.tree.sizes = Sizes.of(znodes)
    machine = machine_without_clients()
    machine.adopt(state)
    return machine, VirtualLogEnd(LogId(Index(zxid), Term(0)), _derived("chain", fingerprint)[:LOG_HASH_BYTES])


def _znode(path: str, old: OldZnode, paths: dict[str, str], owner: int) -> Znode:
    if old.acl is None:
        raise BootstrapError(
            f"the ACL of {path} is neither in the snapshot nor in a log: logs are missing, or ZooKeeper has lost it"
            " (ZOOKEEPER-4846). Take the data of another server of the ensemble; or a copy of this one's without the"
            " newest snapshot, if an older one and the logs since then are there"
        )
    children = {paths[child]: None for child in sorted(old.children)}
    return Znode(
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
        expiry=CONTAINER_EXPIRY if old.owner == CONTAINER else Expiry(ttl_of(old.owner) or NO_EXPIRY),
        children=children or None,
        child_count=len(children),
    )


def _add_own(tree: Tree, fresh: dict[str, Znode]) -> None:
    """Add the znodes that a new coord tree has and ZooKeeper's tree lacks, without counting them as creates."""
    for path, znode in fresh.items():
        tree.znodes[path] = znode
        parent_path = parent_of(path)
        parent = tree.znodes[parent_path]
        children = {**(parent.children or {}), path: None}
        tree.znodes[parent_path] = replace(parent, children=children, child_count=len(children))


def _derived(what: str, seed: bytes) -> bytes:
    return sha256(what.encode() + b"\0" + seed).digest()
