"""The check of chain subtrees (`tests.sim.checks.chain`)."""

import pytest

from coord_protocol.records import EventType, WatcherEvent
from tests.core.features.chain.world import start
from tests.core.users import create
from tests.sim.checks.chain import change_shown_by

CONNECTED = 3


@pytest.mark.parametrize(("kind", "path"), [(EventType.ITEM_FREE, "/c"), (EventType.LOCK_GRANTED, "/c/next__lock__")])
def test_wake_up_shows_the_last_change_of_its_queue_and_not_the_end_of_its_batch(kind: EventType, path: str) -> None:
    world, (head, *_) = start()
    create(head, "/plain")
    machine = world.leader.machine

    shown = change_shown_by(WatcherEvent(kind, CONNECTED, path), machine.applied_index, machine)

    assert shown == machine.znodes["/c/a"].czxid < machine.applied_index
