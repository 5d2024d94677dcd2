"""What only readers have: the barrier, lag, shared command numbers and proxies. For the guarantees that they share with
main processes, see the mark `also_at_readers`."""

from dataclasses import replace
from itertools import count

import pytest

from coord.frontend.connection import MAX_LARGE_BYTES
from coord.frontend.events import LimitReached
from coord.frontend.flow import reply_queue as replies
from coord.raft.types import MemberId
from coord.readers import feed, link
from coord.readers.messages import ProbeReply, ToMain
from coord.replica.replica import Replica
from coord.tree.acl import ADMIN, CREATE, OPEN, READ
from coord.tree.watches import WATCH_BYTES
from coord_protocol.errors import Code
from coord_protocol.frames import REQUEST_HEADER, frame
from coord_protocol.policies import POLICY_PATH
from coord_protocol.records import ACL, EventType, WatcherEvent
from coord_protocol.requests import (
    AddWatchMode,
    AddWatchRequest,
    CreateRequest,
    CreateResponse,
    ExistsRequest,
    GetDataRequest,
    GetDataResponse,
    OpCode,
    SetDataRequest,
    SyncRequest,
)
from tests.chain.world import chain_world, create_subtree, joined, read
from tests.replica.inline_reader import InlineReader
from tests.replica.world import Client, World

LARGE = b"x" * 300_000


@pytest.fixture(autouse=True)
def with_readers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(World, "has_readers", True)


def parts(world: World) -> tuple[InlineReader, Client, Client]:
    """Return the reader of member 1, a client of the reader, and a client of the main process."""
    direct = world.client(is_operator=True)
    direct.connect()
    return world.readers[MemberId(1)], joined(world, 1), direct


def create(path: str, data: bytes = b"") -> tuple[OpCode, CreateRequest]:
    return OpCode.CREATE, CreateRequest(path, data, OPEN, 0)


def test_reads_and_watches_do_not_reach_the_main_process() -> None:
    world = World()
    reader, client, _ = parts(world)

    client.request(OpCode.GET_DATA, GetDataRequest("/", True))

    assert reader.turn(world.now).chunks
    assert (len(reader.core.frontend.watches.connections), len(world.leader.frontend.watches.connections)) == (1, 0)


def test_read_waits_for_what_another_client_of_the_server_has_seen() -> None:
    world = World()
    reader, client, direct = parts(world)
    reader.is_delayed = True
    direct.request(*create("/a", b"new"))
    world.settle()
    assert direct.frames

    client.request(OpCode.GET_DATA, GetDataRequest("/a", False))
    world.settle()
    assert not client.frames
    reader.is_delayed = False
    world.settle()

    assert GetDataResponse.decode(client.take()[3]).data == b"new"


def test_new_reader_ignores_the_commands_of_its_predecessor() -> None:
    world = World(3)
    reader, client, direct = parts(world)
    world.cut_off = {MemberId(1)}
    client.request(*create("/old"))
    world.settle()
    reader.link.close("killed")
    world.take_turns(1)
    successor = world.client()
    successor.greet()
    successor.request(*create("/new"))
    direct.request(*create("/direct"))
    world.settle()
    world.cut_off = set()
    world.pass_time(1.5)

    assert successor.welcome().session_id
    assert [CreateResponse.decode(one.take()[3]).path for one in (successor, direct)] == ["/new", "/direct"]
    assert "/old" in world.leader.machine.znodes


def test_lagging_reader_gets_no_clients_and_is_replaced() -> None:
    world = World()
    reader, _, _ = parts(world)
    reader.is_delayed = True

    world.pass_time(1.0)
    assert (reader.link.takes_clients, reader.reasons) == (False, [])
    world.pass_time(5.0)

    assert reader.reasons == ["it hung or lagged for 5 s"]


def test_pause_of_the_whole_machine_replaces_no_reader() -> None:
    world = World()
    reader, _, _ = parts(world)
    reader.is_delayed = True
    world.pass_time(0.3)

    world.pass_time(60.0, step=60.0)

    assert not reader.reasons


@pytest.mark.parametrize("is_delayed", [False, True])
def test_main_process_keeps_a_limited_stream(is_delayed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link, "MAX_LAG_BYTES", 2 * link.PROBE_BYTES)
    reader, _, direct = parts(World())
    reader.is_delayed = is_delayed

    for number in range(10):
        assert direct.ask(*create(f"/{number}", LARGE))[0] == Code.OK

    assert reader.reasons == ["it lagged by more than 2 MiB"] * is_delayed


