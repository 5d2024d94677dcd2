"""ZooKeeper stores znodes that coord would refuse. `coord admin migrate` drops them, and says so."""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner

from coord.backup.errors import BootstrapError
from coord.backup.validation import DroppedItem, validate
from coord.backup.zookeeper_import.conversion import convert
from coord.backup.zookeeper_import.old_tree import CONTAINER, OldZnode, owner_for
from coord.cli.recovery.migrate import migrate
from coord.core.config import LARGEST_FRAME_BYTES
from coord.core.state.machine import Machine
from coord.core.state.znodes import system
from coord.core.state.znodes.acl import ADMIN, READ, SUPER, Acl, permits
from coord.core.state.znodes.quotas import LIMITS, QUOTA_PATH, STATS
from coord.core.state.znodes.tree import CONFIG_PATH, Tree
from coord_protocol.extensions import EXTENSIONS_PATH
from coord_protocol.paths import MAX_DEPTH, MAX_PATH_LENGTH, parent_of
from coord_protocol.policies import MAX_SUBTREE_DEPTH, POLICY_PATH
from coord_protocol.records import ACL, MAX_ACL_ENTRIES
from tests.backup.zookeeper_import.old_trees import FINGERPRINT, old, tree_with
from tests.backup.zookeeper_import.writing import SnapshotFile
from tests.core.state.invariants import check_invariants

POLICY = f"{POLICY_PATH}/app"
QUOTA = f"{QUOTA_PATH}/app"
COUNTER = b"kind=crdt type=counter"


def validated(znodes: Mapping[str, OldZnode]) -> tuple[Machine, list[DroppedItem]]:
    """Import these znodes, with empty parents where there are none."""
    paths = set(znodes)
    for path in znodes:
        while (path := parent_of(path)) != "/":
            paths.add(path)
    tree = tree_with({path: znodes.get(path) or old() for path in sorted(paths, key=len)})
    for znode in tree.znodes.values():
        znode.cversion = len(znode.children)
    machine, _ = convert(tree, 9, FINGERPRINT)
    dropped = validate(machine)
    check_invariants(machine)
    assert validate(machine) == [], "what is left is valid"
    return machine, dropped


def with_acl(acl: Acl) -> OldZnode:
    return replace(old(), acl=acl)


@pytest.mark.parametrize(
    ("path", "znode"),
    [
        ("/zookeeper/mine", old(b"data")),
        (f"{CONFIG_PATH}/child", old()),
        (f"{EXTENSIONS_PATH}/child", old()),
        (f"{POLICY_PATH}/zookeeper", old(b"reads=any")),
        (POLICY_PATH + "/a" * (MAX_SUBTREE_DEPTH + 1), old(b"reads=any")),
        (POLICY, old(b"no policy")),
        (POLICY, old(b"reads=any", owner=7)),
        (POLICY, old(b"reads=any", owner=CONTAINER)),
        (POLICY, old(b"reads=any", owner=owner_for(1000))),
        (f"{POLICY_PATH}/missing", old(COUNTER)),
        (QUOTA, old(b"data")),
        (QUOTA + LIMITS, old(b"count=many")),
        (QUOTA + LIMITS, old(b"count=%d" % 2**63)),
        (QUOTA + LIMITS, old(b"count=1", owner=7)),
        (f"{QUOTA}{LIMITS}/child", old()),
        (QUOTA_PATH + LIMITS, old(b"countHardLimit=0")),
        (f"{QUOTA_PATH}/zookeeper", old()),
    ],
)
def test_system_znode_that_a_server_refuses_is_dropped(path: str, znode: OldZnode) -> None:
    machine, dropped = validated({"/app": old(), path: znode})

    assert [(one.path, one.is_user_data) for one in dropped if one.what == "the znode"] == [(path, False)]
    assert path not in machine.znodes


@pytest.mark.parametrize("policy", [COUNTER, b"kind=crdt type=set"])
@pytest.mark.parametrize(
    "znodes", [{"/app": old(b"5")}, {"/app/child": old()}, {"/app": old(owner=7)}, {"/app": old(owner=CONTAINER)}]
)
def test_only_an_empty_persistent_subtree_becomes_a_crdt_subtree(policy: bytes, znodes: dict[str, OldZnode]) -> None:
    """ZooKeeper has no CRDT subtrees, also if a znode contains a number."""
    machine, dropped = validated({**znodes, POLICY: old(policy)})

    assert [one.path for one in dropped] == [POLICY]
    assert {path: machine.znodes[path].data for path in znodes} == {path: one.data for path, one in znodes.items()}


