"""raiseCounters lets a copy continue with the numbers of its original, and never turns a counter back."""

import pytest

from coord.core.state import commands
from coord.core.state.machine import MultiDone, MultiFailed
from coord.core.state.znode import MAX_INT32
from coord_protocol.errors import Code
from coord_protocol.paths import MAX_SEQUENCE
from coord_protocol.records import ACL
from tests.core.state.world import MachineWorld, checking, creating, setting


def raising(path: str, version: int = -1, creates: int = -1) -> bytes:
    return commands.raise_counters(0, 0, path, version, creates)


@pytest.mark.parametrize(
    ("operations", "code"),
    [
        pytest.param([raising("/a", version=4)], Code.BAD_VERSION, id="lower version"),
        pytest.param([raising("/a", creates=6)], Code.BAD_VERSION, id="lower sequence"),
        pytest.param([raising("/a", MAX_INT32), setting("/a"), raising("/a", 4)], Code.BAD_VERSION, id="overflow"),
        pytest.param([raising("/a", creates=MAX_SEQUENCE + 1)], Code.BAD_ARGUMENTS, id="too high"),
        pytest.param([raising("/shared", creates=9)], Code.NO_AUTH, id="without ADMIN"),
        pytest.param([raising("/", creates=MAX_SEQUENCE)], Code.NO_AUTH, id="root"),
        pytest.param([raising("/zookeeper/quota", 9)], Code.BAD_ARGUMENTS, id="system"),
        pytest.param([raising("/a", 9, 9), creating("/a/b"), checking("/b", 0)], Code.NO_NODE, id="undone"),
    ],
)
def test_refused_multi_leaves_the_counters(operations: list[bytes], code: Code) -> None:
    world = MachineWorld()
    client = world.session()
    shared = commands.create(0, 0, "/shared", b"", [ACL(15, "world", "anyone")], 0)
    assert isinstance(client.multi(creating("/a"), raising("/a", 5, 7), shared, raising("/shared", 1)), MultiDone)

    outcome = client.multi(*operations)

    assert outcome == MultiFailed(len(operations) - 1, code, len(operations))
    assert (world.stat("/a").version, world.machine.znodes["/a"].creates) == (5, 7)
    assert not world.machine.tree.near_overflow
