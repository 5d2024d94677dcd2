"""The check of fenced updates tells two grants with the same znode path apart."""

import json

import pytest

from coord.testing.sim.violation import Violation
from tests.core.users import connected, create
from tests.core.world import World
from tests.sim.checks.committed import Committed
from tests.sim.checks.serializability import FENCED, RECORDS, Call, SerialOrder

CONTENDER = "/contender"


def test_only_the_fence_of_the_deleted_znode_is_a_violation() -> None:
    def create_contender() -> int:
        create(client, CONTENDER)
        return world.leader.machine.znodes[CONTENDER].czxid

    def update(key: str, token: int) -> Call:
        run = order.begin_run(Call(known=0, lock=(CONTENDER, token)))
        run.writes[key] = run.stamp
        create(client, f"{RECORDS}/{key}", json.dumps({"stamp": run.stamp}).encode())
        return run.call

    world = World()
    client = connected(world)
    order = SerialOrder(Committed(world.leader.raft.log.batches))
    create(client, RECORDS)
    old_token = create_contender()
    client.delete(CONTENDER)
    new_token = create_contender()

    assert order.is_committed(update("a", new_token))
    with pytest.raises(Violation, match=FENCED):
        order.is_committed(update("b", old_token))