def test_subtree_with_data_keeps_its_chain_policy() -> None:
    machine, dropped = validated({"/app": old(b"5"), "/app/child": old(), POLICY: old(b"kind=chain")})

    assert (dropped, machine.znodes[POLICY].data) == ([], b"kind=chain")


def test_valid_policies_and_quotas_stay_below_dropped_data() -> None:
    machine, dropped = validated(
        {
            "/app/empty": old(),
            POLICY: old(b"no policy"),
            f"{POLICY}/empty": old(COUNTER),
            f"{POLICY}/empty/conflicting": old(b"reads=linearizable"),
            QUOTA: old(b"data"),
            QUOTA + LIMITS: old(b"count=5,bytes=-1"),
            QUOTA + STATS: old(b"no usage"),
        }
    )

    assert [(one.path, one.what) for one in dropped] == [
        (POLICY, "9 bytes of data"),
        (f"{POLICY}/empty/conflicting", "the znode"),
        (QUOTA, "4 bytes of data"),
        (QUOTA + STATS, "8 bytes of data"),
    ]
    assert machine.znodes[f"{POLICY}/empty"].data == COUNTER
    assert machine.znodes[QUOTA + STATS].data == b"count=2,bytes=0"


def test_oldest_policies_stay_if_there_are_too_many(monkeypatch: pytest.MonkeyPatch) -> None:
    """All members keep the same ones, whatever the order in their files is."""
    monkeypatch.setattr(system, "MAX_SYSTEM_ZNODES", 3)
    policies = [(f"{POLICY_PATH}/{name}", old(b"reads=any", zxid=9 - age)) for age, name in enumerate("abcde")]
    digests = set()

    for seed in range(3):
        tree = tree_with({POLICY_PATH: old(), **dict(Random(seed).sample(policies, len(policies)))})
        machine, _ = convert(tree, 9, FINGERPRINT)
        assert [one.path for one in validate(machine)] == [f"{POLICY_PATH}/a", f"{POLICY_PATH}/b"]
        digests.add(machine.digest())

    assert len(digests) == 1


@pytest.mark.parametrize("path", ["/zookeeper", QUOTA_PATH, CONFIG_PATH, EXTENSIONS_PATH])
@pytest.mark.parametrize("owner", [0, CONTAINER])
def test_foreign_data_in_the_servers_own_znodes_is_dropped(path: str, owner: int) -> None:
    machine, dropped = validated({path: old(b"foreign", owner)})

    assert [(one.path, one.what) for one in dropped] == [(path, "7 bytes of data")]
    assert (machine.znodes[path].data, machine.znodes[path].expiry) == (Tree().znodes[path].data, 0)


def test_ephemeral_znode_at_the_servers_own_path_does_not_end_with_its_session() -> None:
    machine, _ = validated({EXTENSIONS_PATH: replace(with_acl((ACL(31, "ip", "10.6.6.6"),)), owner=7)})

    assert machine.znodes[EXTENSIONS_PATH].owner == 0
    assert permits(machine.znodes[EXTENSIONS_PATH].acl, READ, ())


@pytest.mark.parametrize("path", ["/a" * (MAX_DEPTH + 1), "/" + "a" * MAX_PATH_LENGTH, "/a\nb", "/\U0001f600", "/a/.."])
def test_invalid_path_is_dropped_with_its_descendants(path: str) -> None:
    machine, dropped = validated({f"{path}/child": old(), f"{path}/held": old(owner=7)})

    assert [(one.path, one.what, one.is_user_data) for one in dropped] == [(path, "the znode and 2 below it", True)]
    assert parent_of(path) in machine.znodes


@pytest.mark.ci
def test_path_of_any_depth_is_dropped() -> None:
    _, dropped = validated({"/a" * 1500: old()})

    assert [one.path for one in dropped] == ["/a" * (MAX_DEPTH + 1)]


def test_data_that_fits_in_no_request_is_dropped() -> None:
    machine, dropped = validated({"/app": old(bytes(LARGEST_FRAME_BYTES + 1)), "/app/child": old()})

    assert [(one.path, one.is_user_data) for one in dropped] == [("/app", True)]
    assert (machine.znodes["/app"].data, machine.znodes["/app"].child_count) == (b"", 1)


