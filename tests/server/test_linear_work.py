"""Work grows at most linearly with sessions, connections and znodes. These tests count it, and read no clock."""

import gc
import inspect
import re
import socket
import weakref
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from random import Random
from typing import Any, NamedTuple

import pytest

from coord.core.config import Limits
from coord.core.frontend.connections import Connections
from coord.core.frontend.flow import output
from coord.core.frontend.handlers.listings import MAX_ENCODED, Listings
from coord.core.frontend.inputs import ConnectionId
from coord.core.state.sessions import leases
from coord.core.state.snapshots import freeze
from coord.core.state.znodes.watches import Watches
from coord.server.network.admission import Admission
from coord.server.network.clients import ClientSockets
from coord.server.network.hub import InputQueue, SocketHub
from coord.server.network.sockets import ClientSocket
from coord_protocol.locks import LockStatusRequest
from coord_protocol.requests import OpCode
from tests.core.listings import children_of, listed, parent
from tests.core.sdk_requests import acquire_lease, acquiring, releasing
from tests.core.state import make
from tests.core.state.world import MachineWorld
from tests.core.users import connected
from tests.core.world import World
from tests.line_count import lines_of
from tests.server.listening_hub import answer_word


def test_sessions_expire_one_after_another_with_linear_work() -> None:
    def work(sessions: int) -> int:
        world = MachineWorld()
        world.apply(*(make.create_session(10_000 + number, "10.0.0.1") for number in range(sessions)))
        world.clock_ms += 10_000 + leases.MAX_GRACE_MS

        def expire() -> None:
            for left in reversed(range(sessions)):
                world.clock_ms += 1
                list(world.steps())
                assert len(world.machine.leases.table) == left

        return lines_of(expire)

    assert work(500) < 11 * work(50)


@pytest.mark.ci
def test_heap_of_deadlines_is_bounded_and_ends_sessions_on_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leases, "MAX_HEAP_ENTRIES_PER_STEP", 3)
    monkeypatch.setattr(leases, "SPARE_DEADLINES", 0)
    world, random = MachineWorld(), Random(1)
    table = world.machine.leases.table
    for _ in range(500):
        one = random.choice(list(table.values())) if table else table[world.session().session]
        ttl_ms = random.choice([1000, 2000, 10**9])
        keep, close = make.keep_alive([(one.id, one.epoch)]), make.close_session(one.id, one.epoch)
        world.apply(random.choice([keep, close, close, make.attach_session(one.id, ttl_ms, "10.0.0.1")]))
        world.session(ttl_ms)
        before = sorted((lease.deadline_ms, lease.id) for lease in table.values())

        world.pass_time(random.randrange(1, 400))

        assert [end.lease.id for end in world.machine.ended] == [id_ for at, id_ in before if at < world.clock_ms]
        assert len(world.machine.leases._deadlines) <= 2 * len(before)


def test_reconnects_with_shorter_timeouts_leave_no_lasting_deadlines() -> None:
    world = MachineWorld()
    id_ = world.session(3000).session
    world.apply(*(make.attach_session(id_, ttl_ms, "10.0.0.1") for ttl_ms in range(2900, 2000, -1)))

    for _ in range(4):
        world.pass_time(1000)
        world.apply(make.keep_alive([(id_, world.machine.leases.table[id_].epoch)]))

    assert len(world.machine.leases._deadlines) == 1


def test_turn_closes_a_limited_number_of_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output, "MAX_CHUNKS", 10)
    world = World()
    clients = [world.client() for _ in range(35)]
    world.settle()
    for connection in list(world.leader.frontend.connections.table.values()):
        world.leader.frontend.connections.close(connection)

    for closed in 10, 20, 30, 35:
        assert world.leader.next_deadline() <= world.now
        world.take_turns(1)
        assert sum(client.is_closed for client in clients) == closed


@pytest.mark.ci
def test_listing_copies_children_twice_while_they_change() -> None:
    copies = count()

    class Children(dict[str, None]):
        def __iter__(self) -> Iterator[str]:
            next(copies)
            return super().__iter__()

    children = Children(children_of("/a", [str(number) for number in range(5 * MAX_ENCODED)]))
    listings = Listings()
    listing = listings.of("/a")

    for step in range(10):
        children[f"/a/new{step}"] = None
        if listings.update(listing, parent(children, step), first_pass=0):
            break

    assert next(copies) == 2
    assert listed(listing) == [path[3:] for path in children]


