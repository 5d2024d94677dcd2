"""The metrics of the subtrees of a state machine."""

import pytest

from coord.server.monitoring.metrics import subtree_exposition
from coord.server.monitoring.subtrees import count_subtrees
from tests.core.state.world import MachineWorld
from tests.server.monitoring.http_client import samples


def metrics_of(world: MachineWorld, idle_ms: int = 0) -> dict[str, float]:
    steps = subtree_exposition(count_subtrees(world.machine, idle_ms))
    with pytest.raises(StopIteration) as end:  # noqa: PT012
        for _ in range(1000):
            next(steps)
    return samples(end.value.value.decode())
