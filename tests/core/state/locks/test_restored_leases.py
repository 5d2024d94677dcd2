"""A restored lease only keeps other owners out."""

import pytest

from coord.core.raft.membership import Configuration
from coord.core.raft.types import Index, LogId, MemberId, Term
from coord.core.state.log import command_bodies as bodies
from coord.core.state.restore import restore_cluster
from coord.core.state.sessions.leases import Lease, grace_ms
from coord_protocol.errors import Code
from coord_protocol.leases import LeaseResponse
from tests.core.state import make
from tests.core.state.invariants import check_invariants
from tests.core.state.world import MachineWorld

TTL_MS = 60_000


@pytest.fixture
def world() -> MachineWorld:
    world = MachineWorld()
    world.do(make.init_cluster(0xC0FFEE, bytes(32)))
    return world


def restore(world: MachineWorld, after_ms: int = 1_000) -> None:
    """Restore the state, and continue from its snapshot, as a new server does."""
    world.time_ms += after_ms
    end = LogId(Index(world.zxid), Term(1))
    restore_cluster(world.machine, end, bytes(16), Configuration((MemberId(1),)), world.time_ms, is_final=False)
    check_invariants(world.machine)
    digest = world.machine.digest()
    world.restart_from_snapshot()
    assert world.machine.digest() == digest
    world._next_seq = 1


def begin_lease(world: MachineWorld) -> tuple[Lease, int]:
    lease = world.session().lease(ttl_ms=TTL_MS)
    return lease, world.znode(lease.contender).czxid


def test_lease_keeps_other_owners_out_until_its_original_end(world: MachineWorld) -> None:
    begin_lease(world)

    restore(world, after_ms=20_000)

    world.pass_time(TTL_MS + grace_ms(TTL_MS) - 20_000)
    assert len(world.children("/lock")) == 1
    world.pass_time(1)
    assert world.children("/lock") == []


def test_lease_that_has_ended_before_the_restore_is_gone(world: MachineWorld) -> None:
    begin_lease(world)

    restore(world, after_ms=2 * TTL_MS)

    assert world.children("/lock") == []


def test_owner_cannot_use_the_lease_or_its_fences_and_keys(world: MachineWorld) -> None:
    lease, token = begin_lease(world)
    world.session().create_key(lease)

    restore(world)

    client = world.session()
    outcomes = client.renew(lease), client.renew(lease, token=token), client.take_over(lease), client.create_key(lease)
    assert set(outcomes) == {Code.NO_LEASE}
    assert not world.exists(lease.contender)
    assert not world.exists("/key")


@pytest.mark.parametrize("restores", [1, 2])
def test_owner_releases_the_lease_with_its_old_token_but_not_an_earlier_one(world: MachineWorld, restores: int) -> None:
    lease, token = begin_lease(world)
    for _ in range(restores):
        restore(world)
    client = world.session()

    assert client.release(lease, token=token - 1) is Code.NO_LEASE
    assert client.release(lease, token=token) is None
    assert world.children("/lock") == []


def test_owner_gets_a_token_between_the_old_ones_and_those_of_the_waiters(world: MachineWorld) -> None:
    lease, old_token = begin_lease(world)
    restore(world)
    waiter = world.session().acquire(owner="other")
    client = world.session()

    granted = client.acquire()

    assert isinstance(granted, LeaseResponse)
    assert isinstance(waiter, LeaseResponse)
    assert granted.session_id == 0
    assert old_token + 1_000_000 < granted.token < waiter.token
    assert client.renew(lease, token=granted.token) == granted
    assert client.release(lease, token=old_token) is Code.NO_LEASE


def test_leases_of_a_semaphore_get_different_tokens(world: MachineWorld) -> None:
    def acquire_all() -> list[int]:
        client = world.session()
        for owner in "ab":
            client.do(bodies.AcquireLease(f"/lock/{owner}__rlock__", owner, TTL_MS, None, "", gives_up=True))
        return [world.znode(world.machine.leases.by_owner["/lock", owner].contender).czxid for owner in "ab"]

    old = acquire_all()
    restore(world)
    new = acquire_all()

    assert max(old) < new[0] < new[1]
