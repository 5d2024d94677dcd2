"""Conversion of ZooKeeper's tree to the state of a new cluster. `test_real_zookeeper` tests the clients' view."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from coord.backup.bootstrap import bootstrap_member
from coord.backup.errors import BootstrapError
from coord.backup.validation import validate
from coord.backup.zookeeper_import.conversion import cache_results, convert
from coord.backup.zookeeper_import.files import LoadedTree
from coord.backup.zookeeper_import.old_tree import CONTAINER, OldTree, owner_for
from coord.cli.recovery.bootstrap import BootstrapPlan
from coord.core.state.machine import Machine
from coord.core.state.restore import RestoredCluster
from coord.core.state.znodes.acl import OPEN
from coord.core.state.znodes.znode import CONTAINER_EXPIRY
from coord.server.storage.files import RealFiles
from coord_protocol.requests import MAX_ZNODE_TTL_MS
from tests.backup.building import new_member
from tests.backup.zookeeper_import.old_trees import FINGERPRINT, old, tree_with
from tests.backup.zookeeper_import.sample_files import BOB, load_with_log, snapshot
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


@pytest.mark.parametrize("data", [b"data", b"", None])
def test_each_field_of_a_snapshots_znode_reaches_the_new_state(tmp_path: Path, data: bytes | None) -> None:
    base = snapshot().znode(
        "/ä", data, acl=2, zxid=1, mzxid=2, pzxid=3, time_ms=4, mtime_ms=5, version=6, cversion=7, aversion=8
    )

    machine, _ = convert(load_with_log(tmp_path, base=base.finished()).tree, 9, FINGERPRINT)

    znode = machine.znodes["/ä"]
    assert (znode.data, znode.acl) == (data, tuple(BOB))
    assert (znode.czxid, znode.mzxid, znode.pzxid, znode.ctime_ms, znode.mtime_ms) == (1, 2, 3, 4, 5)
    assert (znode.version, znode.creates, znode.aversion) == (6, 7, 8)


def test_acl_that_the_snapshot_lacks_is_not_guessed(tmp_path: Path) -> None:
    tree = load_with_log(tmp_path, base=snapshot().znode("/a", acl=7).finished()).tree
    cache_results(tree)  # a later transaction may still bring the ACL

    with pytest.raises(BootstrapError, match="the ACL of /a"):
        convert(tree, 9, FINGERPRINT)
    tree.set_acl("/a", OPEN, 1)
    assert convert(tree, 9, FINGERPRINT)[0].znodes["/a"].acl == OPEN


@pytest.mark.parametrize("ttl_ms", [1, 60_001, MAX_ZNODE_TTL_MS])
def test_znode_keeps_its_ttl(ttl_ms: int) -> None:
    machine, _ = convert(tree_with({"/t": old(owner=ttl_ms - (1 << 56))}), 9, FINGERPRINT)

    assert (machine.znodes["/t"].expiry, machine.znodes["/t"].owner) == (ttl_ms, 0)
    assert not machine.leases.table


def test_session_of_server_255_is_not_taken_for_a_ttl() -> None:
    """Both begin with the byte 0xff."""
    session = -(1 << 56) | 0x01_4711_0000_0001

    machine, _ = convert(tree_with({"/held": old(owner=session)}, {session: 3000}), 9, FINGERPRINT)

    assert (machine.znodes["/held"].expiry, machine.znodes["/held"].owner) == (0, session)


def test_each_session_with_an_id_and_a_timeout_is_imported(tmp_path: Path) -> None:
    """These sessions own no znodes."""
    base = snapshot({5: 30_000, -6: 1, 0: 30_000, 7: 0, 8: -1}).finished()

    machine, _ = convert(load_with_log(tmp_path, base=base).tree, 9, FINGERPRINT)

    assert machine.leases.imported == {5, -6}
    assert {lease.id: lease.ttl_ms for lease in machine.leases.table.values()} == {5: 30_000, -6: 1}


def test_state_does_not_depend_on_the_order_in_the_snapshot() -> None:
    """Each member may start from another snapshot. The sessions 8 and 16 collide in a small hash table."""
    znodes = {
        "/a": old(owner=8, zxid=3),
        "/c": old(owner=8, zxid=2),
        "/b": old(owner=8, zxid=2),
        "/d": old(owner=16),
        "/e": old(owner=8, zxid=4),
    }
    sessions = {8: 3000, 16: 4000}
    trees = [tree_with(znodes, sessions), tree_with(dict(reversed(znodes.items())), dict(reversed(sessions.items())))]

    for tree in trees:
        machine, _ = convert(tree, 9, FINGERPRINT)

        assert list(machine.leases.table) == [8, 16]
        assert list(machine.leases.table[8].znodes) == ["/b", "/c", "/a", "/e"]
        assert list(machine.znodes["/"].children or ()) == [*sorted(znodes), "/zookeeper"]


def test_trial_conversion_does_not_affect_the_final_one() -> None:
    """The validation of the trial removes a child. The final validation must find and report that child again."""
    tree = tree_with({"/a": old(cversion=2), "/a/valid": old(), "/a/in\0valid": old()})
    trial, _ = convert(tree, 9, FINGERPRINT)
    dropped = validate(trial)

    final, _ = convert(tree, 9, FINGERPRINT)

    assert [one.path for one in dropped] == ["/a/in\0valid"]
    assert validate(final) == dropped
    assert final.digest() == trial.digest()


def test_added_system_znodes_leave_their_parent_and_siblings_unchanged() -> None:
    tree = tree_with({"/zookeeper": old(cversion=4, zxid=3), "/zookeeper/quota": old(zxid=5)})

    machine, _ = convert(tree, 9, FINGERPRINT)

    parent = machine.znodes["/zookeeper"]
    assert set(parent.children or ()) == {"/zookeeper/quota", "/zookeeper/config", "/zookeeper/ext"}
    assert (parent.creates, parent.pzxid, machine.znodes["/zookeeper/quota"].czxid) == (4, 3, 5)


def test_fingerprint_differs_exactly_between_different_states() -> None:
    """Members with equal fingerprints form one cluster."""

    def fingerprint(sessions: dict[int, int], zxid: int = 9, digest: int = 1, snapshot: str = "snapshot.0") -> bytes:
        return LoadedTree(OldTree(sessions=sessions), zxid, Path(snapshot), None, None).fingerprint(digest)

    sessions = {1: 3000, 2: 4000}
    others = [
        fingerprint(sessions, zxid=10),
        fingerprint(sessions, digest=2),
        fingerprint({1: 3000, 3: 4000}),
        fingerprint({1: 3000, 2: 5000}),
    ]

    assert fingerprint(sessions) not in others
    assert fingerprint(sessions) == fingerprint({2: 4000, 1: 3000}, snapshot="snapshot.5")
