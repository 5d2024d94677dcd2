"""A member's estimate of the cluster's time. `tests/admin/history/test_clocks.py` tests whole clusters."""

import pytest

from coord.core.frontend.turn.clock import TurnClock
from coord.core.replica.cluster_time import ClusterTime
from coord.core.state.machine import Machine
from coord.core.state.znodes.watches import Watches


@pytest.mark.parametrize(("term", "jump_zxid", "now_ms"), [(1, 0, 3_605_000), (2, 0, 5000), (1, 7, 5000)])
def test_old_time_turns_the_estimate_back_only_after_a_jump_or_an_election(
    term: int, jump_zxid: int, now_ms: int
) -> None:
    """All machines may be suspended for an hour between the proposal of a batch and its application."""
    clock, machine = TurnClock(100.0), Machine(Watches())
    machine.time_ms = 5000
    time = ClusterTime(clock, machine)
    time.observe(1)

    clock.now += 3600
    machine.jump_zxid = jump_zxid
    time.observe(term)

    assert time.now_ms == now_ms
