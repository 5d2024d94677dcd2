"""The leadership moves to the member with the highest priority, without flapping. The election timeout is 0.5 s."""

from collections.abc import Callable
from dataclasses import replace

import msgspec
import pytest

from coord.core.raft import MemberId
from coord.core.raft.messages import TimeoutNow
from coord.core.raft.ready import BecameLeader, TransferAborted, TransferStarted
from coord.core.raft.types import Integrity
from coord.core.replica.inputs import DiskSpaceChanged, PeerLost, PeerUp, TransferLeadership
from coord.core.replica.leadership import priorities
from coord.core.replica.messages import PeerMessage, PriorityReport
from coord.core.replica.reporting.events import HigherPriorityFound
from coord_protocol.errors import Code
from coord_protocol.extensions import JoiningMember, TransferLeadershipRequest
from coord_protocol.requests import OpCode
from tests.core.membership import change_members
from tests.core.world import World

ONE, TWO, THREE = map(MemberId, (1, 2, 3))

STEP = 0.05

WAIT = 5.0
"""Seconds for which a member must be able to lead."""


def leader_of(world: World) -> int | None:
    """Return the leader among the members that are not cut off."""
    leaders = [member for member, one in world.replicas.items() if one.raft.is_leader and member not in world.cut_off]
    return leaders[0] if leaders else None


def seconds_until(world: World, condition: Callable[[], object], limit: float = 25.0) -> float:
    start = world.now
    while not condition():
        assert world.now - start < limit, f"not within {limit} s"
        world.pass_time(STEP, STEP)
    return world.now - start


def seconds_until_led_by(world: World, member: int) -> float:
    return seconds_until(world, lambda: leader_of(world) == member)


def count(world: World, event_type: type) -> int:
    return sum(isinstance(event, event_type) for event in world.events)


def write(world: World) -> None:
    """Commit an entry, by opening a session."""
    world.client(world.leader.member).connect()


@pytest.fixture
def short_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the first wait to 1 s."""
    monkeypatch.setattr(priorities, "RETURN_WAIT", 2)


@pytest.mark.ci
def test_leadership_moves_once_to_the_highest_priority_and_the_leader_says_why() -> None:
    world = World(3, priorities={2: 2, 3: 3})
    assert leader_of(world) == 1

    assert seconds_until_led_by(world, 3) == pytest.approx(WAIT, abs=0.3)
    world.pass_time(2 * WAIT, STEP)

    assert count(world, BecameLeader) == 2
    assert HigherPriorityFound(THREE, 3, 1, WAIT) in world.events
    assert "its priority 3 is higher than 1" in [event.why for event in world.replicas[ONE].status().events]


@pytest.mark.usefixtures("short_wait")
@pytest.mark.parametrize("priority", [0, 1, 7])
def test_equal_priorities_never_move_the_leadership(priority: int) -> None:
    world = World(3, priorities=dict.fromkeys((1, 2, 3), priority))

    world.pass_time(4, STEP)

    assert count(world, BecameLeader) == 1


def test_members_without_priorities_send_no_reports() -> None:
    """So a release that does not know the message can be upgraded member by member."""

    class WorldWithoutReports(World):
        def _deliver(self, sender: MemberId, to: MemberId, messages: list[PeerMessage]) -> None:
            assert not any(isinstance(message, PriorityReport) for message in messages)
            super()._deliver(sender, to, messages)

    WorldWithoutReports(3).pass_time(2, STEP)


def test_status_shows_the_priorities_also_of_a_member_that_is_down() -> None:
    world = World(3, priorities={2: 0, 3: 5})
    world.pass_time(0.1)
    world.cut_off.add(THREE)
    world.pass_time(2, STEP)

    members = world.replicas[ONE].status().members

    assert {member: known.priority for member, known in members.items()} == {1: 1, 2: 0, 3: 5}


def test_member_that_restarts_with_the_default_priority_is_not_preferred_any_more() -> None:
    world = World(3, priorities={3: 5})
    world.pass_time(0.1)

    del world.priorities[3]
    world.join(3)
    world.pass_time(1, STEP)

    assert world.replicas[ONE].status().members[3].priority == 1


def stall_disk(world: World) -> None:
    world.stalled.add(THREE)
    write(world)


PROBLEMS: dict[str, Callable[[World], object]] = {
    "down": lambda world: world.cut_off.add(THREE),
    "unheard": lambda world: world.unheard.add(THREE),
    "stalled disk": stall_disk,
    "full disk": lambda world: world.give(THREE, DiskSpaceChanged(has_room=False)),
    "lost data": lambda world: world.replicas[THREE].raft.lose_data(Integrity.LOST, world.now),
    "learner": lambda world: change_members(world, [JoiningMember(3, "host3:2281", True)], []),
    "change of members": lambda world: change_members(world, [JoiningMember(4, "host4:2281", False)], []),
}


@pytest.mark.usefixtures("short_wait")
@pytest.mark.parametrize("problem", PROBLEMS)
def test_leader_keeps_the_leadership_while_there_is_a_problem(problem: str) -> None:
    world = World(3, priorities={3: 2})

    PROBLEMS[problem](world)
    world.pass_time(1.9, STEP)

    assert count(world, TransferStarted) == 0


@pytest.mark.usefixtures("short_wait")
def test_member_that_lacks_a_link_does_not_get_the_leadership() -> None:
    """The member at the other end of the link would have no leader."""
    world = World(3, priorities={3: 2})
    leader, preferred = world.leader.context, world.replicas[THREE].context
    leader.environment = replace(leader.environment, is_linked=lambda member: member != 1)
    preferred.environment = replace(preferred.environment, is_linked=lambda member: member == 1)

    world.pass_time(2, STEP)

    assert count(world, TransferStarted) == 0


@pytest.mark.usefixtures("short_wait")
def test_member_that_is_slow_to_apply_does_not_get_the_leadership(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new leader accepts no writes until it has applied its whole log."""
    world = World(3, priorities={3: 2})
    slow = world.replicas[THREE]
    apply = slow.apply
    monkeypatch.setattr(slow, "apply", lambda turn: apply(msgspec.structs.replace(turn, committed=[])))

    write(world)
    world.pass_time(2, STEP)

    assert count(world, TransferStarted) == 0


