"""Feature levels: when the leader raises them, which commands wait for them, and which members cannot join."""

import pytest

from coord.raft.types import MemberId
from coord.replica.events import FeatureLevelRaised
from coord.tree.feature_levels import LATEST_FEATURE_LEVEL, NewerFeatureLevel
from coord_protocol.errors import Code
from coord_protocol.extensions import ChangeMembersRequest, JoiningMember
from coord_protocol.records import OPEN_ACL_UNSAFE
from coord_protocol.requests import CreateMode, CreateRequest, OpCode, ReconfigRequest
from coord_protocol.status import FeatureLevelStatus
from tests.replica.membership import address_of, failure, has_settled, operator, parts
from tests.replica.world import Client, World

ONE, TWO, THREE = MemberId(1), MemberId(2), MemberId(3)


def lead(world: World, member: MemberId) -> None:
    for _ in range(20):
        if world.leader.member == member:
            world.pass_time(0.3)
            return
        world.leader.raft.transfer_leadership(world.now, member)
        world.pass_time(0.2)
    raise AssertionError(f"member {member} does not lead")


def in_force(world: World) -> set[int]:
    return {replica.machine.feature_levels.in_force for replica in world.replicas.values()}


def fill(client: Client) -> None:
    for number in range(60):
        client.ask(OpCode.CREATE, CreateRequest(f"/{number}", b"", OPEN_ACL_UNSAFE, CreateMode.PERSISTENT))


@pytest.mark.parametrize("size", [1, 3])
def test_level_rises_when_all_members_know_it(size: int, next_level: int) -> None:
    world = World(size, levels=dict.fromkeys(range(1, size + 1), next_level))

    world.pass_time(0.3)

    assert in_force(world) == {next_level}
    assert world.events.count(FeatureLevelRaised(next_level)) == size


def test_member_of_previous_release_prevents_higher_level(next_level: int) -> None:
    """The leader's release makes no difference."""
    world = World(3, levels={1: next_level, 2: next_level})
    for leader in (TWO, THREE, ONE):
        lead(world, leader)
        assert in_force(world) == {LATEST_FEATURE_LEVEL}

    status = world.leader.status()
    assert status.feature_level == FeatureLevelStatus(in_force=LATEST_FEATURE_LEVEL, known=next_level, waits_for=(3,))
    levels = {member: known.feature_level for member, known in status.members.items()}
    assert levels == {1: next_level, 2: next_level, 3: LATEST_FEATURE_LEVEL}


def test_members_announce_themselves_to_every_new_leader(next_level: int) -> None:
    """The new leader's state may come from a snapshot, which does not contain the members' levels."""
    world = World(3, levels={1: next_level, 2: next_level})
    lead(world, ONE)
    new_leader = world.replicas[TWO]
    new_leader.machine.feature_levels.announced.clear()

    lead(world, TWO)

    assert new_leader.machine.feature_levels.announced == {1: next_level, 2: next_level, 3: LATEST_FEATURE_LEVEL}


@pytest.mark.parametrize("leader", [ONE, THREE])
def test_mixed_cluster_refuses_new_command(leader: MemberId, next_level: int) -> None:
    """All members refuse it, whether they know it or not, so their states stay equal."""
    world = World(3, levels={1: next_level, 2: next_level})
    lead(world, leader)

    code, _ = operator(world, 1).ask(OpCode.RECONFIG, ReconfigRequest("", "3", "", -1))

    assert code == Code.UNIMPLEMENTED
    assert has_settled(world)


@pytest.mark.parametrize(("log_bytes", "stops_at"), [(1 << 30, "what follows entry"), (500, "a snapshot")])
def test_member_of_previous_release_cannot_be_added(log_bytes: int, stops_at: str) -> None:
    """The member announces itself when it hears from the leader, and then stops at the first entry of a higher
    level."""
    world = World(3, snapshot_log_bytes=log_bytes, levels=dict.fromkeys((1, 2, 3), LATEST_FEATURE_LEVEL + 1))
    lead(world, ONE)
    client = operator(world)
    fill(client)
    world.join(4)
    client.request(OpCode.CHANGE_MEMBERS, ChangeMembersRequest([JoiningMember(4, address_of(4), False)], [], -1, True))

    with pytest.raises(NewerFeatureLevel, match=f"^{stops_at}"):
        world.pass_time(2.0)
    del world.replicas[MemberId(4)]
    world.pass_time(1.0)

    assert parts(world) == ([1, 2, 3], [])
    assert failure(world) == (
        f"member 4 runs a release that knows levels up to {LATEST_FEATURE_LEVEL},"
        f" and the cluster is at level {LATEST_FEATURE_LEVEL + 1}:"
        " start the release there that the other members run, and add it again"
    )
