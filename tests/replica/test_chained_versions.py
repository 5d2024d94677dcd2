"""Changes of the chain while reports are late, disks are slow, or the members of the cluster change."""

from collections.abc import Callable

from msgspec.structs import replace

from coord.chain.messages import Down, Renew
from coord.raft.types import MemberId
from coord.replica.inputs import Forward, FromPeer, Input, PeerMessage, Persisted
from coord.tree.acl import OPEN
from coord_protocol.errors import Code
from coord_protocol.extensions import ChangeMembersRequest, JoiningMember
from coord_protocol.policies import POLICY_PATH
from coord_protocol.requests import CreateRequest, OpCode
from tests.replica.test_chained import joined, read
from tests.replica.test_chained_faults import (
    FIFTH,
    FOURTH,
    HEAD,
    MIDDLE,
    THIRD,
    create,
    create_subtree,
    intercept,
    is_of,
    lose,
    start,
    write,
)
from tests.replica.world import World


def drop(world: World, is_lost: Callable[[MemberId, PeerMessage], bool]) -> None:
    """Drop each message for which `is_lost(sender, message)` is true, and no others."""

    def without(member: MemberId, item: Input) -> Input:
        if not isinstance(item, FromPeer):
            return item
        return replace(item, messages=[one for one in item.messages if not is_lost(item.sender, one)])

    intercept(world, without)


def wait_for_order(world: World, *members: MemberId) -> None:
    deadline = world.now + 5.0
    while tuple(process.member for process in world.leader.machine.chain.order) != members:
        assert world.now < deadline, world.leader.machine.chain
        world.pass_time(0.01)


def test_write_that_is_committed_after_the_last_report_of_a_new_tail_is_kept() -> None:
    """The leader has the newest data of all members that report. The head and the tail commit without it."""
    world, _ = start()
    drop(world, lambda sender, message: sender == THIRD and is_of(message, Renew))
    wait_for_order(world, HEAD, MIDDLE)
    world.pass_time(0.5)
    of_leader = world.leader.background.chained.member
    of_leader._renew_at = world.now + 2.6
    wait_for_order(world, HEAD)
    lose(world, Down)
    wait_for_order(world, HEAD, THIRD)
    drop(world, lambda sender, message: is_of(message, Down) or (sender == HEAD and is_of(message, Renew)))
    writer = joined(world, THIRD)
    world.pass_time(1.0)

    lose(world, Renew)
    world.pass_time(0.3)
    write(writer, b"new")
    world.pass_time(1.0)
    lose(world)
    world.pass_time(3.0)

    assert read(joined(world, MIDDLE), "/c/a") == b"new"


def test_new_voters_wait_until_a_majority_of_them_has_the_newest_write() -> None:
    """Three of the five have all data when the change begins, but only two when the new members have caught up."""
    world, clients = start()
    operator = world.client(MIDDLE, is_operator=True)
    operator.connect()
    drop(world, lambda sender, message: sender >= THIRD and is_of(message, Renew))
    world.pass_time(1.5)
    joining = [JoiningMember(member, f"host{member}:2281", False) for member in (FOURTH, FIFTH)]
    assert operator.ask(OpCode.CHANGE_MEMBERS, ChangeMembersRequest(joining, [], -1, True))[0] == Code.OK
    wait_for_order(world, HEAD, MIDDLE)
    world.pass_time(0.3)
    write(clients[HEAD], b"new")

    world.join(FOURTH)
    world.join(FIFTH)
    world.pass_time(1.0)
    world.cut_off |= {HEAD, MIDDLE}
    lose(world)
    world.pass_time(5.0)
    world.cut_off.clear()
    world.pass_time(5.0)

    assert read(joined(world, THIRD), "/c/a") == b"new"
    assert len(world.leader.raft.configuration.voters) == 5


def test_leader_does_not_repeat_a_removal_from_its_earlier_term() -> None:
    """Another leader has granted the process a lease since."""
    world, _ = start()
    first, third = world.leader, world.replicas[THIRD].background.chained.member
    drop(world, lambda sender, message: sender == THIRD and is_of(message, Renew))
    world.pass_time(third.lease_until + third.duration / 2 - 0.1 - world.now)
    world.cut_off.add(MIDDLE)
    lose(world, Forward)
    world.pass_time(1.5)
    world.cut_off.clear()
    world.pass_time(0.3)
    assert third.may_serve(world.now)
    before = first.machine.chain

    world.leader.raft.transfer_leadership(world.now, MIDDLE)
    world.pass_time(0.1)

    assert world.leader is first
    assert first.machine.chain == before


def test_single_voter_gets_no_other_voters_while_the_first_version_is_proposed() -> None:
    """That version commits writes on one disk. The new voters would be a majority without it."""
    world = World(1)
    first, operator = world.leader, world.client(is_operator=True)
    operator.connect()
    joining = [JoiningMember(member, f"host{member}:2281", False) for member in (2, 3)]
    world.join(2)
    world.join(3)
    learners = [JoiningMember(one.member, one.address, True) for one in joining]
    assert operator.ask(OpCode.CHANGE_MEMBERS, ChangeMembersRequest(learners, [], -1, True))[0] == Code.OK
    world.pass_time(1.0)
    world.cut_off.add(first.member)
    create(operator, POLICY_PATH)
    create_subtree(operator, "/c", b"kind=chain")
    assert operator.ask(OpCode.CHANGE_MEMBERS, ChangeMembersRequest(joining, [], -1, True))[0] == Code.OK
    operator.request(OpCode.CREATE, CreateRequest("/c/a", b"new", OPEN, 0))
    stored: list[Input] = []

    def with_slow_disk(member: MemberId, item: Input) -> Input:
        if member == first.member and isinstance(item, Persisted):
            stored.append(item)
            return FromPeer(THIRD, [])
        return item

    intercept(world, with_slow_disk)
    world.pass_time(0.3)
    world.cut_off.clear()
    world.pass_time(0.3)
    assert first.machine.chain.version == 0
    drop(world, lambda sender, message: sender != first.member and first.machine.chain.version > 0)
    for item in stored:
        world.give(first.member, item)
    world.pass_time(0.4)
    assert operator.take()[2] == Code.OK
    world.cut_off.add(first.member)
    lose(world)
    world.pass_time(5.0)
    world.cut_off.clear()
    world.pass_time(5.0)

    assert read(joined(world, THIRD), "/c/a") == b"new"