def test_unused_reader_is_not_woken_for_a_write() -> None:
    reader, _, direct = parts(World())
    reader.is_delayed, reader.link.has_clients = True, False

    direct.ask(*create("/a"))

    assert not reader.stream


def test_writes_without_a_leader_congest_the_reader() -> None:
    world = World(3, max_outstanding_bytes=len(LARGE))
    reader, client, _ = parts(world)
    world.cut_off = {MemberId(1)}

    for number in range(5):
        client.request(*create(f"/{number}", LARGE))
        world.settle()
    assert len(reader.inputs) == 4
    world.cut_off = set()
    world.pass_time(1.5)

    assert [client.take()[2] for _ in range(5)] == [Code.OK] * 5


def test_chain_change_has_one_event_before_the_reply_that_shows_it() -> None:
    world = chain_world(1)
    _, client, direct = parts(world)
    client.ask(*create("/c/a"))
    client.ask(OpCode.ADD_WATCH, AddWatchRequest("/", AddWatchMode.PERSISTENT_RECURSIVE))
    client.ask(OpCode.GET_DATA, GetDataRequest("/c/a", True))

    direct.ask(OpCode.SET_DATA, SetDataRequest("/c/a", b"new", -1))
    client.request(OpCode.GET_DATA, GetDataRequest("/c/a", False))
    world.settle()

    assert WatcherEvent.decode(client.take()[3]).type == EventType.DATA_CHANGED
    assert GetDataResponse.decode(client.take()[3]).data == b"new"


def test_chain_read_does_not_reach_the_main_process() -> None:
    world = chain_world(1)
    reader, client, _ = parts(world)

    client.request(OpCode.GET_DATA, GetDataRequest("/c", False))

    assert reader.turn(world.now).chunks


def delegating_world() -> World:
    """Return a server whose reader delegates the reads of the CRDT subtree /m."""
    world = World()
    create_subtree(joined(world, 1), "/m", b"kind=crdt type=register")
    return world


def ask_for_much(world: World) -> tuple[InlineReader, Client]:
    """Send 20 delegated reads with large answers, while the reader receives nothing."""
    reader, client, _ = parts(world)
    client.ask(*create("/m/a", LARGE))
    reader.is_delayed = True
    for _ in range(20):
        client.request(OpCode.GET_DATA, GetDataRequest("/m/a", False))
    world.settle()
    reader.is_delayed = False
    return reader, client


def test_proxy_waits_until_its_client_has_read() -> None:
    world = delegating_world()
    reader, client = ask_for_much(world)

    assert MAX_LARGE_BYTES < sum(map(len, reader.stream)) < 2 * MAX_LARGE_BYTES
    world.settle()
    assert len(client.frames) == 20


def watch(client: Client, path: str) -> int:
    return client.ask(OpCode.EXISTS, ExistsRequest(path, True))[0]


def test_each_process_has_its_own_limit_of_watches() -> None:
    """In one process, the second client would get only an equal share of the memory."""
    _, at_reader, direct = parts(World(max_watch_bytes=4 * WATCH_BYTES + 100))

    for client in at_reader, direct:
        assert [watch(client, f"/{number}") for number in range(5)] == [Code.NO_NODE] * 4 + [Code.BAD_ARGUMENTS]


def test_reader_disconnects_a_client_with_too_many_crdt_watches() -> None:
    world = World(max_watch_bytes=WATCH_BYTES + 100)
    _, at_reader, direct = parts(world)
    for path, data in ("/m", b""), (f"{POLICY_PATH}/m", b"kind=crdt type=set"):
        assert direct.ask(*create(path, data))[0] == Code.OK

    assert [watch(direct, "/m/1"), watch(direct, "/m/2")] == [Code.NO_NODE, Code.BAD_ARGUMENTS]
    assert watch(at_reader, "/m/1") == Code.NO_NODE
    at_reader.request(OpCode.EXISTS, ExistsRequest("/m/2", True))
    world.settle()

    assert (direct.is_closed, at_reader.is_closed) == (False, True)


