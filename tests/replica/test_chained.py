"""Chained subtrees: each member answers linearizable reads from memory, and the chain survives its members."""

import pytest

from coord.chain.messages import NONE
from coord.raft.types import MemberId
from coord.replica.chained.data import MAX_BYTES
from coord.replica.inputs import DataLost
from coord.tree.acl import OPEN
from coord_protocol.errors import Code
from coord_protocol.extensions import EXTENSIONS_VERSION, ExtensionFailure
from coord_protocol.jute import Record
from coord_protocol.multi import encode_multi_request
from coord_protocol.policies import POLICY_PATH
from coord_protocol.records import ACL, EventType, WatcherEvent
from coord_protocol.requests import (
    AddWatchMode,
    AddWatchRequest,
    AuthPacket,
    CreateMode,
    CreateRequest,
    CreateTTLRequest,
    DeleteRequest,
    GetAllChildrenNumberRequest,
    GetAllChildrenNumberResponse,
    GetChildrenRequest,
    GetDataRequest,
    GetDataResponse,
    OpCode,
    SetDataRequest,
)
from tests.replica.world import Client, World

pytestmark = pytest.mark.also_at_readers


def chained_world(size: int = 3) -> World:
    """Return a cluster with a chained subtree /c, and a complete chain."""
    world = World(size)
    client = joined(world, 1)
    for path, data in (("/c", b""), (POLICY_PATH, b""), (f"{POLICY_PATH}/c", b"kind=chain")):
        assert client.ask(OpCode.CREATE, CreateRequest(path, data, OPEN, 0))[0] == Code.OK
    world.pass_time(3.0)
    assert len(world.leader.machine.chain.order) == size
    return world


def joined(world: World, member: int) -> Client:
    client = world.client(member)
    assert client.connect().session_id
    return client


def read(client: Client, path: str) -> bytes | None:
    return client.call(OpCode.GET_DATA, GetDataRequest(path, False), GetDataResponse).data


@pytest.mark.parametrize("size", [1, 3])
def test_write_is_visible_at_every_member_when_it_is_answered(size: int) -> None:
    world = chained_world(size)
    clients = [joined(world, member) for member in range(1, size + 1)]
    for number, writer in enumerate(clients):
        path = f"/c/{number}"
        assert writer.ask(OpCode.CREATE, CreateRequest(path, b"a", OPEN, 0))[0] == Code.OK
        assert [read(client, path) for client in clients] == [b"a"] * size
        assert writer.ask(OpCode.SET_DATA, SetDataRequest(path, b"b", 0))[0] == Code.OK
        assert writer.ask(OpCode.SET_DATA, SetDataRequest(path, b"c", 0))[0] == Code.BAD_VERSION
        assert [read(client, path) for client in clients] == [b"b"] * size
        counted = clients[0].call(
            OpCode.GET_ALL_CHILDREN_NUMBER, GetAllChildrenNumberRequest("/c"), GetAllChildrenNumberResponse
        )
        assert counted.total_number == 1
        assert writer.ask(OpCode.DELETE, DeleteRequest(path, 1))[0] == Code.OK


POLICY = f"{POLICY_PATH}/c"


@pytest.mark.parametrize(
    ("opcode", "request_"),
    [
        (OpCode.DELETE, DeleteRequest(POLICY, -1)),
        (OpCode.SET_DATA, SetDataRequest(POLICY, b"reads=session", -1)),
        (OpCode.SET_DATA, SetDataRequest(POLICY, b"", -1)),
        (OpCode.MULTI, encode_multi_request([(OpCode.DELETE, DeleteRequest(POLICY, -1))])),
    ],
    ids=["delete", "other policy", "no policy", "multi"],
)
def test_policy_of_a_chained_subtree_with_data_cannot_end(opcode: OpCode, request_: Record | bytes) -> None:
    world = chained_world(1)
    client = joined(world, 1)
    assert client.ask(OpCode.CREATE, CreateRequest("/c/a", b"", OPEN, 0))[0] == Code.OK
    assert client.ask(opcode, request_)[0] == Code.NOT_EMPTY
    ours = world.client(1)
    assert ours.connect(version=EXTENSIONS_VERSION).session_id
    code, body = ours.ask(opcode, request_)
    assert code == Code.EXTENSION_ERROR
    assert "delete the znodes below /c" in ExtensionFailure.decode(body).text
    assert client.ask(OpCode.SET_DATA, SetDataRequest(POLICY, b"kind=chain", -1))[0] == Code.OK

    assert client.ask(OpCode.DELETE, DeleteRequest("/c/a", -1))[0] == Code.OK
    assert client.ask(opcode, request_)[0] == Code.OK


