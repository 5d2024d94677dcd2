"""In a burst of writes, followers without active clients learn of a commit with a later Append. Those that
the commits do not need get their entries in groups."""

import pytest
from msgspec.structs import replace

from coord.replica.leadership.proposer import MAX_HELD_BYTES, MIN_BURST
from coord.replica.replica import Replica
from coord_protocol.errors import Code
from coord_protocol.requests import GetDataRequest, OpCode, SetDataRequest
from tests.replica.world import Client, World

WRITE = OpCode.SET_DATA, SetDataRequest("/", b"x", -1)


def quiet_world() -> tuple[World, Client, Client]:
    """Return three members, a client of the leader and one of a follower. Both have been silent for a while."""
    world = World(3)
    writer, other = world.client(world.leader.member), world.client(world.leader.member % 3 + 1)
    writer.connect()
    other.connect()
    world.pass_time(2 * world.leader.raft.config.active_period)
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
    world.pass_time(MIN_BURST * world.leader.config.burst_gap)
    write(writer, MIN_BURST - 1)
    assert not lagging(world)


@pytest.mark.parametrize(("pauses", "is_burst"), [(1, True), (5, False)])
def test_long_burst_survives_one_short_pause(pauses: int, is_burst: bool) -> None:
    world, writer, _ = quiet_world()
    write(writer, 4 * MIN_BURST)

    for _pause in range(pauses):
        world.pass_time(2 * world.leader.config.burst_gap, step=world.leader.config.burst_gap)
        write(writer, 1)

    assert bool(lagging(world)) == is_burst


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

    world.replicas[other.member].core.read_index.add(answers.append)
    world.settle()  # no time passes

    assert answers == [world.leader.raft.last_index]


def burst_with_spare() -> tuple[World, Client, Client]:
    """As `quiet_world`, in a burst. The follower of the second client has acknowledged too late for the last commit."""
    world, writer, other = quiet_world()
    write(writer, MIN_BURST)
    writer.request(*WRITE)
    for member in [member for member in world.replicas if member != other.member] * 4:
        world.turn(member)
    assert writer.take()[2] == Code.OK
    world.settle()
    return world, writer, other


def lacking(world: World, client: Client) -> int:
    """Return the number of entries that the client's server has not received."""
    return world.leader.raft.last_index - world.replicas[client.member].raft.last_index


def test_spare_follower_gets_entries_in_groups() -> None:
    world, writer, other = burst_with_spare()

    for expected in (1, 2, 3, 0):
        write(writer, 1)
        assert lacking(world, other) == expected


@pytest.mark.parametrize("cause", ["pause", "read", "sync", "transfer"])
def test_spare_follower_catches_up(cause: str) -> None:
    world, writer, other = burst_with_spare()
    write(writer, 1)
    assert lacking(world, other) == 1
    last = world.leader.raft.last_index

    match cause:
        case "pause":
            world.pass_time(world.leader.config.burst_gap, step=world.leader.config.burst_gap)
        case "read":
            other.ask(OpCode.GET_DATA, GetDataRequest("/", False))
        case "sync":
            world.replicas[other.member].core.read_index.add(lambda index: None)
        case "transfer":
            world.leader.raft.transfer_leadership(world.now, other.member)
    world.settle()

    assert world.replicas[other.member].machine.applied_index >= last


def test_spare_follower_replaces_a_silent_one_after_one_gap() -> None:
    world, writer, other = burst_with_spare()
    world.cut_off = world.replicas.keys() - {writer.member, other.member}
    gap = world.leader.config.burst_gap
    writer.request(*WRITE)
    world.settle()
    assert world.leader.raft.commit_index < world.leader.raft.last_index
    assert world.leader.next_deadline() <= world.now + gap

    world.pass_time(gap, step=gap)

    assert writer.take()[2] == Code.OK
    write(writer, 2 * MIN_BURST)  # none of these waits


def test_removed_leader_sends_held_entries_to_its_successor() -> None:
    world = World(4)
    leader, raft = world.leader, world.leader.raft
    *quick, spare = others = [member for member in world.replicas if member != leader.member]
    writer = world.client(quick[0])
    writer.connect()
    world.pass_time(1.0)
    world.now = raft.next_deadline() - 0.001  # it leaves at its next heartbeat
    infos = tuple(info for info in raft.configuration.infos if info.member in others)
    raft.change_members(replace(raft.configuration, voters=tuple(others), infos=infos), world.now)
    world.settle()
    write(writer, 2 * MIN_BURST)
    writer.request(*WRITE)
    for member in [leader.member, *quick] * 5:
        world.turn(member)
    world.now += 0.0001  # the spare follower answers last, which makes it the successor
    world.settle()
    writer.request(*WRITE)
    world.turn(quick[0])
    world.turn(leader.member)

    world.now = raft.next_deadline()
    world.turn(leader.member)
    world.settle()

    assert world.leader.member == spare


def test_large_write_ends_a_burst() -> None:
    world, writer, _ = burst_with_spare()

    writer.ask(OpCode.SET_DATA, SetDataRequest("/", bytes(MAX_HELD_BYTES), -1))

    assert not lagging(world)
