"""The holders of read leases in the replicated state, and the reports that make an index stable."""

import pytest

from coord.core.raft.types import MemberId
from coord.core.replica.inputs import FromPeer, Input, Persisted
from coord.core.replica.messages import ChainReport
from coord.core.state.subtrees.chain import START_MS, Chain, LeaseRequest, ReadLease
from coord.core.state.znodes.acl import OPEN
from coord_protocol.errors import Code
from coord_protocol.policies import policy_path
from coord_protocol.requests import CreateMode, CreateRequest, OpCode
from tests.core.features.chain.world import (
    LEASE_ENDS,
    chain_world,
    has_entries,
    intercept,
    lose,
    read,
    send_get,
    send_set,
    start,
    take_code,
)
from tests.core.membership import add_learner, change_members
from tests.core.state.world import MachineWorld
from tests.core.users import connected, create
from tests.core.world import World


def renew(chain: Chain, member: int, clock_ms: int, duration_ms: int = 1000) -> None:
    assert chain.renew(LeaseRequest(member, last_index=7, previous_ms=clock_ms, duration_ms=duration_ms), clock_ms)


@pytest.mark.parametrize(("clock_ms", "holders"), [(6000, [1, 2]), (6001, [2])])
def test_lease_is_honoured_up_to_its_last_millisecond(clock_ms: int, holders: list[int]) -> None:
    chain = Chain()
    renew(chain, 1, clock_ms=5000)

    renew(chain, 2, clock_ms)

    assert [*chain.leases] == holders


def test_shorter_request_does_not_shorten_a_lease() -> None:
    chain = Chain()
    renew(chain, 1, clock_ms=5000, duration_ms=9000)

    renew(chain, 1, clock_ms=5100, duration_ms=1000)

    assert chain.leases[1].deadline_ms == 14_000


def test_refused_member_keeps_the_rest_of_its_lease() -> None:
    chain = Chain()
    renew(chain, 1, clock_ms=5000)

    assert not chain.renew(LeaseRequest(1, last_index=9, previous_ms=0, duration_ms=1000), clock_ms=5500)

    assert chain.leases == {1: ReadLease(6000, last_index=7)}


def test_start_makes_each_member_a_holder_and_shortens_no_lease() -> None:
    chain = Chain(leases={1: ReadLease(60_000, 7), 2: ReadLease(10, 8)})

    chain.start([1, 2, 3], clock_ms=5000)

    assert chain.leases == {1: (60_000, 7), 2: (5000 + START_MS, 8), 3: (5000 + START_MS, 0)}


def test_copy_for_a_snapshot_does_not_follow_later_requests() -> None:
    chain = Chain(version=3, leases={1: ReadLease(6000, 7)}, is_started=True)

    copy = chain.copy()
    renew(chain, 2, clock_ms=7000)

    assert copy == Chain(version=3, leases={1: ReadLease(6000, 7)}, is_started=True)


def test_member_that_has_loaded_a_snapshot_takes_all_chain_znodes_for_dirty() -> None:
    world = MachineWorld()
    world.machine.chain.start([1, 2], world.clock_ms)
    world.session().create("/a")
    leases = dict(world.machine.chain.leases)

    world.restart_from_snapshot()

    assert world.machine.chain.leases == leases
    assert world.machine.chain_index == world.machine.acl_index == world.zxid


def test_log_honours_a_lease_for_longer_than_a_slow_clock_uses_it() -> None:
    world = chain_world()
    machine = world.leader.machine
    slowest_rate = 1 - world.leader.context.config.timing.max_clock_drift

    for member, parts in world.parts.items():
        used_ms = 1000 * (parts.chain.backend.lease_until - world.now)
        assert 0 < used_ms / slowest_rate + 1 <= machine.chain.leases[member].deadline_ms - machine.clock_ms


@pytest.mark.parametrize("place", [0, 2], ids=["head", "tail"])
def test_write_waits_for_a_holder_that_has_applied_but_not_stored_it(place: int) -> None:
    world, clients = start()
    slow = clients[place].member
    world.stalled.add(slow)

    for client in clients:
        send_set(client, b"new")
    world.pass_time(0.3, step=0.05)

    assert world.replicas[slow].machine.znodes["/c/a"].data == b"new"
    assert [client.frames for client in clients] == [[], [], []]


def test_report_of_a_server_that_is_no_member_makes_nothing_stable() -> None:
    world, (head, _, tail) = start()
    world.partitioned.add(tail.member)
    send_set(head, b"new")
    world.settle()
    index = world.leader.raft.last_index

    world.give(head.member, FromPeer(MemberId(9), [ChainReport(index, stable=index)]))
    world.settle()

    assert not head.frames


def test_report_does_not_make_future_writes_stable() -> None:
    world, (head, middle, tail) = start()
    world.give(head.member, FromPeer(middle.member, [ChainReport(0, stable=1 << 40)]))
    world.settle()
    world.partitioned.add(tail.member)

    send_set(head, b"new")
    world.settle()

    assert not head.frames


def test_member_that_cannot_catch_up_sends_its_readers_away_after_the_end_of_its_lease() -> None:
    world, (head, _, tail) = start()
    world.stalled.add(tail.member)
    send_set(head, b"the disk has work")
    world.settle()
    lose(world, lambda sender, receiver, message: receiver == tail.member and has_entries(message))
    world.pass_time(LEASE_ENDS, step=0.1)

    send_get(tail)
    world.settle()

    assert (take_code(tail), tail.is_closed) == (Code.CONNECTION_LOSS, True)


def test_member_answers_no_read_alone_from_the_end_of_its_lease_on() -> None:
    world, (_, _, tail) = start()
    world.partitioned.add(tail.member)
    world.pass_time(world.parts[tail.member].chain.backend.lease_until - world.now, step=0.25)

    send_get(tail)
    world.settle()

    assert not tail.frames


def test_first_policy_waits_for_a_learner() -> None:
    world = World(3)
    world.partitioned.add(add_learner(world))
    client = connected(world)
    create(client, "/c")

    client.request(OpCode.CREATE, CreateRequest(policy_path("/c"), b"kind=chain", OPEN, CreateMode.PERSISTENT))
    world.pass_time(0.2, step=0.05)

    assert not client.frames


def test_write_waits_for_the_lease_of_a_member_that_was_removed() -> None:
    """That member may not know of its removal."""
    world, (head, _, tail) = start()
    world.partitioned.add(tail.member)
    change_members(world, joining=[], leaving=[tail.member])
    world.pass_time(0.3, step=0.05)
    assert tail.member not in world.leader.raft.configuration.members

    send_set(head, b"new")
    world.pass_time(0.1, step=0.05)

    assert (read(tail), head.frames) == (b"old", [])


def test_report_covers_only_the_writes_that_the_disk_has_confirmed() -> None:
    world, (head, _, tail) = start()
    confirmations: list[Input] = []

    def hold_back(member: MemberId, item: Input) -> Input | None:
        if member == tail.member and isinstance(item, Persisted):
            confirmations.append(item)
            return None
        return item

    intercept(world, hold_back)
    for data in b"stored", b"only applied":
        send_set(head, data)
        world.pass_time(0.1, step=0.05)

    World.give(world, tail.member, confirmations[0])
    world.settle()

    assert world.replicas[tail.member].machine.znodes["/c/a"].data == b"only applied"
    assert len(head.frames) == 1
