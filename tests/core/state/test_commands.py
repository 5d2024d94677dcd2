"""Encoding of the log. Logs on disk must stay readable, so these tests contain the expected bytes."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.core.state.cluster.members import Joining, MembersChange
from coord.core.state.log import commands
from coord.core.state.log.command_bodies import Add, Claim, Settle
from coord.core.state.log.commands import CommandKind
from coord.core.state.machine import Created, Machine
from coord.core.state.subtrees.chain import LeaseRequest
from coord.core.state.znodes.watches import Watches
from coord_protocol.queues import Settlement
from tests.core.state.world import ANYONE, HERE, MachineWorld, batch_of

HEAD_OF_SESSION_3_EPOCH_5 = "0300000000000000 0500000000000000"


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (
            commands.create(3, 5, "/a", b"hi", ANYONE, 2),
            f"00 21000000 {HEAD_OF_SESSION_3_EPOCH_5} 02000000 02000000 2f61 6869",
        ),
        (
            commands.create(3, 5, "/a", None, ((1, "ip", "::"),), 0, lease=9),
            f"00 3b000000 {HEAD_OF_SESSION_3_EPOCH_5} 00010000 fdffffff 2f61"
            "0900000000000000 10000000 01000000 02000000 6970 02000000 3a3a",
        ),
        (
            commands.create(3, 5, "/a", b"", (), 0),
            f"00 2c000000 {HEAD_OF_SESSION_3_EPOCH_5} 00010000 02000000 2f61 0000000000000000 01000000 00",
        ),
        (
            commands.delete(3, 5, "/a", -1),
            f"01 1f000000 {HEAD_OF_SESSION_3_EPOCH_5} ffffffff 02000000 2f61",
        ),
        (
            commands.set_data(3, 5, "/a", b"hi", 7),
            f"02 21000000 {HEAD_OF_SESSION_3_EPOCH_5} 07000000 02000000 2f61 6869",
        ),
        (
            commands.set_data(3, 5, "/a", None, 7),
            f"02 1f000000 {HEAD_OF_SESSION_3_EPOCH_5} 07000000 fdffffff 2f61",
        ),
        (
            commands.set_acl(3, 5, "/a", ANYONE, 7),
            f"03 1f000000 {HEAD_OF_SESSION_3_EPOCH_5} 07000000 02000000 2f61",
        ),
        (
            commands.check(3, 5, "/a", 7),
            f"04 1f000000 {HEAD_OF_SESSION_3_EPOCH_5} 07000000 02000000 2f61",
        ),
        (
            commands.multi(3, 5, [(13, commands.check(0, 0, "/", 7))]),
            f"05 3f000000 {HEAD_OF_SESSION_3_EPOCH_5} 0000000000000000"
            f"0d000000 04 1e000000 {bytes(16).hex()} 07000000 01000000 2f",
        ),
        (
            commands.close_session(3, 5),
            f"06 1d000000 {HEAD_OF_SESSION_3_EPOCH_5} 0000000000000000",
        ),
        (
            commands.name_session(3, 5, "n"),
            f"08 25000000 {HEAD_OF_SESSION_3_EPOCH_5} 0000000000000000 81 a46e616d65 a16e",
        ),
        (
            commands.lease_keep_alive(3, 5, [1, 2]),
            f"0a 2d000000 {HEAD_OF_SESSION_3_EPOCH_5} 0000000000000000 0100000000000000 0200000000000000",
        ),
        (
            commands.numbered(commands.delete(3, 5, "/", 7), 9, 8),
            f"10 4b000000 {HEAD_OF_SESSION_3_EPOCH_5} 0000000000000000 0900000000000000 0800000000000000"
            f"01 1e000000 {HEAD_OF_SESSION_3_EPOCH_5} 07000000 01000000 2f",
        ),
        (
            commands.add(3, 5, "/", Add("1", "0", is_float=False)),
            f"13 24000000 {HEAD_OF_SESSION_3_EPOCH_5} 00000000 01000000 2f 93 a131 a130 c2",
        ),
        (
            commands.claim(3, 5, "/", Claim("h", 7)),
            f"14 23000000 {HEAD_OF_SESSION_3_EPOCH_5} 00000000 01000000 2f 93 a168 07 c2",
        ),
        (
            commands.settle(3, 5, "/", Settle(Settlement.TO_DEAD, 7, "e")),
            f"15 23000000 {HEAD_OF_SESSION_3_EPOCH_5} 00000000 01000000 2f 93 03 07 a165",
        ),
        (
            commands.keep_alive([(3, 5)]),
            f"22 2d000000 {bytes(24).hex()} {HEAD_OF_SESSION_3_EPOCH_5}",
        ),
        (
            commands.block(1, 2, 3, [b"ab", b"c"]),
            "01000000 0200000000000000 0300000000000000 02000000 03000000 616263",
        ),
        (commands.batch_data(2, 3, [b"x", b"y"]), "03 0200000000000000 0300000000000000 00 7879"),
    ],
)
def test_encoding_on_disk_does_not_change(command: bytes, expected: str) -> None:
    """Commands in the log are versioned. If one of these encodings must change, see
    `coord.core.state.log.feature_levels`."""
    assert command == bytes.fromhex(expected)


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (commands.add_auth(3, 5, "ip", "é"), {"scheme": "ip", "name": "é"}),
        (commands.lease_grant(3, 5, 1000, "n", None), {"ttl_ms": 1000, "name": "n", "meta": b""}),
        (commands.lease_revoke(3, 5, 1), {"lease": 1}),
        (commands.end_lease(3, 5, 1), {"lease": 1}),
        (
            commands.change_members(3, 5, MembersChange((Joining(HERE.member, "a"),))),
            {
                "joining": [[1, "a", False, "", ""]],
                "leaving": [],
                "version": -1,
                "is_whole": False,
                "needs_hand_over": False,
                "is_reconfig": False,
            },
        ),
        (
            commands.create_session(1000, "a", "n", ("s", "i")),
            {"timeout_ms": 1000, "address": "a", "name": "n", "scheme": "s", "subject": "i"},
        ),
        (
            commands.attach_session(3, 1000, "a", ("s", "i")),
            {"session": 3, "timeout_ms": 1000, "address": "a", "scheme": "s", "subject": "i"},
        ),
        (commands.init_cluster(2**64 - 1, b"s"), {"cluster_id": 2**64 - 1, "secret": b"s", "closed_root": False}),
        (
            commands.announce(2, "c", "p", 7, 3),
            {
                "member": 2,
                "client": "c",
                "peer": "p",
                "directory": 7,
                "is_published": False,
                "level": 3,
                "avoids_leadership": False,
            },
        ),
        (commands.give_up_change(7, "r"), {"index": 7, "reason": "r"}),
        (commands.raise_feature_level(3, [1, 2]), {"level": 3, "members": [1, 2]}),
        (commands.prune(["/a"]), {"paths": ["/a"]}),
        (
            commands.renew_read_lease(LeaseRequest(1, 2, 3, 4)),
            {"member": 1, "last_index": 2, "previous_ms": 3, "duration_ms": 4},
        ),
        (commands.recall(3, 5, 7), {"acknowledged": 7}),
        (commands.limit_state(7), {"max_bytes": 7}),
        (commands.hand_over(1, 2, 3), {"member": 1, "applied_index": 2, "leaves_at": 3}),
    ],
)
def test_fields_of_rare_commands_do_not_change(command: bytes, expected: dict[str, object]) -> None:
    """The names and the order of the fields are stored on disk."""
    assert command[commands.HEAD.size :] == msgspec.msgpack.encode(expected)


def test_kinds_keep_their_numbers() -> None:
    """The numbers are stored on disk. Kinds below 32 need a session."""
    assert {kind.name: kind.value for kind in CommandKind} == {
        "CREATE": 0,
        "DELETE": 1,
        "SET_DATA": 2,
        "SET_ACL": 3,
        "CHECK": 4,
        "MULTI": 5,
        "CLOSE_SESSION": 6,
        "ADD_AUTH": 7,
        "NAME_SESSION": 8,
        "LEASE_GRANT": 9,
        "LEASE_KEEP_ALIVE": 10,
        "LEASE_REVOKE": 11,
        "END_LEASE": 12,
        "CHANGE_MEMBERS": 13,
        "RAISE_SEQUENCE": 14,
        "ERASE_HISTORY": 15,
        "NUMBERED": 16,
        "RECALL": 17,
        "ENSURE_PATH": 18,
        "ADD": 19,
        "CLAIM": 20,
        "SETTLE": 21,
        "CREATE_DELAYED": 22,
        "CHECK_CHILDREN": 23,
        "CHECK_LEASE": 24,
        "CREATE_SESSION": 32,
        "ATTACH_SESSION": 33,
        "KEEP_ALIVE": 34,
        "INIT_CLUSTER": 35,
        "ANNOUNCE": 36,
        "GIVE_UP_CHANGE": 37,
        "RAISE_FEATURE_LEVEL": 38,
        "PRUNE": 39,
        "MERGE": 40,
        "RENEW_READ_LEASE": 41,
        "LIMIT_STATE": 42,
        "HAND_OVER": 43,
    }


def test_multi_accepts_only_znode_operations() -> None:
    """The client's server refuses other operations before this function is called."""
    with pytest.raises(AssertionError, match="a multi contains only"):
        commands.multi(3, 5, [(0, commands.close_session(3, 5))])


