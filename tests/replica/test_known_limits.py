"""The known limits that SECURITY.md states for chained and merged subtrees.

Each test shows a weakness. If a test fails because its weakness is gone, remove the test and its statement.
"""

import pytest

from coord.raft.types import MemberId
from coord.replica.chained import chained
from coord.replica.chained.data import ZNODE_BYTES
from coord.replica.inputs import Audited, SnapshotTaken
from coord.tree.acl import OPEN
from coord_protocol.errors import Code
from coord_protocol.extensions import MergedRequest
from coord_protocol.frames import MAX_FRAME_BYTES
from coord_protocol.policies import POLICY_PATH
from coord_protocol.requests import CreateRequest, DeleteRequest, OpCode, SetDataRequest
from tests.replica.test_chained import chained_world, joined
from tests.replica.test_merged import merged_world
from tests.replica.world import Client, World


def create(client: Client, path: str, data: bytes = b"") -> int:
    return client.ask(OpCode.CREATE, CreateRequest(path, data, OPEN, 0))[0]


@pytest.mark.parametrize("policy", [b"kind=chain", b"kind=crdt type=register"])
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


def test_deleted_chained_subtrees_keep_the_chain_full(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first write to a chained subtree copies the subtree's root into the chain, where it stays."""
    monkeypatch.setattr(chained, "MAX_BYTES", 20 * ZNODE_BYTES)
    world = chained_world(1)
    tenant, other = joined(world, 1), joined(world, 1)
    assert other.ask(OpCode.SET_DATA, SetDataRequest("/c", b"on", -1))[0] == Code.OK

    for root in (f"/{number}" for number in range(20)):
        assert create(tenant, root) == create(tenant, POLICY_PATH + root, b"kind=chain") == Code.OK
        tenant.ask(OpCode.DELETE, DeleteRequest(f"{root}/missing", -1))
        for path in POLICY_PATH + root, root:
            assert tenant.ask(OpCode.DELETE, DeleteRequest(path, -1))[0] == Code.OK

    assert other.ask(OpCode.SET_DATA, SetDataRequest("/c", b"off", -1))[0] == Code.QUOTA_EXCEEDED


def test_waiting_chained_write_is_stored_again_and_again() -> None:
    world = chained_world()
    head, *others = (process.member for process in world.leader.machine.chain.order)
    client = joined(world, head)
    world.cut_off.update(map(MemberId, others))

    client.request(OpCode.SET_DATA, SetDataRequest("/c", b"once", -1))
    world.pass_time(3.0, step=0.05)

    assert len(world.replicas[client.member].background.chained.member.updates) > 3


def test_chained_writes_cause_no_snapshot() -> None:
    """Only a snapshot lets a member delete old files of its log."""
    world = World(snapshot_log_bytes=100_000)
    client = joined(world, 1)
    for path, data in ("/c", b""), (POLICY_PATH, b""), (f"{POLICY_PATH}/c", b"kind=chain"):
        assert create(client, path, data) == Code.OK
    world.pass_time(3.0, step=0.05)

    for path, has_snapshot in ("/c", False), ("/", True):
        for _ in range(5):
            assert client.ask(OpCode.SET_DATA, SetDataRequest(path, bytes(50_000), -1))[0] == Code.OK
        world.pass_time(1.0, step=0.05)
        assert any(isinstance(event, SnapshotTaken) for event in world.events) == has_snapshot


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