def test_large_answers_end_the_connection_and_not_the_reader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "MAX_PROXY_LAG_BYTES", 2 * len(LARGE))
    world = delegating_world()
    reader, client = ask_for_much(world)
    world.settle()

    assert (client.is_closed, reader.reasons) == (True, [])
    assert any(isinstance(event, LimitReached) and "MAX_PROXY_LAG_BYTES" in event.limit for event in world.events)


@pytest.mark.parametrize("end", ["disconnect", "close", "crash"])
def test_proxy_ends_with_its_connection(end: str) -> None:
    world = World()
    reader, client, _ = parts(world)
    client.ask(OpCode.STATUS)
    assert client.id in world.leader.frontend.connections.table

    if end == "disconnect":
        client.leave()
    elif end == "close":
        client.request(OpCode.CLOSE_SESSION)
    else:
        reader.link.close("killed")
    world.pass_time(0.5)

    assert client.id not in world.leader.frontend.connections.table


def test_crdt_change_reaches_only_permitted_watchers_without_its_acl_in_the_stream() -> None:
    world = World()
    reader, stranger, direct = parts(world)
    friend = world.client(address="10.9.9.9")
    friend.connect()
    long = [ACL(READ, "digest", f"{number}:{'x' * 1000}") for number in range(100)]
    acl = (ACL(ADMIN | CREATE, "world", "anyone"), ACL(READ, "ip", "10.9.9.9"), *long)
    direct.ask(OpCode.CREATE, CreateRequest("/m", b"", acl, 0))
    direct.ask(*create(POLICY_PATH))
    assert direct.ask(*create(f"{POLICY_PATH}/m", b"kind=crdt type=counter"))[0] == Code.OK
    for client in (stranger, friend):
        client.ask(OpCode.ADD_WATCH, AddWatchRequest("/", AddWatchMode.PERSISTENT_RECURSIVE))
    reader.is_delayed = True

    direct.request(*create("/m/a"))
    direct.request(*create("/m/a/b"))
    world.settle()
    assert sum(map(len, reader.stream)) < 1000
    reader.is_delayed = False
    world.settle()

    assert (len(friend.frames), len(stranger.frames)) == (2, 0)


def test_delegated_writes_congest_the_reader_of_a_congested_main_process() -> None:
    world = World(3, max_outstanding_bytes=len(LARGE), audit=True)
    reader, clients = world.readers[MemberId(1)], [joined(world, 1) for _ in range(30)]
    world.cut_off = {MemberId(1)}

    for client in clients:
        client.request(OpCode.SET_DATA, SetDataRequest("/", LARGE, -1))
        world.settle()
    assert len(reader.inputs) > 10
    world.cut_off = set()
    world.pass_time(1.5)

    assert [client.take()[2] for client in clients] == [Code.OK] * 30


def test_close_session_is_answered_when_the_machine_pauses_before_its_outcome() -> None:
    _, client, _ = parts(World())
    client.ask(*create("/a", LARGE))
    for _ in range(4):  # a megabyte of replies that have waited causes the pause
        client.request(OpCode.SYNC, SyncRequest("/"))
        client.request(OpCode.GET_DATA, GetDataRequest("/a", False))
        client.world.settle()
    client.frames.clear()

    assert client.ask(OpCode.CLOSE_SESSION)[0] == Code.OK


def test_delegated_answer_may_be_as_long_as_at_the_main_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replies, "MAX_ANSWERED_BYTES", len(LARGE) // 2)
    _, client, direct = parts(delegating_world())
    direct.ask(*create("/m/a", LARGE))

    assert read(direct, "/m/a") == LARGE
    assert read(client, "/m/a") == LARGE


def test_reader_may_take_as_long_for_a_batch_as_its_main_process() -> None:
    reasons: list[str] = []
    silent = link.ReaderLink(lambda data: None, reasons.append)
    long = 2 * link.MAX_LAG_TICKS

    for step in [silent.extend_deadline] * long + [silent.tick] * long:
        step()
    assert not reasons
    for _ in range(link.MAX_LAG_TICKS):
        silent.tick()

    assert reasons


def test_keep_alives_of_main_process_and_reader_are_due_together() -> None:
    world = World()
    reader, *clients = parts(world)
    tick = world.leader.config.tick
    world.pass_time(3.1 * tick - world.now % tick, step=tick / 10)

    for client in clients * 2:  # the first request of each is committed at once
        client.ask(OpCode.GET_DATA, GetDataRequest("/", False))
        world.pass_time(tick / 10, step=tick / 10)

    assert (
        reader.core.frontend.next_deadline(may_serve=True)
        == world.leader.frontend.next_deadline(may_serve=True)
        < world.now + tick
    )