def test_data_can_be_read_again_when_the_subtree_is_chained_again() -> None:
    """A write may enter the chain while the policy is deleted, because the log does not know the chain's data."""
    world = chained_world()
    one, other = joined(world, 1), joined(world, 2)
    one.request(OpCode.DELETE, DeleteRequest(POLICY, -1))
    other.request(OpCode.CREATE, CreateRequest("/c/a", b"late", OPEN, 0))
    world.settle()
    assert one.take()[2] == other.take()[2] == Code.OK
    assert one.ask(OpCode.GET_DATA, GetDataRequest("/c/a", False))[0] == Code.NO_NODE

    assert one.ask(OpCode.CREATE, CreateRequest(POLICY, b"kind=chain", OPEN, 0))[0] == Code.OK
    assert [read(client, "/c/a") for client in (one, other)] == [b"late"] * 2


def test_chain_begins_again_if_its_only_process_is_lost() -> None:
    """Members that never had chained data have lost none, so they count for the majority. Seed 710994."""
    world = World(3)
    client = joined(world, 2)
    for path, data in (("/c", b""), (POLICY_PATH, b""), (POLICY, b"kind=chain")):
        assert client.ask(OpCode.CREATE, CreateRequest(path, data, OPEN, 0))[0] == Code.OK
    while not world.leader.machine.chain.order:
        world.pass_time(0.01)
    (head,) = world.leader.machine.chain.order

    world.cut_off.add(MemberId(head.member))
    world.pass_time(6.0)

    assert joined(world, world.leader.member).ask(OpCode.CREATE, CreateRequest("/c/a", b"", OPEN, 0))[0] == Code.OK


def test_loss_of_data_is_stored_before_the_member_knows_the_chain() -> None:
    world = World(3)

    world.give(MemberId(3), DataLost())
    world.pass_time(0.1)

    assert [replica.background.chained.data.complete_in for replica in world.replicas.values()] == [0, 0, NONE]


def test_watches_fire_for_writes_that_a_returning_member_has_missed() -> None:
    world = chained_world()
    far = world.leader.machine.chain.order[-1].member
    reader, writer = joined(world, far), joined(world, world.leader.member)
    for path in ("/c/changed", "/c/deleted", "/c/same"):
        assert writer.ask(OpCode.CREATE, CreateRequest(path, b"", OPEN, 0))[0] == Code.OK
    assert reader.ask(OpCode.ADD_WATCH, AddWatchRequest("/c", AddWatchMode.PERSISTENT_RECURSIVE))[0] == Code.OK

    world.cut_off.add(MemberId(far))
    world.pass_time(2.5)
    writer.request(OpCode.SET_DATA, SetDataRequest("/c/changed", b"new", -1))
    writer.request(OpCode.DELETE, DeleteRequest("/c/deleted", -1))
    writer.request(OpCode.CREATE, CreateRequest("/c/created", b"", OPEN, 0))
    world.pass_time(0.5)
    world.cut_off.clear()
    world.pass_time(1.0)
    reader.request(OpCode.EXISTS, GetDataRequest("/", False))  # events wait for a sign of life
    world.pass_time(0.2)

    events = [WatcherEvent.decode(reader.take()[3]) for _ in range(len(reader.frames) - 1)]
    assert [(event.type, event.path) for event in events] == [
        (EventType.DELETED, "/c/deleted"),
        (EventType.DATA_CHANGED, "/c/changed"),
        (EventType.CREATED, "/c/created"),
    ]


def test_removed_member_serves_no_reads_while_it_catches_up() -> None:
    world = chained_world()
    far = world.leader.machine.chain.order[-1].member
    assert not world.replicas[MemberId(far)].raft.is_leader
    reader, writer = joined(world, far), joined(world, world.leader.raft.member)
    assert writer.ask(OpCode.CREATE, CreateRequest("/c/a", b"old", OPEN, 0))[0] == Code.OK
    world.cut_off.add(MemberId(far))
    for number in range(50):  # takes many turns to catch up with
        assert writer.ask(OpCode.CREATE, CreateRequest(f"/{number}", bytes(900_000), OPEN, 0))[0] == Code.OK
    world.pass_time(2.5)
    writer.request(OpCode.SET_DATA, SetDataRequest("/c/a", b"new", -1))
    world.pass_time(0.5)
    assert writer.take()[2] == Code.OK
    world.cut_off.clear()
    reader.request(OpCode.GET_DATA, GetDataRequest("/c/a", False))
    while not reader.frames:
        world.now += 0.02
        world.take_turns(1)
    assert GetDataResponse.decode(reader.take()[3]).data == b"new"


