"""Any command from clients and members is either refused, or can be applied by all members."""

from random import Random

import pytest

from coord.tree import commands
from coord.tree.admission import Inadmissible
from coord.tree.chain import MAX_DURATION_MS, LeaseRequest
from coord.tree.commands import HEAD
from tests.fuzz.commands import admit_at_once, apply_hostile_commands
from tests.fuzz.requests import serve_hostile_requests
from tests.tree.history import History, encoded
from tests.tree.model import Model


def test_hostile_commands_are_refused_or_applied_in_time() -> None:
    """`python -m tests.fuzz` runs more seeds."""
    assert sum(apply_hostile_commands(seed) for seed in range(1, 26)) > 300


@pytest.mark.ci
def test_hostile_requests_do_not_disturb_other_clients() -> None:
    """`python -m tests.fuzz` runs more seeds."""
    assert sum(serve_hostile_requests(seed) for seed in range(1, 21)) > 500


def test_leader_admits_all_commands_that_servers_make() -> None:
    """A refused block would block all clients of the member that forwards it."""
    model = Model()
    history = History(Random(1), model)
    for zxid in range(1, 2000):
        command = history.command()
        model.do(zxid, command)

        block = commands.block(3, 1, 1, [encoded(command)])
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
    with pytest.raises(Inadmissible, match="member 3"):
        admit_at_once(block, 3)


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
        pytest.param(commands.renew_read_lease(LeaseRequest(3, 0, 0, MAX_DURATION_MS + 1)), id="long read lease"),
    ],
)
def test_invalid_command_is_replaced_and_rest_of_block_is_served(command: bytes) -> None:
    """Otherwise members with another release, and so with other limits, could not serve their clients."""
    before, after = commands.close_session(1, 1), commands.set_data(2, 2, "/a", b"1", -1)
    _, _, session, epoch, _, _ = HEAD.unpack_from(command)

    block, reason = admit_at_once(commands.block(3, 1, 7, [before, command, after]), 3)

    assert reason
    assert block == commands.block(3, 1, 7, [before, commands.refused(session, epoch), after])
