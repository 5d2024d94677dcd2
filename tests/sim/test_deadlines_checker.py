"""The check that a server lets its clients go must count an outage as the server does."""

from typing import Any

import pytest

from coord.core.replica.inputs import Persisted
from coord.testing.sim.violation import Violation
from tests.core.world import TIMEOUT_MS, World
from tests.sim.checks.deadlines import Waits


@pytest.mark.parametrize("has_heard_of_a_leader", [False, True])
def test_leader_that_is_known_only_within_a_turn_ends_the_outage(has_heard_of_a_leader: bool) -> None:
    world = World(3)
    replica = next(one for one in world.replicas.values() if one is not world.leader)
    waits = Waits(replica)
    world.partitioned.add(replica.member)
    world.pass_time(1.1)
    waits.on_turn_end()
    world.pass_time(1.0)
    world.client(replica.member).greet()
    world.settle()
    waits.on_turn_end()

    if has_heard_of_a_leader:
        replica.frontend.on_leader(is_known=True)
        replica.frontend.on_leader(is_known=False)
    replica.begin_turn(world.now + 1.2, 0)  # without a turn, in which the server would close the connection

    if has_heard_of_a_leader:
        waits.on_turn_end()
    else:
        with pytest.raises(Violation, match="keeps connection"):
            waits.on_turn_end()


def test_wait_for_the_disks_lasts_through_a_pause_of_the_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """In the first turn after the pause, the handshake's command is committed, but not applied yet."""
    world = World(1)
    replica, turns = world.leader, list[Any]()
    waits, take_ready = Waits(replica), replica.take_ready

    def record_turn() -> Any:
        turns.append(take_ready())
        return turns[-1]

    monkeypatch.setattr(replica, "take_ready", record_turn)
    world.stalled.add(replica.member)
    world.client().greet()
    world.settle()
    waits.on_turn_end()

    replica.begin_turn(world.now + TIMEOUT_MS / 1000 * 0.6, 0)
    replica.handle(Persisted([turn.persist for turn in turns if turn.persist][-1].token))
    take_ready()

    assert replica.frontend.connections.attaching
    assert not replica.context.sender.waits_for_disks()
    waits.on_turn_end()
