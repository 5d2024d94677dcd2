"""The lease clock of a cluster without clients."""

import pytest

from coord.core.replica.leadership.proposer import MAX_UNRECORDED_MS
from coord_protocol.requests import OpCode
from tests.core.sdk_requests import acquire_lease
from tests.core.users import connected, create
from tests.core.world import World


@pytest.mark.parametrize("has_item", [False, True])
def test_idle_leader_records_the_lease_clock_only_if_something_waits(has_item: bool) -> None:
    """A new leader continues at the recorded clock, so idle time that the log lacks would prolong each delay."""
    world = World(heartbeat=1.0)
    client = connected(world)
    create(client, "/item-100-0000000000" if has_item else "/plain")
    client.ask(OpCode.CLOSE_SESSION)
    before_ms = world.leader.machine.clock_ms

    world.pass_time(2.5 * MAX_UNRECORDED_MS / 1000, step=1.0)

    assert (world.leader.machine.clock_ms - before_ms) // MAX_UNRECORDED_MS == (2 if has_item else 0)


def test_idle_leader_records_the_lease_clock_once_a_second_only_while_a_lease_exists() -> None:
    world = World()
    machine = world.leader.machine
    client = connected(world)
    create(client, "/lock")  # otherwise the leader would need an entry to delete it
    acquire_lease(client, ttl_ms=12_000)
    client.ask(OpCode.CLOSE_SESSION)

    def count_entries(seconds: float) -> int:
        before = machine.applied_index
        world.pass_time(seconds, step=0.05)
        return machine.applied_index - before

    assert 9 <= count_entries(10.0) <= 10
    world.pass_time(3.0, step=0.05)
    assert not machine.leases.table
    assert count_entries(10.0) == 0
