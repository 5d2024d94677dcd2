"""Transactions have the same effect as in ZooKeeper, also on a snapshot that already has some of their changes."""

import struct
from dataclasses import replace
from pathlib import Path
from zlib import crc32

import pytest

from coord.backup.zookeeper_import.old_tree import CONTAINER, OldTree, OldZnode, owner_for
from coord.core.state.znodes.acl import OPEN
from coord_protocol.records import ACL
from coord_protocol.requests import MAX_ZNODE_TTL_MS
from tests.backup.zookeeper_import.old_trees import old, tree_with
from tests.backup.zookeeper_import.sample_files import (
    BOB,
    CLOSE_SESSION,
    CONTAINER_TYPE,
    CREATE,
    CREATE2,
    CREATE_SESSION,
    DELETE,
    ERROR,
    MULTI,
    SET_ACL,
    SET_DATA,
    TTL,
    load_with_log,
    snapshot,
)
from tests.backup.zookeeper_import.writing import acl, create, entry, multi, set_acl, set_data, text

BOBS_ACL = tuple(ACL(*one) for one in BOB)
NEW_ZNODE = text("/a") + text(b"data") + acl(BOB)
"""The fields with which all types of create begin."""


@pytest.mark.parametrize(
    ("type_", "body", "owner"),
    [
        pytest.param(CREATE, NEW_ZNODE + struct.pack(">?i", False, 4), 0, id="persistent"),
        pytest.param(CREATE, NEW_ZNODE + struct.pack(">?i", True, 4), -7, id="ephemeral"),
        pytest.param(CREATE2, NEW_ZNODE + struct.pack(">?i", True, 4), -7, id="create2"),
        pytest.param(MULTI, multi((CREATE, NEW_ZNODE + struct.pack(">?i", True, 4))), -7, id="multi"),
        pytest.param(CONTAINER_TYPE, NEW_ZNODE + struct.pack(">i", 4), CONTAINER, id="container"),
        pytest.param(TTL, NEW_ZNODE + struct.pack(">iq", 4, 1), owner_for(1), id="shortest TTL"),
        pytest.param(
            TTL, NEW_ZNODE + struct.pack(">iq", 4, MAX_ZNODE_TTL_MS), owner_for(MAX_ZNODE_TTL_MS), id="longest"
        ),
    ],
)
def test_create_sets_each_field_of_the_znode_and_its_parents_counters(
    tmp_path: Path, type_: int, body: bytes, owner: int
) -> None:
    tree = load_with_log(tmp_path, entry(1, type_, body, session=-7, time_ms=5000)).tree

    assert tree.znodes["/a"] == replace(old(b"data", owner, zxid=1), acl=BOBS_ACL, ctime=5000, mtime=5000)
    assert tree.znodes["/"] == OldZnode(b"", OPEN, 0, 0, 0, 0, 0, 4, 0, 0, 1, {"/zookeeper", "/a"})
    assert tree.ephemerals == ({-7: {"/a": None}} if owner == -7 else {})


@pytest.mark.parametrize(
    ("type_", "body", "changes"),
    [
        (SET_DATA, set_data("/a", None, 7), {"data": None, "version": 7, "mzxid": 1, "mtime": 5000}),
        (SET_DATA, set_data("/a", b"", -(2**31)), {"data": b"", "version": -(2**31), "mzxid": 1, "mtime": 5000}),
        (SET_ACL, set_acl("/a", BOB, 7), {"acl": BOBS_ACL, "aversion": 7}),
        (DELETE, text("/a/b"), {"children": set(), "pzxid": 1}),
    ],
    ids=["setData", "setData with an overflowed version", "setACL", "delete of a child"],
)
def test_transaction_changes_only_its_own_fields(
    tmp_path: Path, type_: int, body: bytes, changes: dict[str, object]
) -> None:
    """Versions come from the transaction. Counting them would count a change twice that the snapshot already has."""
    base = snapshot().znode("/a", b"old", version=2, cversion=3, aversion=4).znode("/a/b").finished()
    expected = load_with_log(tmp_path, base=base).tree.znodes["/a"]
    for field, value in changes.items():
        setattr(expected, field, value)

    found = load_with_log(tmp_path, entry(1, type_, body, time_ms=5000), base=base)

    assert found.tree.znodes["/a"] == expected


def test_operations_of_a_multi_are_applied_in_order(tmp_path: Path) -> None:
    body = multi((DELETE, text("/a")), (CREATE, create("/a", b"first", 2)), (SET_DATA, set_data("/a", b"last", 1)))

    found = load_with_log(tmp_path, entry(1, MULTI, body), base=snapshot().znode("/a").finished())

    assert found.tree.znodes["/a"].data == b"last"


@pytest.mark.parametrize("place", range(3))
def test_error_anywhere_in_a_multi_cancels_all_its_operations(tmp_path: Path, place: int) -> None:
    parts = [(CREATE, create("/a", b"", 1)), (CREATE, create("/b", b"", 2))]
    assert {"/a", "/b"} < load_with_log(tmp_path, entry(1, MULTI, multi(*parts))).tree.znodes.keys()
    parts.insert(place, (ERROR, struct.pack(">i", -101)))

    found = load_with_log(tmp_path, entry(1, MULTI, multi(*parts)))

    assert (found.zxid, found.tree) == (1, load_with_log(tmp_path).tree)


