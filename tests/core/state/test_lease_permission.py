"""Only a client that may create znodes gets a lease, because a lease takes memory after its client has left."""

import pytest

from coord.core.state.sessions.leases import Lease
from coord.core.state.znodes.acl import READ_ONLY, SUPER
from coord_protocol.errors import Code
from tests.core.state import make
from tests.core.state.world import ANYONE, AclList, Client, MachineWorld

ANN: AclList = [(31, "digest", "ann:hash")]
QUOTA = "/zookeeper/quota/apps/ann/zookeeper_limits"


@pytest.fixture
def world() -> MachineWorld:
    return MachineWorld()


@pytest.fixture
def operator(world: MachineWorld) -> Client:
    """An operator that has closed the root, and has left the system znodes open."""
    operator = world.session()
    operator.add_auth(*SUPER)
    operator.set_acl("/", READ_ONLY)
    return operator


@pytest.fixture
def ann(world: MachineWorld) -> Client:
    ann = world.session(address="10.1.0.1")
    ann.add_auth("digest", "ann:hash")
    return ann


def gets_lease(client: Client) -> bool:
    outcome = client.world.do(make.lease_grant(client.session, client.epoch, 5000, "", b""))
    assert isinstance(outcome, Lease) or outcome is Code.NO_AUTH
    return isinstance(outcome, Lease)


def test_stranger_gets_no_lease_even_with_a_login(world: MachineWorld, operator: Client, ann: Client) -> None:
    """The scheme `digest` accepts any name and password."""
    operator.create("/app", acl=[*ANN, *READ_ONLY])
    stranger, guesser = world.session(), world.session()
    guesser.add_auth("digest", "ann:guess")

    assert [gets_lease(client) for client in (stranger, guesser, ann, operator)] == [False, False, True, True]


@pytest.mark.parametrize("acl", [ANN, ANYONE, [(4, "ip", "10.1.0.0/16")]])
def test_permission_follows_the_children_of_the_root(acl: AclList, operator: Client, ann: Client) -> None:
    assert not gets_lease(ann)
    operator.create("/app", acl=acl)
    assert gets_lease(ann)
    operator.set_acl("/app", READ_ONLY)
    assert not gets_lease(ann)
    operator.set_acl("/app", acl)
    assert gets_lease(ann)
    operator.delete("/app")
    assert not gets_lease(ann)


def test_deeper_subtree_counts_while_it_has_a_quota(world: MachineWorld, operator: Client, ann: Client) -> None:
    operator.create("/apps", acl=READ_ONLY)
    operator.create("/apps/ann", acl=ANN)
    assert not gets_lease(ann)
    operator.create(QUOTA, b"count=5,bytes=-1")
    assert gets_lease(ann)
    operator.delete("/apps/ann")
    assert not gets_lease(ann)
    operator.create("/apps/ann", acl=ANN)
    assert gets_lease(ann)
    world.restart_from_snapshot()
    assert gets_lease(ann)
    operator.delete(QUOTA)
    assert not gets_lease(ann)