def test_keep_alive_at_a_multiple_of_the_tick_is_the_only_one_of_that_tick() -> None:
    world = World()
    client = parts(world)[2]
    tick = world.leader.config.tick
    for number in range(1020, 1030):
        world.now = number * tick
        world.settle()
        before = world.leader.raft.last_index

        for _ in range(3):
            world.leader.frontend._keep_alives.touch(client.connection)
            world.settle()

        assert world.leader.raft.last_index <= before + 1


def slow_reader(world: World) -> InlineReader:
    """Return a second reader of member 1. It handles one message in each turn, and the world does not run its turns."""
    surroundings = replace(world.leader.core.surroundings, stopwatch=count().__next__)
    return InlineReader(world.parts[MemberId(1)], lambda: world.published[MemberId(1)], surroundings)


def write_beside(slow: InlineReader, writer: Client, data: bytes, rounds: int) -> int:
    """Try two writes, one at a time, for each turn of the reader. A round takes 50 ms. Return the number of replies."""
    writer.request(OpCode.SET_DATA, SetDataRequest("/", data, -1))
    replies = 0
    for _ in range(rounds):
        for _ in range(2):
            writer.world.pass_time(0.025, step=0.025)
            if writer.frames:
                replies += writer.take()[2] == Code.OK
                writer.request(OpCode.SET_DATA, SetDataRequest("/", data, -1))
        slow.turn(writer.world.now)
    return replies


@pytest.mark.parametrize("data", [b"", LARGE * 3], ids=["by time", "by bytes"])
def test_writes_slow_down_for_a_working_reader(data: bytes) -> None:
    world = World()
    slow = slow_reader(world)

    replies = write_beside(slow, parts(world)[2], data, rounds=200)

    assert 50 < replies < 250
    assert not slow.reasons
    assert slow.link.lag_bytes < 2 * link.WINDOW_BYTES


@pytest.mark.parametrize(("data", "max_wait"), [(b"", 0.0), (LARGE * 3, 0.75)], ids=["small", "large"])
def test_writes_hardly_wait_for_a_hung_reader(data: bytes, max_wait: float) -> None:
    world = World()
    reader, _, direct = parts(world)
    reader.is_delayed = True
    waited = 0.0

    for _ in range(30):
        direct.request(OpCode.SET_DATA, SetDataRequest("/", data, -1))
        world.settle()
        while not direct.frames and waited < 5:
            world.pass_time(0.05)
            waited += 0.05
        direct.take()
        world.pass_time(0.05)

    assert waited <= max_wait


def test_main_process_sleeps_until_an_overloaded_reader_has_caught_up() -> None:
    world = World()
    reader, _, direct = parts(world)
    reader.is_delayed = True
    for _ in range(6):
        direct.request(OpCode.SET_DATA, SetDataRequest("/", LARGE * 3, -1))
        world.settle()
    assert len(direct.frames) == 5
    assert world.leader.next_deadline() > world.now

    reader.is_delayed = False
    reader.turn(world.now)

    assert world.leader.next_deadline() <= world.now


def overloaded_followers() -> tuple[World, list[Replica]]:
    """Return a cluster and its followers, whose batches wait for their readers. The leader's clients do not wait."""
    world = World(3)
    followers = [one for one in world.replicas.values() if one is not world.leader]
    writer = joined(world, world.leader.member)
    for follower in followers:
        world.readers[follower.member].is_delayed = True
    for _ in range(20):
        writer.ask(OpCode.SET_DATA, SetDataRequest("/", LARGE, -1))
    world.pass_time(0.01)
    assert all(one.machine.applied_index < one.raft.commit_index for one in followers)
    return world, followers


def test_batch_waits_a_limited_time_for_a_slow_reader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link, "WORKING_TICKS", link.MAX_LAG_TICKS)
    world, followers = overloaded_followers()
    committed = world.leader.raft.commit_index

    world.pass_time(feed.MAX_WAIT)

    assert all(one.machine.applied_index >= committed for one in followers)


def test_new_leader_does_not_wait_for_its_reader_before_it_proposes() -> None:
    world, (successor, _) = overloaded_followers()

    world.leader.raft.transfer_leadership(world.now, successor.member)
    world.settle()

    assert world.leader is successor
    assert successor.core.sender.proposer is not None


