"""Small snapshots and transactions in ZooKeeper's formats."""

import struct
from pathlib import Path

from coord.backup.zookeeper_import.files import LoadedTree, ServerFiles
from tests.backup.zookeeper_import.writing import OPEN, SnapshotFile, log_file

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
CHECK, RECONFIG, ERROR, CREATE_SESSION, CLOSE_SESSION = 13, 16, -1, -10, -11
TIMEOUT = struct.pack(">i", 30_000)
BOB = [(31, "digest", "bob:hash")]


def snapshot(sessions: dict[int, int] | None = None) -> SnapshotFile:
    return SnapshotFile(sessions, {1: OPEN, 2: BOB}).znode("/", acl=1).znode("/zookeeper").znode("/zookeeper/quota")


def written(directory: Path, files: dict[str, bytes]) -> Path:
    (directory / "version-2").mkdir(exist_ok=True)
    for name, content in files.items():
        (directory / "version-2" / name).write_bytes(content)
    return directory


def read(directory: Path, logs: Path | None = None) -> LoadedTree:
    return ServerFiles(directory, logs).read()


def load_with_log(directory: Path, *entries: bytes, base: bytes | None = None) -> LoadedTree:
    base = snapshot().finished() if base is None else base
    return read(written(directory, {"snapshot.0": base, "log.1": log_file(*entries)}))
