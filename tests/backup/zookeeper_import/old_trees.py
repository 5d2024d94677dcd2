"""Build trees as the import reads them from ZooKeeper's files."""

from coord.backup.zookeeper_import.old_tree import OldTree, OldZnode
from coord.core.state.znodes.acl import OPEN

FINGERPRINT = bytes(32)


def old(data: bytes = b"", owner: int = 0, cversion: int = 0, zxid: int = 1) -> OldZnode:
    return OldZnode(data, OPEN, zxid, zxid, 1000, 1000, 0, cversion, 0, owner, zxid)


def tree_with(znodes: dict[str, OldZnode], sessions: dict[int, int] | None = None) -> OldTree:
    tree = OldTree(sessions=dict(sessions or {}))
    for path, znode in ({path: old(zxid=0) for path in ("/", "/zookeeper", "/zookeeper/quota")} | znodes).items():
        assert tree.load(path, znode)
    return tree