def test_block_head_returns_origin_and_count() -> None:
    """A leader checks it before it accepts a block."""
    block = commands.block(2**32 - 1, 2**64 - 1, 2**63, [b"x", b"y", b"z"])

    assert commands.block_head(block) == (2**32 - 1, 2**64 - 1, 2**63, 3)


names = st.text(st.characters(exclude_categories=["Cs"], max_codepoint=0xD7FF, exclude_characters="/"), min_size=1)


@pytest.mark.ci
@given(
    name=names.filter(lambda name: name not in (".", "..")),
    data=st.none() | st.binary(max_size=300),
    acl=st.lists(
        st.tuples(st.integers(-(2**31), 2**31 - 1), st.just("digest"), st.just("a:b") | st.just("é:\0"))
        | st.just((31, "world", "anyone")),
        min_size=1,
        max_size=3,
        unique=True,
    ),
    has_lease=st.booleans(),
)
def test_create_survives_encoding(
    name: str, data: bytes | None, acl: list[tuple[int, str, str]], has_lease: bool
) -> None:
    """The command is encoded here and decoded by the machine, with any combination of path, data, ACL and lease."""
    world = MachineWorld()
    client = world.session()
    lease = client.grant() if has_lease else 0

    outcome = client.create(f"/{name}", data, acl, lease=lease)

    if isinstance(outcome, Created):
        znode = world.znode(f"/{name}")
        assert (znode.data, znode.acl, znode.owner) == (data, tuple(acl), lease)
    else:
        assert any(character < " " or "\x7f" <= character <= "\x9f" for character in name)


@pytest.mark.ci
@given(st.binary(max_size=80))
def test_data_is_copied_out_of_entry_batch(data: bytes) -> None:
    """A znode with a few bytes must not keep a whole entry batch in memory."""
    machine = Machine(Watches(lambda *event: None))
    encoded = [commands.create_session(1_000, "10.0.0.1"), commands.create(1, 1, "/a", data, ANYONE, 0)]
    run = batch_of(1, 2, 0, 0, [commands.block(*HERE, 1, encoded)])

    machine.apply(run, HERE, lambda zxid, outcome: None)

    assert type(machine.znodes["/a"].data) is bytes
    assert machine.znodes["/a"].data == data