@pytest.mark.ci
def test_listing_catches_up_with_deletions_in_many_chunks() -> None:
    children = children_of("/a", [str(number) for number in range(10 * MAX_ENCODED)])
    victims = Random(1).sample(list(children), 1000)
    listings = Listings()
    listing = listings.of("/a")

    for step in range(20):
        if listings.update(listing, parent(children, step), first_pass=0):
            break
        for _ in range(7):
            del children[victims.pop()]

    assert listed(listing) == [path[3:] for path in children]


def test_connection_at_the_limit_does_not_scan_all_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    class Silent(NamedTuple):
        number: int
        address: str

    monkeypatch.setattr("coord.server.network.admission.len", lambda items: items.__len__(), raising=False)  # as a line

    def work(addresses: int) -> int:
        dropped: list[Any] = []
        admission = Admission(Limits(max_connections=addresses), dropped.append)
        clients: list[Any] = [Silent(*one) for one in enumerate(map(str, [*range(addresses), 5, 7, 7]))]
        for client in clients:
            admission.on_accepted(client)

        def make_room() -> None:
            for _ in range(3):
                assert not admission.make_room("new")
                admission.on_closed(dropped[-1])

        lines = lines_of(make_room)
        assert dropped == [clients[7], clients[5], clients[-2]]
        return lines

    assert work(1000) == work(10)


def test_collector_does_not_scan_the_copy_of_the_tree() -> None:
    world = MachineWorld()
    world.session().create("/a")

    frozen = freeze(world.machine)

    assert frozen.is_whole
    assert not [one for one in gc.get_referrers(world.znode("/a")) if isinstance(one, list)]


def test_closed_connection_is_freed_without_the_collector() -> None:
    with closing(SocketHub(Limits(), InputQueue(), answer_word)) as hub:
        client = ClientSocket(socket.socket(), ConnectionId(1), "10.0.0.1", hub.clients, 1)
        client_output = weakref.ref(client.output)

        client.close()
        del client

        assert client_output() is None


@pytest.mark.parametrize("owner", [ClientSockets, Admission, Connections, Watches])
def test_queue_of_connections_is_no_plain_dictionary(owner: type) -> None:
    """`next(iter(...))` of a plain dictionary scans all items that were deleted at its front. That work is in C, and
    cannot be counted."""
    source = inspect.getsource(owner)

    for name in re.findall(r"next\(iter\(self\.(\w+)", source):
        assert re.search(rf"self\.{name}: .*OrderedDict", source), name


def test_queue_of_connections_without_a_handshake_is_no_plain_dictionary() -> None:
    """The reason is the same. `Handshakes` takes the first item of this queue, which belongs to `Connections`."""
    assert isinstance(World().leader.frontend.connections.without_handshake, OrderedDict)


def test_leases_that_expire_together_end_with_linear_work() -> None:
    def work(size: int) -> int:
        world = MachineWorld()
        session = world.session().session
        world.apply(*(make.acquire_lease(session, session, f"/{number}", "job", 1000) for number in range(size)))
        world.pass_time(1100)

        def expire() -> None:
            for _ in range(size):
                world.clock_ms += 1
                list(world.steps())
            assert not world.machine.leases.by_owner

        return lines_of(expire)

    assert work(500) < 11 * work(50)


def test_waiters_of_one_owner_share_its_lease_with_linear_work() -> None:
    def work(waiters: int) -> int:
        world = World()
        holder = connected(world)
        acquire_lease(holder, owner="holder")
        clients = [connected(world) for _ in range(waiters)]
        for client in clients:
            client.ask(*acquiring())
            client.ask(OpCode.LOCK_STATUS, LockStatusRequest("/lock/x__lock__", watch=True, lease_owner="job"))

        def share() -> None:
            holder.ask(*releasing(owner="holder"))
            for client in clients:
                client.request(*acquiring())
                world.settle()
            assert world.leader.machine.leases.count().znodes == 1

        return lines_of(share)

    assert work(200) < 11 * work(20)
