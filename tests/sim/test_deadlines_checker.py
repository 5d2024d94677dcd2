"""The check that a server lets its clients go must count an outage as the server does."""

import pytest

from coord.testing.sim.violation import Violation
from tests.core.world import World
from tests.sim.checks.deadlines import Waits


@pytest.mark.parametrize("has_heard_of_a_leader", [False, True])
def test_leader_that_is_known_only_within_a_turn_ends_the_outage(has_heard_of_a_leader: bool) -> None:
    world = World(3)
    replica = next(one for one in world.replicas.values() if one is not world.leader)
    waits = Waits(replica)
    world.cut_off.add(replica.member)
    world.pass_time(1.1)
    waits.on_turn_end()
    world.pass_time(1.0)
    world.client(replica.member).greet()
    world.settle()
    waits.on_turn_end()

    if has_heard_of_a_leader:
        replica.frontend.on_leader(is_known=True)
        replica.frontend.on_leader(is_known=False)
    replica.advance_time(world.now + 1.2, 0)  # without a turn, in which the server would close the connection

    if has_heard_of_a_leader:
        waits.on_turn_end()
    else:
        with pytest.raises(Violation, match="keeps connection"):
            waits.on_turn_end()
