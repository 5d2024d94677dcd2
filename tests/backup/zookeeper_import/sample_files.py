"""Small snapshots and transactions in ZooKeeper's formats."""

from pathlib import Path

from tests.backup.zookeeper_import.writing import OPEN, SnapshotFile

CREATE, DELETE, SET_DATA, SET_ACL, MULTI, CREATE2, CONTAINER_TYPE, DELETE_CONTAINER, TTL = (
    1,
    2,
    5,
    7,
    14,
    15,
    19,
    20,
    21,
)
BOB = [(31, "digest", "bob:hash")]


def snapshot(sessions: dict[int, int] | None = None) -> SnapshotFile:
    return SnapshotFile(sessions, {1: OPEN, 2: BOB}).znode("/", acl=1).znode("/zookeeper").znode("/zookeeper/quota")


def written(directory: Path, files: dict[str, bytes]) -> Path:
    (directory / "version-2").mkdir(exist_ok=True)
    for name, content in files.items():
        (directory / "version-2" / name).write_bytes(content)
    return directory
