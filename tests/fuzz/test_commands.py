"""Any command from clients and members is either refused, or can be applied by all members."""

from collections.abc import Sequence
from random import Random

import msgspec
import pytest

from coord.core.raft.types import MemberId
from coord.core.state.cluster.members import Joining, MembersChange
from coord.core.state.log import commands
from coord.core.state.log.admission import InvalidCommand
from coord.core.state.log.command_bodies import (
    MAX_LEASE_TTL_MS,
    MAX_META_BYTES,
    MAX_NAME_LENGTH,
    Add,
    CheckChildren,
    Claim,
    Settle,
)
from coord.core.state.log.commands import BODIES, HEAD, CommandKind
from coord.core.state.subtrees.chain import MAX_DURATION_MS, LeaseRequest
from coord.core.state.znodes.acl import MAX_ID_LENGTH
from coord.core.state.znodes.znode import MAX_ZNODE_TTL_MS
from coord_protocol.errors import MarshallingError
from coord_protocol.extensions import MAX_NUMBER_LENGTH
from coord_protocol.queues import MAX_TEXT_LENGTH, Settlement
from tests.core.state.model import Model
from tests.core.state.random_commands import RandomCommands, encoded
from tests.core.state.world import adding, ensuring, settling
from tests.fuzz.commands import (
    CLAIM,
    MEMBER,
    TwoMachines,
    admit_at_once,
    apply_hostile_commands,
    as_sent,
    body_of,
    mutations,
    with_body,
)
from tests.fuzz.requests import serve_hostile_requests

pytestmark = pytest.mark.ci


def test_hostile_commands_are_refused_or_applied_in_time() -> None:
    """`python -m tests.fuzz` runs more seeds."""
    assert sum(apply_hostile_commands(seed) for seed in range(1, 26)) > 300


def test_hostile_requests_do_not_disturb_other_clients() -> None:
    """`python -m tests.fuzz` runs more seeds."""
    assert sum(serve_hostile_requests(seed) for seed in range(1, 21)) > 500


def test_leader_admits_all_commands_that_servers_make() -> None:
    """A refused block would block all clients of the member that forwards it."""
    model = Model()
    source = RandomCommands(Random(1), model)
    for zxid in range(1, 2000):
        command = source.command()
        model.do(zxid, command)

        block = commands.block(3, 1, 1, [encoded(command), numbered(CLAIM_ITEM), numbered(DELETE)])
        assert admit_at_once(block, 3) == (block, "")


@pytest.mark.parametrize(
    "block",
    [
        pytest.param(b"", id="nothing"),
        pytest.param(commands.block(2, 1, 1, [commands.close_session(1, 1)]), id="in the name of another member"),
        pytest.param(commands.block(3, 1, 1, [HEAD.pack(2, 0, 0, 0, 0, 0)]), id="no length, read for ever"),
        pytest.param(commands.block(3, 1, 1, [commands.close_session(1, 1)])[:-1], id="cut off"),
        pytest.param(commands.block(3, 1, 1, [commands.keep_alive([])] * 10_000), id="too many commands"),
        pytest.param(commands.block(3, 1, 1, [commands.set_data(1, 1, "/a", bytes(300_000), 0)] * 2), id="too long"),
    ],
)
def test_leader_refuses_invalid_blocks(block: bytes) -> None:
    with pytest.raises(InvalidCommand, match="member 3"):
        admit_at_once(block, 3)


DELETE = commands.delete(9, 9, "/a", -1)
CLAIM_ITEM = commands.claim(9, 9, "/a", Claim("holder", 0))


def numbered(command: bytes) -> bytes:
    return commands.numbered(command, 2, 1)