@pytest.mark.parametrize("cause", ["batches", "answers"])
def test_commands_of_a_lagging_reader_are_proposed(cause: str) -> None:
    """They include the keep-alives of all its clients."""
    world = delegating_world()
    reader, client, direct = parts(world)
    direct.ask(*create("/m/a", LARGE))
    others = [joined(world, 1) for _ in range(20)]
    for other in others:
        if cause == "answers":
            other.request(OpCode.GET_DATA, GetDataRequest("/m/a", False))
        else:
            other.request(OpCode.SET_DATA, SetDataRequest("/", LARGE, -1))
    client.request(*create("/last"))
    reader.is_delayed = True

    world.settle()

    assert reader.link.lag_bytes > link.WINDOW_BYTES
    assert not reader.link.inbox
    assert ("/last" in world.leader.machine.znodes) == (cause == "answers")


@pytest.mark.parametrize("is_busy", [False, True])
def test_many_large_answers_wait_for_room_in_the_link(is_busy: bool) -> None:
    world = delegating_world()
    reader, _, direct = parts(world)
    direct.ask(*create("/m/a", LARGE))
    clients = [joined(world, 1) for _ in range(40)]
    reader.is_delayed = True
    for client in clients:
        client.request(OpCode.GET_DATA, GetDataRequest("/m/a", False))
    reader.turn(world.now)
    if is_busy:  # then the main process takes all requests before it serves one
        direct.connection.inbox.is_scheduled = True
        world.leader.frontend._backlog.scheduled.append(direct.connection)

    world.settle()
    assert link.WINDOW_BYTES < reader.link.lag_bytes < link.WINDOW_BYTES + 2 * len(LARGE)
    reader.is_delayed = False
    world.settle()

    assert [len(client.frames) for client in clients] == [1] * 40


def test_proxies_share_a_full_link_in_rotation() -> None:
    world = delegating_world()
    _, _, direct = parts(world)
    direct.ask(*create("/m/a", LARGE * 3))
    clients = [joined(world, 1) for _ in range(30)]
    for client in clients:
        client.send(frame(REQUEST_HEADER.pack(1, OpCode.GET_DATA) + GetDataRequest("/m/a", False).encode()) * 20)

    world.take_turns(25)

    assert 0 < min(len(client.frames) for client in clients) >= max(len(client.frames) for client in clients) - 2


def test_answered_probes_end_the_extensions_for_long_batches() -> None:
    reasons: list[str] = []
    one = link.ReaderLink(lambda data: None, reasons.append)
    for _ in range(100):
        for step in (one.extend_deadline, one.extend_deadline, one.tick):
            step()
        one.receive(ProbeReply(has_backlog=False))

    for _ in range(link.MAX_LAG_TICKS + 1):
        one.tick()

    assert reasons


def test_reads_behind_a_large_audited_write_are_answered() -> None:
    client = joined(World(audit=True), 1)

    client.request(OpCode.SET_DATA, SetDataRequest("/", LARGE * 2, -1))
    for _ in range(10):
        client.request(OpCode.GET_DATA, GetDataRequest("/", False))
    client.world.settle()

    assert (client.is_closed, len(client.frames)) == (False, 11)


@pytest.mark.parametrize("has_expired", [False, True], ids=["moved", "expired"])
def test_late_crdt_write_of_a_departed_session_is_refused(has_expired: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    old, to_main = world.client(), world.readers[MemberId(1)].link
    welcome = old.connect()
    policy = f"{POLICY_PATH}/m", b"kind=crdt type=register"
    for path, data in (("/m", b""), (POLICY_PATH, b""), policy, ("/m/a", b"")):
        assert old.ask(*create(path, data))[0] == Code.OK
    late: list[ToMain] = []
    receive = to_main.receive
    monkeypatch.setattr(to_main, "receive", lambda one: (receive if type(one) is ProbeReply else late.append)(one))
    old.request(OpCode.SET_DATA, SetDataRequest("/m/a", b"old", -1))
    world.pass_time(8 if has_expired else 0.1)
    new = world.client(is_operator=True)
    new.connect(0 if has_expired else welcome.session_id, welcome.password)
    new.ask(OpCode.SET_DATA, SetDataRequest("/m/a", b"new", -1))

    to_main.inbox += late
    world.settle()

    assert read(new, "/m/a") == b"new"
