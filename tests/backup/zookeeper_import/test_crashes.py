"""Two rounds of `python -m tests.backup.zookeeper_import`, and files with which ZooKeeper itself does not start."""

import struct
from pathlib import Path

import pytest

from coord.backup.zookeeper_import.files import ServerFiles
from tests.backup.zookeeper_import.crashes import compare_trees, crash
from tests.backup.zookeeper_import.keeper import client_of, zookeeper
from tests.backup.zookeeper_import.writing import SnapshotFile, create, entry, log_file, set_data, text

pytestmark = [pytest.mark.e2e, pytest.mark.needs("zookeeper")]

CREATE, SET_DATA, CHECK = 1, 5, 13
BOB = [(31, "digest", "bob:hash")]


def snapshot() -> SnapshotFile:
    return SnapshotFile().znode("/").znode("/zookeeper").znode("/zookeeper/quota")


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.slow)])
def test_import_after_kill_under_load_equals_zookeepers_tree(tmp_path: Path, seed: int) -> None:
    done = crash(tmp_path, seed)

    assert done.differences == ()
    assert done.znodes > 50
    assert done.snapshots > 1


def test_import_equals_zookeepers_tree_when_the_kill_left_an_empty_log(tmp_path: Path) -> None:
    left = tmp_path / "zookeeper"
    with zookeeper(left) as keeper, client_of(keeper.address) as client:
        client.create("/a", b"written")
    next_zxid = ServerFiles(left, None).read().zxid + 1
    empty_log = f"version-2/log.{next_zxid:x}"
    (left / empty_log).touch()

    done = compare_trees(left, tmp_path, form={})

    assert done.differences == ()
    assert (tmp_path / "copy" / empty_log).exists(), "the import gets the files as the kill left them"


@pytest.mark.parametrize(
    ("base", "last", "error"),
    [
        # ZOOKEEPER-2623, fixed in 3.8.5 and 3.9.3: a client sent a check outside of a multi.
        (snapshot().finished(), entry(4, CHECK, text("/a") + struct.pack(">i", 0)), "Unsupported Txn"),
        # ZOOKEEPER-4846, fixed in 3.8.5 and 3.9.4: a znode in the snapshot uses an ACL that was created after its
        # start.
        (
            snapshot().znode("/a", acl=7, zxid=3).finished(),
            entry(4, SET_DATA, set_data("/a", b"", 1)),
            "Failed to fetch acls",
        ),
    ],
    ids=["check", "ACL"],
)
def test_files_that_stop_zookeeper_from_starting_are_imported(
    tmp_path: Path, base: bytes, last: bytes, error: str
) -> None:
    made = entry(3, CREATE, create("/a", b"", 1, entries=BOB))
    (tmp_path / "version-2").mkdir()
    (tmp_path / "version-2" / "snapshot.2").write_bytes(base)
    (tmp_path / "version-2" / "log.3").write_bytes(log_file(made, last))

    with pytest.raises(AssertionError, match=error), zookeeper(tmp_path):
        pass
    found = ServerFiles(tmp_path, None).read()

    assert (found.zxid, found.tree.znodes["/a"].acl) == (4, tuple(BOB))