def test_acl_of_the_subtree_protects_chained_znodes() -> None:
    world = World(3)
    owner, other = joined(world, 1), joined(world, 2)
    assert owner.ask(OpCode.AUTH, AuthPacket(0, "digest", b"owner:pw"), xid=-4)[0] == Code.OK
    assert owner.ask(OpCode.CREATE, CreateRequest("/c", b"", (ACL(31, "auth", ""),), 0))[0] == Code.OK
    for path, data in ((POLICY_PATH, b""), (POLICY, b"kind=chain")):
        assert owner.ask(OpCode.CREATE, CreateRequest(path, data, OPEN, 0))[0] == Code.OK
    world.pass_time(3.0)
    watch = AddWatchRequest("/", AddWatchMode.PERSISTENT_RECURSIVE)
    assert [client.ask(OpCode.ADD_WATCH, watch)[0] for client in (owner, other)] == [Code.OK] * 2
    owner.request(OpCode.CREATE, CreateRequest("/c/a", b"secret", OPEN, 0))
    world.settle()
    assert [len(client.frames) for client in (owner, other)] == [2, 0]
    assert other.ask(OpCode.GET_DATA, GetDataRequest("/c/a", False))[0] == Code.NO_AUTH
    assert other.ask(OpCode.GET_CHILDREN, GetChildrenRequest("/c", False))[0] == Code.NO_AUTH
    owner.frames.clear()
    assert read(owner, "/c/a") == b"secret"


@pytest.mark.parametrize(
    ("opcode", "request_"),
    [
        (OpCode.CREATE, CreateRequest("/c", b"", OPEN, CreateMode.PERSISTENT_SEQUENTIAL)),
        (OpCode.CREATE_TTL, CreateTTLRequest("/c/a", b"", OPEN, CreateMode.PERSISTENT_WITH_TTL, 1)),
        (OpCode.CREATE_CONTAINER, CreateRequest("/c/a", b"", OPEN, CreateMode.CONTAINER)),
    ],
    ids=["beside the root", "ttl", "container"],
)
def test_creates_that_the_chain_cannot_keep_are_refused(opcode: OpCode, request_: Record) -> None:
    client = joined(chained_world(1), 1)
    assert client.ask(opcode, request_)[0] == Code.BAD_ARGUMENTS
    assert client.ask(OpCode.MULTI, encode_multi_request([(opcode, request_)]))[0] == Code.BAD_ARGUMENTS


@pytest.mark.ci
@pytest.mark.parametrize(("data", "name"), [(bytes(500_000), "a"), (b"", "a" * 200)], ids=["data", "paths"])
def test_chained_subtrees_stay_small(data: bytes, name: str) -> None:
    """Also if a client does not wait for the replies: a new member gets all of it in one message."""
    world = chained_world()
    client = joined(world, 1)
    for number in range(20):
        operations = [(OpCode.CREATE, CreateRequest(f"/c/{name}{number}", data, OPEN, 0))]
        if not data:
            operations = [
                (OpCode.CREATE, CreateRequest(f"/c/{name}{number}-{each}", data, OPEN, 0)) for each in range(1000)
            ]
        client.request(OpCode.MULTI, encode_multi_request(operations))
    world.pass_time(0.5)
    codes = [client.take()[2] for _ in range(20)]
    assert {Code.OK, Code.QUOTA_EXCEEDED} == set(codes)
    assert len(world.leader.background.chained.data.copy()) < 2 * MAX_BYTES


def test_long_transactions_are_refused() -> None:
    client = joined(chained_world(1), 1)
    one = (OpCode.SET_DATA, SetDataRequest("/c", b"", -1))
    assert client.ask(OpCode.MULTI, encode_multi_request([one] * 1000))[0] == Code.OK
    assert client.ask(OpCode.MULTI, encode_multi_request([one] * 1001))[0] == Code.BAD_ARGUMENTS


def test_chain_without_subtrees_has_no_work_in_each_turn_and_can_be_used_again() -> None:
    world = chained_world()
    client = joined(world, 1)
    assert client.ask(OpCode.DELETE, DeleteRequest(POLICY, -1))[0] == Code.OK
    chain = world.leader.machine.chain
    for _ in range(3000):  # not `pass_time`, which runs the background tasks without their pauses
        world.now += 0.001
        world.take_turns(1)
        assert all(replica.background.due_at > world.now for replica in world.replicas.values())
    assert world.leader.machine.chain == chain

    assert client.ask(OpCode.CREATE, CreateRequest(POLICY, b"kind=chain", OPEN, 0))[0] == Code.OK
    assert client.ask(OpCode.CREATE, CreateRequest("/c/a", b"a", OPEN, 0))[0] == Code.OK
    assert read(joined(world, 2), "/c/a") == b"a"


def test_only_requests_that_need_the_chain_make_its_tasks_due() -> None:
    world = chained_world()
    client = joined(world, 2)
    assert client.ask(OpCode.CREATE, CreateRequest("/c/a", b"a", OPEN, 0))[0] == Code.OK
    assert read(client, "/c/a") == b"a"
    assert world.replicas[client.member].background.due_at > world.now

    for request in (
        (OpCode.SET_DATA, SetDataRequest("/c/a", b"b", -1)),
        (OpCode.GET_ALL_CHILDREN_NUMBER, GetAllChildrenNumberRequest("/c")),  # asks the tail
    ):
        client.request(*request)
        world.take_turns(20)  # no time passes
        assert client.take()[2] == Code.OK
