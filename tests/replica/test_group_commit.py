"""A leader holds writes while its previous entry batch waits for a majority, within limits of time and size."""

from coord.replica.leadership.proposer import MAX_HELD_BYTES
from coord_protocol.requests import OpCode, SetDataRequest
from tests.replica.world import Client, World


def write_in_turns(*values: bytes) -> tuple[World, Client, int]:
    """Give the leader one write in each turn, while its followers do not run. Also return its last index before."""
    world = World(3)
    client = world.client(world.leader.member)
    client.connect()
    before = world.leader.raft.log.last_index
    for value in values:
        client.request(OpCode.SET_DATA, SetDataRequest("/", value, -1))
        world.turn(client.member)
    return world, client, before


def test_writes_share_a_batch_that_follows_the_commit_at_once() -> None:
    world, client, before = write_in_turns(b"1", b"2", b"3")
    log = world.leader.raft.log
    assert log.last_index == before + 1
    world.settle()  # no time passes
    assert [batch.count for batch in log.batches if batch.first > before] == [1, 2]
    assert len(client.frames) == 3


def test_writes_do_not_wait_for_a_slow_majority() -> None:
    world, client, before = write_in_turns(b"1", b"2")
    limit = world.now + world.leader.config.max_hold
    for _ in range(10):
        if world.leader.raft.log.last_index < before + 2:
            world.now = max(world.now, world.leader.next_deadline())
            world.turn(client.member)
    assert world.now == limit
    assert world.leader.raft.log.last_index == before + 2


def test_large_writes_are_not_held() -> None:
    world, _, before = write_in_turns(b"1", bytes(MAX_HELD_BYTES))
    assert world.leader.raft.log.last_index == before + 2
