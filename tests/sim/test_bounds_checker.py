"""The check of a server's memory (`tests.sim.checks.bounds`)."""

import pytest

from coord_protocol.errors import Code
from coord_protocol.policies import POLICY_PATH
from coord_protocol.records import OPEN_ACL_UNSAFE
from coord_protocol.requests import CreateMode, CreateRequest, OpCode
from tests.core.world import World
from tests.sim.checks import bounds


def test_paths_of_the_tree_do_not_count_as_other_data(monkeypatch: pytest.MonkeyPatch) -> None:
    """The router refers to the index of the policies, and that index refers to all znodes."""
    world = World(1)
    client = world.client()
    client.connect()
    znodes = {f"{POLICY_PATH}/a": b"reads=any"} | {f"/{number:04000}": b"" for number in range(10)}
    for path, data in znodes.items():
        code, _ = client.ask(OpCode.CREATE, CreateRequest(path, data, OPEN_ACL_UNSAFE, CreateMode.PERSISTENT))
        assert code == Code.OK
    monkeypatch.setattr(bounds, "MAX_CACHED_BYTES", 20_000)  # without servers, this is the whole limit for other data

    bounds.check_memory(world.parts[world.leader.member], servers=0)
