"""The check of a watch whose position is older than a restored cluster."""

import pytest

from coord.core.state.machine import Machine
from coord.core.state.znodes.watches import Watches
from coord.testing.sim.violation import Violation
from tests.sim.checks.change_sets import WatchModel
from tests.sim.checks.committed import Committed


def test_watch_may_wait_in_a_restored_cluster_but_not_continue() -> None:
    machine = Machine(Watches())
    machine.applied_index = 100
    model = WatchModel(Committed([], machine), "10.0.0.1", "/a", is_recursive=False, position=7)

    model.on_position(7)

    with pytest.raises(Violation, match="continues in a restored cluster"):
        model.on_position(8)