def test_log_opens_renews_and_closes_each_session_separately(tmp_path: Path) -> None:
    base = snapshot({6: 1000, 7: 2000, 8: 3000}).znode("/of7", owner=7).znode("/of8", owner=8).finished()

    found = load_with_log(
        tmp_path,
        entry(1, CREATE_SESSION, struct.pack(">i", 4000), session=9),
        entry(2, CREATE_SESSION, struct.pack(">i", 5000), session=6),
        entry(3, CLOSE_SESSION, struct.pack(">i", 0), session=7),
        base=base,
    )

    assert found.tree.sessions == {6: 5000, 8: 3000, 9: 4000}
    assert found.tree.ephemerals == {8: {"/of8": None}}
    assert found.tree.znodes["/"].children == {"/zookeeper", "/of8"}


@pytest.mark.parametrize("deletes", [False, True], ids=["replaced", "deleted and created"])
def test_closed_session_does_not_delete_a_later_znode_at_the_same_path(deletes: bool) -> None:
    tree = tree_with({"/lock": old(owner=7)}, {7: 3000, 8: 3000})
    if deletes:
        tree.delete("/lock", 2)
    tree.create("/lock", b"", OPEN, owner=8, parent_cversion=2, zxid=3, time_ms=0)

    tree.close_session(7, [], 4)

    assert tree.znodes["/lock"].owner == 8


@pytest.mark.parametrize(
    ("type_", "body"), [(CREATE, create("/a", b"", 1)), (DELETE, text("/a"))], ids=["create", "delete"]
)
def test_create_and_delete_remove_descendants_from_later_transactions(tmp_path: Path, type_: int, body: bytes) -> None:
    base = snapshot().znode("/a", zxid=5).znode("/a/b", zxid=6).znode("/a/b/c", zxid=7, owner=9).znode("/ab").finished()

    tree = load_with_log(tmp_path, entry(1, type_, body), base=base).tree

    assert {"/a/b", "/a/b/c", "/ab"} & tree.znodes.keys() == {"/ab"}
    assert not any(tree.ephemerals.values())


@pytest.mark.parametrize(
    ("type_", "body"),
    [(CREATE, create("/a/b", b"", 2)), (CREATE, create("/a/b", b"", 3)), (DELETE, text("/a/b"))],
    ids=["earlier create", "latest create", "delete"],
)
def test_parents_counters_never_decrease(tmp_path: Path, type_: int, body: bytes) -> None:
    """The snapshot has the parent as it was at the later zxid 9."""
    base = snapshot().znode("/a", cversion=3, pzxid=9).finished()

    tree = load_with_log(tmp_path, entry(1, type_, body), base=base).tree

    assert (tree.znodes["/a"].cversion, tree.znodes["/a"].pzxid) == (3, 9)
    assert ("/a/b" in tree.znodes) == (type_ == CREATE)


def test_changes_below_a_znode_that_the_snapshot_lacks_have_no_effect(tmp_path: Path) -> None:
    """The znode /gone was deleted before the snapshot reached it."""
    found = load_with_log(
        tmp_path,
        entry(1, CREATE, create("/gone/a", b"", 1, ephemeral=True)),
        entry(2, SET_DATA, set_data("/gone/a", b"", 1)),
        entry(3, SET_ACL, set_acl("/gone/a", BOB, 1)),
        entry(4, DELETE, text("/gone/b")),
    )

    assert (found.zxid, found.tree) == (4, load_with_log(tmp_path).tree)


def test_digest_of_an_empty_tree_is_the_value_that_zookeeper_logs() -> None:
    assert OldTree.empty().digest() == 1371985504


def test_digest_covers_each_field_of_each_znode_except_below_zookeeper() -> None:
    """The expected value follows ZooKeeper's `DigestCalculator`."""
    znode = OldZnode(
        b"data", OPEN, czxid=1, mzxid=2, pzxid=3, ctime=4, mtime=5, version=6, cversion=7, aversion=8, owner=9
    )
    stat = struct.pack(">qqqqqiiiq", *range(1, 10))

    tree = tree_with({"/zookeeper2": znode, "/null": replace(znode, data=None), "/zookeeper/config": old()})

    assert tree.digest() == tree_with({}).digest() + crc32(b"/zookeeper2data" + stat) + crc32(b"/null" + stat)


@pytest.mark.parametrize(
    ("in_snapshot", "in_log", "expected"),
    [
        pytest.param((2, 2, 50), [(2, 10), (2, 20), (2, 30)], 30, id="after the snapshot's end"),
        pytest.param((2, 2, 50), [(2, 10), (2, 20)], 20, id="at the snapshot's end"),
        pytest.param((2, 2, 50), [(2, 10), None], 50, id="none at the snapshot's end"),
        pytest.param((1, 2, 50), [(2, 10), None], None, id="none after the snapshot's end"),
        pytest.param((1, 2, 50), [(2, 10), (3, 20)], None, id="other version in the log"),
        pytest.param((1, 3, 50), [None], None, id="other version in the snapshot"),
        pytest.param((0, 2, 50), [], None, id="snapshot without a zxid"),
    ],
)
def test_recorded_digest_belongs_to_the_last_transaction(
    tmp_path: Path, in_snapshot: tuple[int, int, int], in_log: list[tuple[int, int] | None], expected: int | None
) -> None:
    """The snapshot has zxid, version and digest. A transaction has version and digest."""
    digests = [b"" if digest is None else struct.pack(">iq", *digest) for digest in in_log]
    entries = [entry(zxid, DELETE, text("/a") + digest) for zxid, digest in enumerate(digests, 1)]

    found = load_with_log(tmp_path, *entries, base=snapshot().finished(digest=in_snapshot))

    assert found.recorded_digest == expected
