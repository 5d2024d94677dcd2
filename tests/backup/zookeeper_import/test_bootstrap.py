"""Conversion of ZooKeeper's tree to the state of a new cluster. `test_real_zookeeper` tests the clients' view."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from coord.backup.bootstrap import bootstrap_member
from coord.backup.errors import BootstrapError
from coord.backup.zookeeper_import.conversion import convert
from coord.backup.zookeeper_import.old_tree import CONTAINER, OldTree, owner_for
from coord.cli.recovery.bootstrap import BootstrapPlan
from coord.core.state.machine import Machine
from coord.core.state.restore import RestoredCluster
from coord.core.state.znodes.znode import CONTAINER_EXPIRY
from coord.server.storage.files import RealFiles
from tests.backup.building import new_member
from tests.backup.zookeeper_import.old_trees import FINGERPRINT, old, tree_with
from tests.core.state.invariants import check_invariants


def new_cluster(
    tree: OldTree, zxid: int, directory: Path, fingerprint: bytes = FINGERPRINT
) -> tuple[Machine, RestoredCluster]:
    machine, log_end = convert(tree, zxid, fingerprint)
    return machine, bootstrap_member(machine, log_end, new_member(), RealFiles(str(directory)))


@pytest.mark.parametrize("epoch", [0, 3000, 1 << 20, 1 << 28])
def test_zxids_continue_above_highest_epoch(tmp_path: Path, epoch: int) -> None:
    zxid = epoch << 32 | 77
    machine, restored = new_cluster(tree_with({"/a": old(zxid=zxid)}), zxid, tmp_path / "new")

    assert restored.log_id.index > zxid + (1 << 39)
    assert machine.znodes["/a"].czxid == zxid
    check_invariants(machine)


def test_impossible_epoch_is_refused() -> None:
    with pytest.raises(BootstrapError, match="impossibly high epoch"):
        convert(tree_with({}), 1 << 62, FINGERPRINT)


def test_deleted_root_is_refused() -> None:
    tree = tree_with({})
    tree.delete("/", 1)

    with pytest.raises(BootstrapError, match="root"):
        convert(tree, 1, FINGERPRINT)


def test_znode_without_known_acl_is_refused(tmp_path: Path) -> None:
    """Any ACL would be a guess."""
    lost = old()
    lost.acl = None

    with pytest.raises(BootstrapError, match="the ACL of /a is neither in the snapshot nor in a log"):
        convert(tree_with({"/a": lost}), 9, FINGERPRINT)


def test_only_znodes_without_a_session_are_deleted(tmp_path: Path) -> None:
    """Session ids of servers from 128 on are negative. A session may have ended before the snapshot reached its
    znode."""
    negative, ended = -(200 << 48), 0x100_0000_0000_0001
    znodes = {
        "/p": old(cversion=5),
        "/p/mine": old(owner=negative),
        "/p/left": old(owner=ended),
        "/c": old(owner=CONTAINER),
        "/t": old(owner=owner_for(1000)),
    }
    machine, restored = new_cluster(tree_with(znodes, {negative: 30_000}), 9, tmp_path / "new")

    assert restored.ended == 1
    assert list(machine.leases.table) == [negative]
    assert "/p/left" not in machine.znodes
    assert machine.znodes["/p/mine"].owner == negative
    assert {"/c": CONTAINER_EXPIRY, "/t": 1000}.items() <= {
        path: one.expiry for path, one in machine.znodes.items()
    }.items()
    assert list(machine.indexes.expirable) == ["/c", "/t"]
    assert "/zookeeper/config" in machine.znodes
    assert (machine.znodes["/p"].creates, machine.znodes["/p"].pzxid) == (5, restored.log_id.index - 1)
    check_invariants(machine)


def test_other_state_gives_other_cluster_id(tmp_path: Path) -> None:
    """The secret is not derived from the state, which a client may know."""
    trees = [tree_with({"/a": old()}) for _ in range(3)]
    fingerprints = [FINGERPRINT, FINGERPRINT, bytes([1]) * 32]
    one, same, other = [
        new_cluster(tree, 9, tmp_path / str(number), fingerprint)[1].cluster
        for number, (tree, fingerprint) in enumerate(zip(trees, fingerprints, strict=True))
    ]

    assert one == same
    assert one.id != other.id
    assert one.secret == b""


def test_written_directory_is_verified(tmp_path: Path) -> None:
    """The command must not report success for a directory that a server cannot load."""
    machine, log_end = convert(tree_with({"/a": old()}), 9, FINGERPRINT)
    root = machine.znodes["/"]
    machine.znodes["/"] = replace(root, child_count=root.child_count + 1)

    with pytest.raises(BootstrapError, match="/ should have 2 children"):
        BootstrapPlan(new_member(), tmp_path / "new").create_member(machine, log_end, [])


def test_quota_usage_is_counted_again(tmp_path: Path) -> None:
    """An ephemeral znode without a session is not counted, because it is deleted."""
    quota = "/zookeeper/quota/q"
    znodes = {
        "/q": old(b"12"),
        "/q/a": old(b"345"),
        "/q/held": old(b"gone", owner=7),
        quota: old(),
        f"{quota}/zookeeper_limits": old(b"count=5,bytes=-1"),
        f"{quota}/zookeeper_stats": old(b"count=0,bytes=0"),
    }

    machine, _ = new_cluster(tree_with(znodes), 9, tmp_path / "new")

    assert machine.znodes[f"{quota}/zookeeper_stats"].data == b"count=2,bytes=5"


def test_overflowed_child_counter_continues() -> None:
    machine, _ = convert(tree_with({"/a": old(cversion=-(2**31))}), 9, FINGERPRINT)

    assert machine.znodes["/a"].creates == 2**31