@pytest.mark.usefixtures("short_wait")
def test_idle_member_gets_the_leadership_only_if_its_last_sync_was_fast() -> None:
    """The member would need too long to store its vote, and the cluster would have no leader meanwhile."""
    world = World(3, priorities={3: 2})
    syncs = world.replicas[THREE].context.log_writes

    syncs.add(0.6)
    world.pass_time(3, STEP)
    assert count(world, TransferStarted) == 0
    syncs.add(0.002)

    assert seconds_until_led_by(world, 3) == pytest.approx(1, abs=0.3)


def test_member_with_a_longer_election_timeout_gets_the_leadership() -> None:
    """The settings differ while the operator restarts the members one at a time."""

    class WorldWithOtherTiming(World):
        def _start(self, member: MemberId, voters: tuple[MemberId, ...], level: int) -> None:
            timing = replace(self._template.timing, election=4.0 if member == THREE else 0.5)
            self._template = replace(self._template, raft=timing.apply_to(self._template.raft), timing=timing)
            super()._start(member, voters, level)

    world = WorldWithOtherTiming(3, priorities={3: 2})

    assert seconds_until_led_by(world, 3) == pytest.approx(WAIT, abs=0.3)


@pytest.mark.usefixtures("short_wait")
def test_wait_starts_again_whenever_the_link_breaks() -> None:
    world = World(3, priorities={3: 2})

    for _ in range(5):
        world.pass_time(0.7, STEP)
        for member, peer in ((ONE, THREE), (THREE, ONE)):
            world.give(member, PeerLost(peer))
            world.give(member, PeerUp(peer))

    assert count(world, TransferStarted) == 0
    assert seconds_until_led_by(world, 3) == pytest.approx(1, abs=0.3)


def fail_and_return(world: World) -> float:
    """Cut off the leader 3 until another member leads. Return the seconds until member 3 leads again."""
    world.cut_off.add(THREE)
    seconds_until(world, lambda: leader_of(world) and not world.replicas[THREE].raft.is_leader)
    world.cut_off.clear()
    return seconds_until_led_by(world, 3)


@pytest.mark.ci
@pytest.mark.usefixtures("short_wait")
def test_wait_doubles_each_time_that_the_member_loses_the_leadership(monkeypatch: pytest.MonkeyPatch) -> None:
    """The wait has a limit, and failures are forgotten."""
    monkeypatch.setattr(priorities, "LONGEST_WAIT", 6)
    monkeypatch.setattr(priorities, "FAILURES_LAST", 8)
    world = World(3, priorities={3: 2})
    seconds_until_led_by(world, 3)

    waits = [fail_and_return(world) for _ in range(3)]
    world.pass_time(5, STEP)
    waits.append(fail_and_return(world))

    assert waits == pytest.approx([1, 2, 3, 1], abs=0.3)


@pytest.mark.usefixtures("short_wait")
def test_new_leader_knows_the_failures_that_it_saw_as_a_follower() -> None:
    world = World(3, priorities={3: 2})
    seconds_until_led_by(world, 3)
    fail_and_return(world)

    world.leader.raft.transfer_leadership(world.now, TWO)
    seconds_until_led_by(world, 2)

    assert seconds_until_led_by(world, 3) == pytest.approx(2, abs=0.3)


