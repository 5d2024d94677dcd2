"""A request for a lease begins no lease after a release that may have overtaken it."""

import pytest

from coord.core.state.log import command_bodies as bodies
from coord.core.state.outcomes import Outcome
from coord.core.state.sessions import releases
from coord_protocol.errors import Code
from coord_protocol.leases import ANY_TOKEN
from tests.core.state.world import Client, MachineWorld


@pytest.fixture
def world() -> MachineWorld:
    world = MachineWorld()
    world.raise_level()
    return world


def release(client: Client, owner: str = "job", token: int = ANY_TOKEN) -> Outcome:
    return client.do(bodies.ReleaseLease("/lock", owner, token))


def begins_lease(client: Client) -> bool:
    client.acquire()
    return ("/lock", "job") in client.world.machine.leases.by_owner


@pytest.mark.parametrize("is_restarted", [False, True])
def test_overtaken_request_holds_the_lock_only_as_long_as_its_session(world: MachineWorld, is_restarted: bool) -> None:
    delayed = world.session()
    assert release(world.session()) is Code.NO_LEASE
    if is_restarted:
        digest = world.machine.digest()
        world.restart_from_snapshot()
        assert world.machine.digest() == digest

    assert not begins_lease(delayed)
    delayed.close()

    assert world.children("/lock") == []


def test_running_call_gets_the_lease_with_its_next_request(world: MachineWorld) -> None:
    client = world.session()
    release(world.session())

    assert not begins_lease(client)
    assert begins_lease(client)


def test_overtaken_renewal_begins_no_new_lease(world: MachineWorld) -> None:
    delayed = world.session()
    client = world.session()
    lease = client.lease()

    client.release(lease, token=world.znode(lease.contender).czxid)

    assert not begins_lease(delayed)


def test_overtaken_request_of_a_waiter_begins_no_lease(world: MachineWorld) -> None:
    other = world.session()
    earlier = other.lease(owner="earlier")
    waiter = world.session()
    waiter.acquire()
    other.release(earlier)

    release(other)

    assert not begins_lease(waiter)
    assert begins_lease(waiter)


def test_own_delayed_release_does_not_hide_the_release_of_another_session(world: MachineWorld) -> None:
    delayed = world.session()
    release(world.session())

    release(delayed)
    release(delayed)

    assert not begins_lease(delayed)


def test_one_request_suffices_after_an_own_release_or_that_of_another_owner(world: MachineWorld) -> None:
    client = world.session()
    release(client)
    release(world.session(), owner="other")

    assert begins_lease(client)


def test_one_request_suffices_in_a_session_that_is_younger_than_the_release(world: MachineWorld) -> None:
    release(world.session())

    assert begins_lease(world.session())


def test_one_request_suffices_long_after_the_release(world: MachineWorld) -> None:
    client = world.session(10_000)
    release(world.session())

    for _ in range(3):
        world.pass_time(9_000)
        client.keep_alive()

    assert begins_lease(client)


@pytest.mark.parametrize("token", [ANY_TOKEN, 7])
def test_full_table_still_stops_the_request(world: MachineWorld, monkeypatch: pytest.MonkeyPatch, token: int) -> None:
    monkeypatch.setattr(releases, "MAX_RELEASES", 2)
    delayed = world.session()
    other = world.session()
    release(other, token=token)

    for number in range(5):
        release(other, owner=f"other-{number}", token=7)

    assert len(world.machine.releases.latest) == 2
    assert not begins_lease(delayed)
    assert begins_lease(delayed)


def test_first_level_keeps_its_outcome() -> None:
    world = MachineWorld()
    delayed = world.session()
    release(world.session())

    assert begins_lease(delayed)
