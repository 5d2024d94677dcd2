"""In a burst of writes, followers without active clients learn of a commit with the next Append."""

import pytest

from coord.raft.leader import ACTIVE_SECONDS
from coord.replica.leadership.proposer import MIN_BURST
from coord.replica.replica import Replica
from coord_protocol.requests import GetDataRequest, OpCode, SetDataRequest
from tests.replica.world import Client, World

WRITE = OpCode.SET_DATA, SetDataRequest("/", b"x", -1)


def quiet_world() -> tuple[World, Client, Client]:
    """Return three members, a client of the leader and one of a follower. Both have been silent for a while."""
    world = World(3)
    writer, other = world.client(world.leader.member), world.client(world.leader.member % 3 + 1)
    writer.connect()
    other.connect()
    world.pass_time(2 * ACTIVE_SECONDS)
    return world, writer, other


def write(client: Client, count: int) -> None:
    """Write one value after another, while no time passes."""
    for _ in range(count):
        client.ask(*WRITE)


def lagging(world: World) -> list[Replica]:
    return [one for one in world.replicas.values() if one.machine.applied_index < world.leader.machine.applied_index]


def test_few_writes_are_applied_everywhere_at_once() -> None:
    world, writer, _ = quiet_world()
    write(writer, MIN_BURST - 1)
    world.pass_time(world.leader.config.burst_gap)
    write(writer, MIN_BURST - 1)
    assert not lagging(world)


def test_last_write_of_a_burst_is_applied_after_the_gap() -> None:
    world, writer, _ = quiet_world()
    write(writer, MIN_BURST)
    last = world.leader.raft.last_index
    assert [(one.raft.commit_index, one.raft.log.durable_index) for one in lagging(world)] == [(last - 1, last)] * 2

    assert world.leader.next_deadline() <= world.now + world.leader.config.burst_gap
    world.pass_time(world.leader.config.burst_gap)

    assert not lagging(world)


@pytest.mark.parametrize("opcode", [OpCode.GET_DATA, OpCode.SET_DATA])
def test_follower_with_an_active_client_does_not_wait(opcode: OpCode) -> None:
    world, writer, other = quiet_world()
    other.ask(opcode, GetDataRequest("/", False) if opcode is OpCode.GET_DATA else WRITE[1])

    write(writer, MIN_BURST)

    assert [one.member == other.member for one in lagging(world)] == [False]


def test_read_index_brings_the_held_notice() -> None:
    world, writer, other = quiet_world()
    write(writer, MIN_BURST)
    answers: list[int] = []

    world.replicas[other.member].read_waiters.add(answers.append)
    world.settle()  # no time passes

    assert answers == [world.leader.raft.last_index]
