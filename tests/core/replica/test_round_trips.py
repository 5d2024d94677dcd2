"""Members with long round trips: their pings, and the reads that must outlast their own repetition."""

import pytest

from coord.core.frontend.turn.read_index import RETRY_AFTER
from coord.core.raft.types import Index, MemberId
from coord.core.replica.round_trips import LOST_AFTER, MAX_SAMPLE_AGE
from tests.core.slow_world import SlowWorld

LONG_TIMEOUTS = {"timing.heartbeat": 0.5, "timing.election": 3.0}


def pings(world: SlowWorld, member: int, other: int) -> tuple[float, ...]:
    return world.replicas[MemberId(member)].status().members[other].pings_ms


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("member", [1, 2])
def test_linearizable_read_is_answered_when_its_round_outlasts_the_retry(size: int, member: int) -> None:
    world = SlowWorld(RETRY_AFTER + 0.05, 0.002, LONG_TIMEOUTS, size)
    answers: list[Index] = []

    world.replicas[MemberId(member)].context.read_index.add(answers.append)
    world.run(2 * world.round_trip + 0.001)

    assert answers == [world.leader.raft.commit_index]


def test_follower_pings_follower_only_after_a_request_for_the_status() -> None:
    world = SlowWorld(0.06, 0.002, LONG_TIMEOUTS)
    world.run(1.0)
    assert pings(world, 2, 3) == ()

    world.run(1.0)

    assert pings(world, 2, 3) == (60.0,)


def test_member_waits_for_the_answer_before_its_next_ping() -> None:
    """Otherwise one stall would delay all pings that were sent during it."""
    world = SlowWorld(0.3, 0.002, LONG_TIMEOUTS)

    for _ in range(10):
        pings(world, 2, 3)
        world.run(0.02)
    world.run(0.5)

    assert pings(world, 2, 3) == (300.0,)


def test_old_samples_are_dropped_and_lost_pings_are_repeated() -> None:
    world = SlowWorld(0.06, 0.002, LONG_TIMEOUTS)
    pings(world, 2, 3)
    world.run(MAX_SAMPLE_AGE + 0.1)
    world.cut_off.add(MemberId(3))
    assert pings(world, 2, 3) == ()
    world.run(LOST_AFTER + 0.1)
    world.cut_off.clear()

    pings(world, 2, 3)
    world.run(0.1)

    assert pings(world, 2, 3) == (60.0,)