def with_path_length(command: bytes, length: int) -> bytes:
    return HEAD.pack(*HEAD.unpack_from(command)[:-1], length) + command[HEAD.size :]


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(HEAD.pack(77, HEAD.size, 9, 9, 0, 0), id="unknown kind"),
        pytest.param(commands.raise_feature_level(99, [1, 2, 3]), id="level of no release"),
        pytest.param(commands.init_cluster(1, b"secret"), id="secret of the cluster"),
        pytest.param(commands.announce(2, "a:1"), id="announcement of another member"),
        pytest.param(HEAD.pack(2, HEAD.size + 1, 9, 9, -1, 1) + b"\xff", id="path that is no text"),
        pytest.param(with_path_length(commands.keep_alive([(255, 255)]), 8), id="path length without a path"),
        pytest.param(with_path_length(commands.multi(9, 9, []), 8), id="multi with a path length"),
        pytest.param(commands.renew_read_lease(LeaseRequest(2, 0, 0, 1)), id="read lease of another member"),
        pytest.param(commands.hand_over(2, 0, 0), id="hand-over of another member"),
        pytest.param(with_path_length(commands.limit_state(1), 1), id="rare command with a path length"),
        pytest.param(with_path_length(commands.delete(9, 9, "/a", -1), -3), id="delete with null data"),
        pytest.param(with_body(commands.prune([]), b"\x81\xa5paths\x90\x00"), id="bytes after the body"),
        pytest.param(with_body(commands.prune([]), b"\x82" + b"\xa5paths\x90" * 2), id="repeated field"),
        pytest.param(with_body(commands.prune([]), b"\x81\xa1x" + b"\x91" * 100_000), id="deeply nested field"),
        pytest.param(with_body(commands.prune([]), b"\x81\xa5paths\xdd\xff\xff\xff\xff"), id="wrong length of a list"),
        pytest.param(
            with_body(commands.change_members(9, 9, MembersChange()), b"\x81\xa7leaving\xdd\xff\xff\xff\xff"),
            id="wrong length of a list without a limit",
        ),
        pytest.param(commands.prune(["/x"]).replace(b"/x", b"/\xff"), id="text that is not UTF-8"),
        pytest.param(numbered(numbered(DELETE)), id="numbered twice"),
        pytest.param(numbered(commands.recall(9, 9, 0)), id="numbered recall"),
        pytest.param(numbered(commands.close_session(9, 9)), id="numbered end of a session"),
        pytest.param(numbered(commands.change_members(9, 9, MembersChange())), id="numbered change of members"),
        pytest.param(numbered(commands.limit_state(1)), id="numbered command without a session"),
        pytest.param(numbered(with_path_length(DELETE, 3)), id="numbered invalid command"),
        pytest.param(with_path_length(numbered(DELETE), 1), id="number with a path length"),
        pytest.param(with_body(numbered(DELETE), bytes(16)), id="number without a command"),
        pytest.param(with_body(numbered(DELETE), bytes(16) + DELETE * 2), id="number with two commands"),
        pytest.param(with_body(numbered(DELETE), bytes(16) + DELETE[:-1]), id="number with a part of a command"),
        pytest.param(with_body(commands.multi(9, 9, []), bytes(4) + numbered(DELETE)), id="number in a multi"),
        pytest.param(with_body(commands.multi(9, 9, []), bytes(4) + CLAIM_ITEM), id="claim in a multi"),
        pytest.param(numbered(settling("/a")), id="settlement outside a multi"),
        pytest.param(adding("/a"), id="addition outside a multi"),
        pytest.param(ensuring("/a"), id="ensurePath outside a multi"),
        pytest.param(with_path_length(CLAIM_ITEM, -3), id="claim with null data"),
        pytest.param(with_path_length(CLAIM_ITEM, 100), id="claim with a path beyond its end"),
        pytest.param(CLAIM_ITEM.replace(b"/a", b"/\xff"), id="claim with a path that is no text"),
    ],
)
def test_invalid_command_is_replaced_and_rest_of_block_is_served(command: bytes) -> None:
    """Otherwise members with another release, and so with other limits, could not serve their clients."""
    before, after = commands.close_session(1, 1), commands.set_data(2, 2, "/a", b"1", -1)
    _, _, session, epoch, _, _ = HEAD.unpack_from(command)

    block, reason = admit_at_once(commands.block(3, 1, 7, [before, command, after]), 3)

    assert reason
    assert block == commands.block(3, 1, 7, [before, commands.refused(session, epoch), after])


def example_of(kind: int) -> bytes:
    """Return a valid command of a rare kind for new `TwoMachines`."""
    machines = TwoMachines()
    issuer = machines.session, machines.session
    examples = [
        commands.add_auth(*issuer, "digest", "bob:hash"),
        commands.name_session(*issuer, "name"),
        commands.lease_grant(*issuer, 1000, "name", b"meta"),
        commands.lease_revoke(*issuer, machines.lease),
        commands.end_lease(*issuer, machines.lease),
        commands.erase_history(*issuer),
        commands.recall(*issuer, 1),
        commands.add(*issuer, CLAIM, Add("1", "0", is_float=False)),
        commands.check_children(*issuer, "/a", CheckChildren(-1, {"missing": 0})),
        commands.check_lease(*issuer, machines.lease),
        commands.claim(*issuer, "/a", Claim("holder", 1000)),
        commands.settle(*issuer, CLAIM, Settle(Settlement.RETRY, 1000, "error")),
        commands.change_members(*issuer, MembersChange((Joining(MemberId(2), "b:1"),), (MEMBER,))),
        commands.create_session(1000, "10.0.0.1"),
        commands.attach_session(machines.session, 1000, "10.0.0.1"),
        commands.announce(MEMBER, "a:1", "a:2"),
        commands.give_up_change(1, "reason"),
        commands.raise_feature_level(1, [MEMBER]),
        commands.prune(["/a"]),
        commands.renew_read_lease(LeaseRequest(MEMBER, 1, 1000, 1000)),
        commands.limit_state(1000),
        commands.hand_over(MEMBER, 1, 0),
    ]
    return {command[0]: command for command in examples}[kind]