@pytest.mark.parametrize(
    ("acl", "bob_may_read"),
    [
        ((ACL(31, "plugin", "bob"),), False),
        ((ACL(31, "auth", "bob:password"),), False),
        ((ACL(31, "world", "others"), ACL(31, "ip", "no address")), False),
        ((ACL(31, "digest", "a" * 2000 + ":hash"), ACL(READ, "sasl", "bob")), True),
        ((ACL(READ, "sasl", "bob"), *(ACL(31, "sasl", str(number)) for number in range(MAX_ACL_ENTRIES))), True),
        ((), False),
    ],
)
def test_invalid_acl_never_becomes_more_open(acl: Acl, bob_may_read: bool) -> None:
    machine, dropped = validated({"/app": with_acl(acl)})

    kept = machine.znodes["/app"].acl
    assert [(one.path, one.is_user_data) for one in dropped] == [("/app", True)]
    assert not permits(kept, 31, (("ip", "10.6.6.6"),))
    assert permits(kept, READ, (("sasl", "bob"),)) == bob_may_read
    assert permits(kept, ADMIN, (SUPER,))


def test_ephemeral_znode_with_children_is_refused() -> None:
    with pytest.raises(BootstrapError, match="the ephemeral znode /app has children"):
        validated({"/app": old(owner=7), "/app/child": old()})


@pytest.mark.parametrize("field", ["czxid", "mzxid", "pzxid", "ctime", "mtime"])
@pytest.mark.parametrize("value", [-1, 2**63 - 1])
def test_impossible_zxid_or_time_is_refused(field: str, value: int) -> None:
    znode = old()
    setattr(znode, field, value)

    with pytest.raises(BootstrapError, match="/app has a"):
        validated({"/app": znode})


@pytest.mark.parametrize("field", ["czxid", "mzxid", "pzxid"])
def test_zxid_just_after_the_last_transaction_is_refused(field: str) -> None:
    """Before ZooKeeper 3.6, such a zxid is the only sign that the end of the log is missing."""
    znode = old()
    setattr(znode, field, 10)

    with pytest.raises(BootstrapError, match="/app has a zxid"):
        validate(convert(tree_with({"/app": znode}), 9, FINGERPRINT)[0])
    assert validate(convert(tree_with({"/app": znode}), 10, FINGERPRINT)[0]) == []


def test_valid_values_at_the_limits_are_kept() -> None:
    znodes = {
        "/": old(b"data of the root"),
        "/largest": old(bytes(LARGEST_FRAME_BYTES)),
        "/null": replace(old(), data=None),
        "/crowded": with_acl(tuple(ACL(READ, "sasl", str(number)) for number in range(MAX_ACL_ENTRIES))),
        "/" + "b" * (MAX_PATH_LENGTH - 1): old(),
        **{"/a" * depth: old() for depth in range(1, MAX_DEPTH + 1)},
    }
    machine, _ = convert(tree_with(znodes), 9, FINGERPRINT)

    assert validate(machine) == []

    for path, znode in znodes.items():
        assert (machine.znodes[path].data, machine.znodes[path].acl) == (znode.data, znode.acl)


def test_acl_keeps_as_many_valid_entries_as_fit() -> None:
    valid = tuple(ACL(READ, "sasl", str(number)) for number in range(MAX_ACL_ENTRIES + 1))

    machine, _ = validated({"/app": with_acl((ACL(31, "plugin", "bob"), *valid))})

    assert machine.znodes["/app"].acl == valid[:MAX_ACL_ENTRIES]


def test_each_problem_is_repaired_also_below_a_repaired_znode() -> None:
    invalid_acl = (ACL(31, "plugin", "bob"),)
    znodes = {
        "/zookeeper2": replace(with_acl(invalid_acl), data=bytes(LARGEST_FRAME_BYTES + 1)),
        "/zookeeper2/child": with_acl(invalid_acl),
    }

    _, dropped = validated(znodes)

    assert [one.path for one in dropped] == ["/zookeeper2", "/zookeeper2", "/zookeeper2/child"]
    assert all(one.is_user_data for one in dropped)


