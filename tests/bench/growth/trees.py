"""Data directories with a large tree. They are written directly, which is many times faster than requests."""

import time
from typing import Final

from coord.backup.bootstrap import NewMember, machine_without_clients
from coord.core.frontend.sessions.passwords import SECRET_BYTES
from coord.core.raft.types import BEGINNING, MemberId
from coord.core.state.cluster.members import ClusterIdentity
from coord.core.state.restore import restore_cluster
from coord.core.state.snapshots import encode_state
from coord.core.state.znodes.acl import OPEN
from coord.core.state.znodes.tree import Tree
from coord.core.state.znodes.znode import Znode
from coord.server.storage.bootstrap import bootstrap_directory
from coord.server.storage.files import RealFiles
from coord.server.storage.identity import Identity
from coord.server.storage.records import LOG_HASH_BYTES
from coord.testing.local.ports import LOOPBACK
from tests.bench.ensembles import Layout

VALUE: Final = bytes(100)
ROOT: Final = "/tree"
SIBLINGS: Final = 1000  # znodes below one parent
_EMPTY_LOG_HASH: Final = bytes(LOG_HASH_BYTES)


def write_directories(layout: Layout, znodes: int) -> None:
    """Give each member a snapshot with `znodes` znodes and their parents."""
    now_ms = int(time.time() * 1000)
    machine = machine_without_clients()
    machine.cluster = ClusterIdentity(1, bytes(SECRET_BYTES))
    _fill(machine.tree, znodes, now_ms)
    members = {MemberId(member): f"{LOOPBACK}:{port}" for member, port in enumerate(layout.peer_ports, 1)}
    configuration = NewMember(MemberId(1), members, now_ms, 1).configuration
    restored = restore_cluster(machine, BEGINNING, _EMPTY_LOG_HASH, configuration, now_ms, is_final=True)
    pieces = list(encode_state(machine))
    for member in members:
        identity = Identity(member, restored.cluster.id, incarnation=0, directory=member)
        bootstrap_directory(
            RealFiles(str(layout.of(member - 1) / "data")), identity, restored.log_id, restored.log_hash, pieces
        )


def _fill(tree: Tree, znodes: int, now_ms: int) -> None:
    zxid = znodes  # all znodes share one value here; a server that loads them has an object for each
    znode = Znode.new(VALUE, OPEN, zxid, now_ms)
    tree.add(ROOT, znode, "/", tree.znodes["/"], zxid)
    for first in range(0, znodes, SIBLINGS):
        parent = f"{ROOT}/{first // SIBLINGS}"
        tree.add(parent, znode, ROOT, tree.znodes[ROOT], zxid)
        for number in range(first, min(first + SIBLINGS, znodes)):
            tree.add(f"{parent}/{number:010d}", znode, parent, tree.znodes[parent], zxid)