@pytest.mark.parametrize("kind", sorted(BODIES.keys() - {CommandKind.INIT_CLUSTER}))
def test_each_mutation_of_a_body_is_refused_or_applied_equally(kind: int) -> None:
    reasons = []
    for command in mutations(example_of(kind)):
        machines = TwoMachines()
        reasons.append(machines.forward(as_sent(command)))
        machines.check()

    assert any(reasons)
    assert not all(reasons)


# Pairs of a valid value and a similar invalid value.
INT64 = [(2**63 - 1, 2**63), (-(2**63), 2**64 - 1)]
TTL = [(0, -1), (MAX_LEASE_TTL_MS, MAX_LEASE_TTL_MS + 1)]
NAME = [("é" * MAX_NAME_LENGTH, "a" * (MAX_NAME_LENGTH + 1))]
IDENTITY = [("é" * MAX_ID_LENGTH, "a" * (MAX_ID_LENGTH + 1))]
PROVEN = {"scheme": IDENTITY, "subject": IDENTITY}
DELAY = [(0, -1), (MAX_ZNODE_TTL_MS, MAX_ZNODE_TTL_MS + 1)]
TEXT = [("é" * MAX_TEXT_LENGTH, "a" * (MAX_TEXT_LENGTH + 1))]
NUMBER = [("9" * MAX_NUMBER_LENGTH, "9" * (MAX_NUMBER_LENGTH + 1))]
BOUNDS: dict[CommandKind, dict[str, Sequence[tuple[object, object]]]] = {
    CommandKind.ADD_AUTH: {"scheme": IDENTITY, "name": IDENTITY},
    CommandKind.NAME_SESSION: {"name": NAME},
    CommandKind.LEASE_GRANT: {
        "ttl_ms": TTL,
        "name": NAME,
        "meta": [(bytes(MAX_META_BYTES), bytes(MAX_META_BYTES + 1))],
    },
    CommandKind.LEASE_REVOKE: {"lease": INT64},
    CommandKind.END_LEASE: {"lease": INT64},
    CommandKind.CHANGE_MEMBERS: {"version": INT64},
    CommandKind.RECALL: {"acknowledged": INT64},
    CommandKind.ADD: {"amount": NUMBER, "default": NUMBER},
    CommandKind.CLAIM: {"holder": TEXT, "retry_delay_ms": DELAY},
    CommandKind.SETTLE: {"how": [(0, -1), (4, 5)], "delay_ms": DELAY, "error": TEXT},
    CommandKind.CREATE_SESSION: {"timeout_ms": TTL, "address": NAME, "name": NAME, **PROVEN},
    CommandKind.ATTACH_SESSION: {"session": INT64, "timeout_ms": TTL, "address": NAME, **PROVEN},
    CommandKind.ANNOUNCE: {"directory": [(2**64 - 1, -1)], "level": [(0, -1), (2**32 - 1, 2**32)]},
    CommandKind.GIVE_UP_CHANGE: {"index": INT64},
    CommandKind.RAISE_FEATURE_LEVEL: {"level": [(0, -1)], "members": [([0], [-1]), ([2**32 - 1], [2**32])]},
    CommandKind.PRUNE: {"paths": [([""] * 1000, [""] * 100_000)]},
    CommandKind.RENEW_READ_LEASE: {
        "last_index": INT64,
        "previous_ms": INT64,
        "duration_ms": [(0, -1), (MAX_DURATION_MS, MAX_DURATION_MS + 1)],
    },
    CommandKind.LIMIT_STATE: {"max_bytes": INT64},
    CommandKind.HAND_OVER: {"applied_index": INT64, "leaves_at": INT64},
}


@pytest.mark.parametrize(("kind", "field"), [(kind, field) for kind, fields in BOUNDS.items() for field in fields])
def test_leader_admits_only_values_within_their_range(kind: CommandKind, field: str) -> None:
    example = example_of(kind)

    def is_admitted(value: object) -> bool:
        body = body_of(example)
        body[field if isinstance(body, dict) else BODIES[kind].__struct_fields__.index(field)] = value
        return not TwoMachines().forward(as_sent(with_body(example, msgspec.msgpack.encode(body))))

    for valid, invalid in BOUNDS[kind][field]:
        assert is_admitted(valid)
        assert not is_admitted(invalid)


@pytest.mark.parametrize("ttl_ms", [-1, MAX_LEASE_TTL_MS + 1, 2**64])
def test_server_creates_no_command_with_an_invalid_value(ttl_ms: int) -> None:
    """The leader's own commands enter the log without another check."""
    with pytest.raises(MarshallingError):
        commands.lease_grant(1, 1, ttl_ms, "", b"")