def test_dropped_znode_leaves_its_parent_and_siblings_unchanged() -> None:
    """The parent's counter gives the next sequence number."""
    znodes = {"/app": old(b"parent", zxid=2), **{f"/app/{name}": old(b"child", zxid=3) for name in ("a", "b\0", "c")}}

    machine, _ = validated(znodes)

    parent = machine.znodes["/app"]
    assert (parent.data, parent.creates, parent.pzxid) == (b"parent", 3, 2)
    assert list(parent.children or ()) == ["/app/a", "/app/c"]


def test_invalid_znode_of_an_ended_session_needs_no_consent() -> None:
    """The new cluster deletes the znode anyway."""
    machine, _ = convert(tree_with({"/a\0": old(owner=7), "/b\0": old(owner=8)}, {8: 3000}), 9, FINGERPRINT)

    assert [one.path for one in validate(machine)] == ["/b\0"]


def test_ephemeral_znode_that_becomes_permanent_has_its_acl_validated() -> None:
    _, dropped = validated({CONFIG_PATH: replace(with_acl((ACL(31, "plugin", "bob"),)), owner=7)})

    assert [one.path for one in dropped] == [CONFIG_PATH]


@pytest.mark.parametrize("path", ["/zookeeper", QUOTA_PATH])
def test_servers_own_znode_keeps_its_acl_when_it_loses_its_data(path: str) -> None:
    """The data looks like a list of servers, which only /zookeeper/config may keep."""
    acl = (ACL(31, "sasl", "bob"),)

    machine, _ = validated({path: replace(with_acl(acl), data=b"server.1=zk1:2888:3888")})

    assert (machine.znodes[path].data, machine.znodes[path].acl) == (b"", acl)


def test_system_znode_at_a_refused_path_is_dropped_with_its_children() -> None:
    _, dropped = validated({"/zookeeper/mine": old(b"data"), "/zookeeper/mine/child": old()})

    assert [(one.path, one.what) for one in dropped] == [("/zookeeper/mine", "the znode and 1 below it")]


def test_odd_numbers_that_zookeeper_leaves_are_accepted() -> None:
    znodes = {
        CONFIG_PATH: replace(old(b"version=500000000"), mzxid=0x5_0000_0000),
        "/replayed": replace(old(zxid=5), mzxid=3, pzxid=3),
        "/overflowed": replace(old(cversion=-5), version=-5, aversion=-5),
    }

    assert validate(convert(tree_with(znodes), 9, FINGERPRINT)[0]) == []


def test_import_reports_what_it_drops_and_what_takes_effect(tmp_path: Path) -> None:
    znodes = {"/": b"", "/zookeeper": b"", "/app": b"text", "/large": bytes(1 << 20), POLICY_PATH: b"", POLICY: COUNTER}
    snapshot = SnapshotFile()
    for path, data in {**znodes, f"{POLICY_PATH}/large": b"reads=any"}.items():
        snapshot.znode(path, data)
    (tmp_path / "version-2").mkdir()
    (tmp_path / "version-2/snapshot.5").write_bytes(snapshot.finished())

    result = CliRunner().invoke(migrate, [str(tmp_path), "--log-dir", str(tmp_path), "--data", str(tmp_path / "new")])

    assert result.exit_code == 0
    assert f"dropped at {POLICY}: the znode, because the subtree /app must be empty" in result.stderr
    assert "/large now has the policy reads=any" in result.stderr
    assert "such as /large: raise limits.max_frame_bytes" in result.stderr


def test_import_warns_of_a_quota_that_its_znodes_fill_without_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In ZooKeeper, a limit on bytes allows any number of empty znodes."""
    monkeypatch.setattr("coord.core.state.znodes.quotas.BASE_OVERHEAD_BYTES", 0)
    snapshot = SnapshotFile()
    for path in ("/", "/zookeeper", "/app", "/app/a", QUOTA_PATH, QUOTA):
        snapshot.znode(path, b"")
    snapshot.znode(QUOTA + LIMITS, b"byteHardLimit=1000")
    (tmp_path / "version-2").mkdir()
    (tmp_path / "version-2/snapshot.5").write_bytes(snapshot.finished())

    result = CliRunner().invoke(migrate, [str(tmp_path), "--log-dir", str(tmp_path), "--data", str(tmp_path / "new")])

    assert "the 2 znodes of /app take more memory than its quota allows" in result.stderr