@pytest.mark.usefixtures("short_wait")
def test_wait_doubles_when_transfers_fail() -> None:
    class WorldWithoutTimeoutNow(World):
        def _deliver(self, sender: MemberId, to: MemberId, messages: list[PeerMessage]) -> None:
            super()._deliver(sender, to, [message for message in messages if not isinstance(message, TimeoutNow)])

    world = WorldWithoutTimeoutNow(3, priorities={3: 2})

    def seconds_until_next_failure() -> float:
        before = count(world, TransferAborted)
        return seconds_until(world, lambda: count(world, TransferAborted) > before)

    pauses = [seconds_until_next_failure() for _ in range(4)]

    assert [pause - 0.5 for pause in pauses] == pytest.approx([1, 1, 2, 4], abs=0.3)


@pytest.mark.parametrize("successor", [2, 3])
@pytest.mark.parametrize("cause", ["stop", "removal", "stalled disk"])
def test_successor_is_chosen_by_priority(cause: str, successor: int) -> None:
    world = World(3, priorities={1: 9, successor: 2})
    world.pass_time(0.2, STEP)

    if cause == "stop":
        world.give(ONE, TransferLeadership())
    elif cause == "removal":
        change_members(world, [], [1])
    else:
        world.stalled.add(ONE)
        write(world)
    seconds_until(world, lambda: leader_of(world) not in (None, 1))

    assert leader_of(world) == successor


def test_successor_is_not_a_preferred_member_with_a_full_disk() -> None:
    world = World(3, priorities={1: 9, 2: 5, 3: 0})
    world.give(TWO, DiskSpaceChanged(has_room=False))
    world.pass_time(0.2, STEP)

    world.give(ONE, TransferLeadership())
    world.settle()

    assert leader_of(world) == 3


@pytest.mark.parametrize("is_link_broken", [False, True])
def test_member_with_priority_0_lets_another_member_win(is_link_broken: bool) -> None:
    """In this world, the timeouts of member 2 are shorter than the timeouts of member 3."""
    world = World(3, priorities={2: 0})

    world.cut_off.add(ONE)
    for member in (TWO, THREE) if is_link_broken else ():
        world.give(member, PeerLost(ONE))
    seconds_until(world, lambda: leader_of(world))

    assert leader_of(world) == 3


def test_member_with_priority_0_that_was_alone_lets_a_returning_member_win() -> None:
    world = World(3, priorities={2: 0})
    world.cut_off = {ONE, TWO}
    world.pass_time(3, STEP)

    world.cut_off = {ONE}
    world.give(TWO, PeerUp(THREE))
    world.give(THREE, PeerUp(TWO))
    world.turn(TWO)
    seconds_until(world, lambda: leader_of(world))

    assert leader_of(world) == 3


def test_member_with_priority_0_leads_if_it_has_the_newest_log_and_hands_over_soon() -> None:
    world = World(3, priorities={2: 0})
    world.cut_off = {THREE}
    write(world)

    world.cut_off = {ONE}

    assert seconds_until_led_by(world, 2) < 2.0
    assert seconds_until_led_by(world, 3) < 1.0


def test_member_with_priority_0_leads_although_the_link_to_the_old_leader_keeps_breaking() -> None:
    """The old leader crashes again after each start. Member 3 cannot win, because its log is older."""
    world = World(3, priorities={2: 0})
    world.cut_off = {THREE}
    write(world)
    world.cut_off = {ONE}

    for _ in range(5):
        world.give(TWO, PeerUp(ONE))
        world.give(TWO, PeerLost(ONE))
        world.pass_time(0.8, STEP)

    assert leader_of(world) is not None


def test_requested_transfer_is_refused_for_priority_0_and_is_temporary_for_a_lower_priority() -> None:
    world = World(3, priorities={1: 2, 3: 0})
    operator = world.client(is_operator=True)
    operator.connect()

    code, text = operator.ask(OpCode.TRANSFER_LEADERSHIP, TransferLeadershipRequest(3))
    assert code == Code.CHANGE_REFUSED
    assert b"member 3 has priority 0" in text

    assert operator.ask(OpCode.TRANSFER_LEADERSHIP, TransferLeadershipRequest(2))[0] == Code.OK
    assert leader_of(world) == 2
    assert seconds_until_led_by(world, 1) == pytest.approx(WAIT, abs=0.3)


def test_operator_cannot_transfer_to_priority_0_by_naming_no_member() -> None:
    world = World(3, priorities={1: 2, 3: 0})
    operator = world.client(is_operator=True)
    operator.connect()
    world.cut_off.add(TWO)
    world.give(ONE, PeerLost(TWO))
    world.pass_time(0.1)

    code, text = operator.ask(OpCode.TRANSFER_LEADERSHIP, TransferLeadershipRequest(0))

    assert code == Code.CHANGE_REFUSED
    assert b"member 3 has priority 0" in text
