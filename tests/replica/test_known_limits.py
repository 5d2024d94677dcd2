"""The known limits that SECURITY.md states for CRDT subtrees.

Each test shows a weakness. If a test fails because its weakness is gone, remove the test and its statement.
"""

import pytest

from coord.replica.inputs import Audited
from coord.tree.acl import OPEN
from coord_protocol.errors import Code
from coord_protocol.extensions import MergedRequest
from coord_protocol.frames import MAX_FRAME_BYTES
from coord_protocol.policies import POLICY_PATH
from coord_protocol.requests import CreateRequest, OpCode
from tests.chain.world import joined
from tests.replica.test_merged import merged_world
from tests.replica.world import Client, World


def create(client: Client, path: str, data: bytes = b"") -> int:
    return client.ask(OpCode.CREATE, CreateRequest(path, data, OPEN, 0))[0]


@pytest.mark.parametrize("policy", [b"kind=crdt type=register"])
def test_hard_quota_does_not_hold_in_the_subtree(policy: bytes) -> None:
    world = World()
    client = joined(world, 1)
    for path in "/a", "/a/b", "/zookeeper/quota/a", POLICY_PATH, f"{POLICY_PATH}/a":
        assert create(client, path) == Code.OK
    limits = b"count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=2"
    assert create(client, "/zookeeper/quota/a/zookeeper_limits", limits) == Code.OK
    assert create(client, "/zookeeper/quota/a/zookeeper_stats", b"count=0,bytes=0") == Code.OK
    assert create(client, "/a/plain") == Code.QUOTA_EXCEEDED

    assert create(client, f"{POLICY_PATH}/a/b", policy) == Code.OK
    world.pass_time(3.0, step=0.05)

    assert {create(client, f"/a/b/{number}", b"text") for number in range(5)} == {Code.OK}


def test_merged_register_grows_beyond_the_size_of_a_request() -> None:
    """A write that claims to have seen no other text adds its text to the register."""
    world = merged_world("register", 1)
    client = joined(world, 1)

    for _ in range(3):
        assert client.ask(OpCode.MERGED, MergedRequest("/m", b"x" * 500_000, None, 0, 0, b"{}"))[0] == Code.OK
    world.pass_time(0.5, step=0.05)

    assert len(world.leader.machine.znodes["/m"].data or b"") > MAX_FRAME_BYTES


def test_merged_znode_is_created_without_an_audit_record() -> None:
    """The client sends the body of a create with an opcode that is not audited."""
    world = World(audit=True)
    client = joined(world, 1)
    for path, data in ("/m", b""), (POLICY_PATH, b""), (f"{POLICY_PATH}/m", b"kind=crdt type=counter"):
        assert create(client, path, data) == Code.OK
    world.events.clear()

    client.request(OpCode.NAME_SESSION, CreateRequest("/m/hidden", b"+1", OPEN, 0))
    with pytest.raises(KeyError):  # a real server logs the error, and closes the connection
        world.settle()
    world.pass_time(0.5, step=0.05)

    assert "/m/hidden" in world.leader.machine.znodes
    assert not any(isinstance(event, Audited) for event in world.events)
