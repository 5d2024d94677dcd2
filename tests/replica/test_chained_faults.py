"""Chained and merged subtrees with lost messages, slow disks, pauses, and requests that mix kinds of subtrees."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from coord.chain.messages import Ask, Down, Report
from coord.raft.messages import Append
from coord.raft.types import MemberId
from coord.replica.inputs import Forward, FromPeer, InChain, Input, PeerMessage, Persisted
from coord.tree.acl import OPEN
from coord_protocol.errors import Code
from coord_protocol.multi import encode_multi_request
from coord_protocol.policies import policy_path
from coord_protocol.records import ACL
from coord_protocol.requests import (
    AuthPacket,
    CreateMode,
    CreateRequest,
    GetAllChildrenNumberRequest,
    GetAllChildrenNumberResponse,
    GetDataRequest,
    GetDataResponse,
    OpCode,
    SetDataRequest,
)
from tests.replica.test_chained import chained_world, joined, read
from tests.replica.world import Client, World

pytestmark = pytest.mark.ci

MIDDLE, HEAD, THIRD, FOURTH, FIFTH = map(MemberId, range(1, 6))
"""Members by their place in the chain. `MIDDLE` follows `HEAD`, and is the leader."""

COUNTER = b"kind=crdt type=counter"


def start(size: int = 3) -> tuple[World, dict[MemberId, Client]]:
    """Return a cluster in which /c/a is b"old", and a client of each member."""
    world = chained_world(size)
    order = [process.member for process in world.leader.machine.chain.order]
    assert (order[:3], world.leader.member) == ([HEAD, MIDDLE, THIRD], MIDDLE)
    clients = {member: joined(world, member) for member in world.replicas}
    create(clients[HEAD], "/c/a", b"old")
    return world, clients


def create(client: Client, path: str, data: bytes = b"") -> None:
    assert client.ask(OpCode.CREATE, CreateRequest(path, data, OPEN, 0))[0] == Code.OK


def create_subtree(client: Client, path: str, policy: bytes) -> None:
    create(client, path)
    create(client, policy_path(path), policy)


def send_set(client: Client, data: bytes, path: str = "/c/a") -> None:
    client.request(OpCode.SET_DATA, SetDataRequest(path, data, -1))


def write(client: Client, data: bytes) -> None:
    send_set(client, data)
    client.world.pass_time(0.1)
    assert client.take()[2] == Code.OK


def send_get(client: Client, path: str = "/c/a") -> None:
    client.request(OpCode.GET_DATA, GetDataRequest(path, False))


def take_data(client: Client) -> bytes | None:
    return GetDataResponse.decode(client.take()[3]).data


def is_of(message: PeerMessage, *kinds: type) -> bool:
    return isinstance(message.message if isinstance(message, InChain) else message, kinds)


def intercept(world: World, change: Callable[[MemberId, Input], Input | None]) -> None:
    """Let `change` replace or drop each input of a member, instead of an earlier function."""

    def give(member: MemberId, item: Input) -> None:
        if (changed := change(member, item)) is not None:
            World.give(world, member, changed)

    world.give = give  # type: ignore[method-assign]


def lose(world: World, *kinds: type) -> None:
    """Drop the messages of these kinds, and no others."""

    def without(member: MemberId, item: Input) -> Input:
        if not isinstance(item, FromPeer):
            return item
        return replace(item, messages=[message for message in item.messages if not is_of(message, *kinds)])

    intercept(world, without)


def before_copies() -> World:
    """Return a cluster whose tail has committed b"new" and is cut off. The head does not know of the commit, and its
    two successors will need copies."""
    world, clients = start(5)
    lose(world, Report)
    write(clients[FIFTH], b"new")
    for member, seconds in ((FIFTH, 0.5), (FOURTH, 2.5)):
        world.cut_off.add(member)
        world.pass_time(seconds)
    return world


def test_member_passes_on_a_copy_only_when_its_disk_has_all_of_it() -> None:
    world = before_copies()
    intercept(world, lambda member, item: None if member == MIDDLE and isinstance(item, Persisted) else item)
    world.pass_time(0.5)

    del world.replicas[HEAD], world.replicas[MIDDLE]
    world.cut_off.clear()
    world.pass_time(7.0)

    assert read(joined(world, FIFTH), "/c/a") == b"new"


def test_read_in_the_turn_of_a_copy_knows_its_updates() -> None:
    world = before_copies()
    reader = joined(world, MIDDLE)

    def read_after_copy(member: MemberId, item: Input) -> None:
        World.give(world, member, item)
        if member == MIDDLE and isinstance(item, FromPeer) and any(is_of(one, Down) for one in item.messages):
            send_get(reader)

    intercept(world, read_after_copy)
    world.pass_time(1.5)

    assert take_data(reader) == b"new"


@pytest.mark.parametrize("member", [HEAD, MIDDLE])
@pytest.mark.parametrize(
    ("path", "mode", "code"),
    [("/c/", CreateMode.PERSISTENT_SEQUENTIAL, Code.OK), ("/c//x", 0, Code.NO_NODE), ("/c/.", 0, Code.BAD_ARGUMENTS)],
)
def test_odd_path_does_not_stop_the_chain(member: MemberId, path: str, mode: int, code: Code) -> None:
    _, clients = start()

    assert clients[member].ask(OpCode.CREATE, CreateRequest(path, b"", OPEN, mode))[0] == code

    write(clients[member], b"new")


def test_member_that_was_added_again_gets_no_lease_for_its_old_data() -> None:
    world, clients = start()
    world.cut_off.add(THIRD)
    world.pass_time(2.5)
    write(clients[MIDDLE], b"new")

    def without_entries(member: MemberId, item: Input) -> Input:
        if member != THIRD or not isinstance(item, FromPeer):
            return item
        messages = [replace(one, batches=()) if isinstance(one, Append) else one for one in item.messages]
        return replace(item, messages=messages)

    intercept(world, without_entries)
    world.cut_off.clear()
    for _ in range(70):
        world.now += 0.01
        world.take_turns(1)

    assert not world.replicas[THIRD].background.chained.member.may_serve(world.now)


def test_leader_that_was_paused_grants_no_lease() -> None:
    world, clients = start()
    world.now += 0.06
    world.take_turns(1)  # the answers to a heartbeat are in its sockets
    paused = world.replicas.pop(MIDDLE)
    world.cut_off.add(MIDDLE)
    world.pass_time(3.5)
    write(clients[HEAD], b"new")

    world.replicas[MIDDLE] = paused
    world.turn(MIDDLE)

    assert not paused.background.chained.member.may_serve(world.now)


@pytest.mark.parametrize("has_expired", [False, True], ids=["moved", "expired"])
def test_late_write_of_a_former_connection_has_no_effect(has_expired: bool) -> None:
    world, _ = start()
    old = world.client(THIRD)
    session = old.connect()
    world.cut_off.add(THIRD)
    send_set(old, b"first")
    world.pass_time(10.0 if has_expired else 2.5)
    new = world.client(MIDDLE)
    assert (new.connect() if has_expired else new.connect(session.session_id, session.password or b"")).session_id
    write(new, b"second")

    world.cut_off.clear()
    world.pass_time(2.0)

    assert read(new, "/c/a") == b"second"


@pytest.mark.parametrize(("path", "first"), [("/c/a", b"+1"), ("/m", b"1")], ids=["chained", "merged"])
def test_read_does_not_see_a_later_write_of_its_connection(path: str, first: bytes) -> None:
    world, clients = start()
    client = clients[MIDDLE]
    create_subtree(client, "/m", COUNTER)
    lose(world, Ask)

    send_set(client, b"+1", path)
    send_get(client, path)
    send_set(client, b"+2", path)
    world.settle()
    lose(world)
    world.pass_time(0.5)

    assert (client.take()[2], take_data(client), client.take()[2]) == (Code.OK, first, Code.OK)


def test_chained_write_does_not_overtake_a_plain_one() -> None:
    world, clients = start()
    lose(world, Forward)

    send_set(clients[HEAD], b"new", "/")
    send_set(clients[HEAD], b"new")
    world.settle()

    assert read(clients[MIDDLE], "/c/a") == b"old"


@pytest.mark.parametrize("policy", [b"kind=chain", COUNTER])
def test_write_has_the_identity_that_was_sent_before_it(policy: bytes) -> None:
    world, clients = start()
    owner, other, auth = clients[MIDDLE], clients[HEAD], AuthPacket(0, "digest", b"user:password")
    owner.ask(OpCode.AUTH, auth, xid=-4)
    owner.ask(OpCode.CREATE, CreateRequest("/s", b"", (ACL(31, "auth", ""),), 0))
    create(owner, policy_path("/s"), policy)

    other.request(OpCode.AUTH, auth, xid=-4)
    send_set(other, b"+1", "/s")
    world.pass_time(0.3)

    assert other.take()[2] == other.take()[2] == Code.OK


def test_count_of_descendants_includes_a_committed_grandchild() -> None:
    world, clients = start()
    lose(world, Report)
    create(clients[THIRD], "/c/a/x")

    request = GetAllChildrenNumberRequest("/c")
    assert clients[HEAD].call(OpCode.GET_ALL_CHILDREN_NUMBER, request, GetAllChildrenNumberResponse).total_number == 2


def test_multi_read_of_two_kinds_is_refused() -> None:
    client = start()[1][MIDDLE]
    create_subtree(client, "/m", COUNTER)
    create_subtree(client, "/l", b"reads=linearizable")

    def code(*paths: str) -> int:
        reads = [(OpCode.GET_DATA, GetDataRequest(path, False)) for path in paths]
        return client.ask(OpCode.MULTI_READ, encode_multi_request(reads))[0]

    assert code("/c/a", "/m") == code("/c/a", "/l") == code("/m", "/l") == Code.BAD_ARGUMENTS
    assert code("/c/a", "/") == code("/m", "/") == code("/l", "/") == Code.OK
