"""A policy ends, and a member leaves, only after the log has all writes that the members have acknowledged."""

import pytest

from coord.core.features.crdt.deltas import DeltaStore
from coord.core.features.crdt.exchange import Exchange
from coord.core.features.notifier import Notifier
from coord.core.raft.log import COMMITTED
from coord.core.raft.types import MemberId
from coord.core.replica.inputs import DiskSpaceChanged
from coord.core.replica.messages import Deltas
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.subtrees.crdt.delta import DeltaId
from coord_protocol.errors import Code
from coord_protocol.extensions.operators import ChangeMembersRequest
from coord_protocol.policies import policy_path
from coord_protocol.requests import ANY_VERSION, OpCode
from tests.core.crdt_subtrees import crdt_world, read, read_merged_values, write
from tests.core.features.chain.world import has_entries, heal, lose
from tests.core.features.crdt.building import changes_of, counter_delta
from tests.core.membership import add_learner, operator
from tests.core.users import connected, create
from tests.core.world import MEMBER_CHANGE_TIMEOUT, Client, World

POLICY = policy_path("/m")
OPEN, CLOSED = b"kind=crdt type=counter", b"kind=crdt type=counter writes=off"


def start(size: int = 3) -> tuple[World, Client, list[MemberId]]:
    """Return a cluster with the counter /m, an operator at its leader, and its followers."""
    world = crdt_world("counter", size)
    world.pass_time(0.1, step=0.05)  # until the configuration is written
    return world, operator(world, world.leader.member), [one for one in world.replicas if one != world.leader.member]


def wait(world: World, seconds: float = 0.1) -> None:
    world.pass_time(seconds, step=0.1)


def hold_unmerged_write(world: World, member: MemberId) -> None:
    """Give a member a write of its previous process, which is not merged before `heal`."""
    lose(world, lambda sender, receiver, message: isinstance(message, Deltas))
    world.parts[member].deltas.add(changes_of(counter_delta(DeltaId(member, process=77, number=1), {1: 5})))


def remove(client: Client, *members: MemberId, is_forced: bool = False) -> None:
    request = ChangeMembersRequest(joining=[], leaving=[*members], version=ANY_VERSION, needs_hand_over=not is_forced)
    assert client.ask(OpCode.CHANGE_MEMBERS, request).code == Code.OK


def test_policy_ends_only_after_the_writes_of_each_member_are_merged() -> None:
    world, client, (holder, _) = start()
    hold_unmerged_write(world, holder)

    assert write(client, CLOSED, POLICY) == Code.OK
    wait(world)

    assert client.delete(POLICY).code == Code.NOT_EMPTY
    heal(world)
    wait(world, 1.0)
    assert client.delete(POLICY).code == Code.OK
    assert read_merged_values(world) == {b"5"}


def test_unmerged_writes_of_another_subtree_do_not_delay_the_end_of_a_policy() -> None:
    world, client, (holder, _) = start()
    hold_unmerged_write(world, holder)
    assert client.create("/other").code == client.create(policy_path("/other"), OPEN).code == Code.OK

    assert write(client, CLOSED, policy_path("/other")) == Code.OK
    wait(world)

    assert client.delete(policy_path("/other")).code == Code.OK


def test_hand_over_waits_for_the_writes_of_each_closed_subtree() -> None:
    world, client, (holder, _) = start()
    hold_unmerged_write(world, holder)
    assert client.create("/other").code == client.create(policy_path("/other"), CLOSED).code == Code.OK

    assert write(client, CLOSED, POLICY) == Code.OK
    wait(world)

    assert client.delete(POLICY).code == Code.NOT_EMPTY


def test_subtree_that_is_closed_again_needs_a_new_hand_over() -> None:
    world, client, (away, _) = start()
    for policy in CLOSED, OPEN:
        assert write(client, policy, POLICY) == Code.OK
        wait(world)
    world.partitioned.add(away)

    assert write(client, CLOSED, POLICY) == Code.OK
    wait(world)

    assert client.delete(POLICY).code == Code.NOT_EMPTY
    heal(world)
    wait(world, 0.3)
    assert client.delete(POLICY).code == Code.OK


def test_hand_over_waits_for_the_disk_of_the_member() -> None:
    """After a restart, the member would otherwise accept writes in the state before the subtree was closed."""
    world, client, (slow, _) = start()
    world.stalled.add(slow)

    assert write(client, CLOSED, POLICY) == Code.OK
    wait(world)

    assert world.replicas[slow].machine.znodes[POLICY].data == CLOSED
    assert client.delete(POLICY).code == Code.NOT_EMPTY


@pytest.mark.parametrize("missing_entries", [0, 1])
def test_new_process_stores_the_commit_index_for_a_hand_over_after_it_has_replayed_its_log(
    missing_entries: int,
) -> None:
    world, client, _ = start(size=1)
    assert write(client, CLOSED, POLICY) == Code.OK
    wait(world)
    replica = world.leader
    assert not replica.raft.log.has_unsaved()
    stored = {COMMITTED: (replica.machine.applied_index + missing_entries).to_bytes(8)}

    store = DeltaStore(replica.context, Notifier(replica.machine), stored)
    store.on_new_state()  # a snapshot does not replace the missing entry
    exchange, proposed = Exchange(replica.context, store), replica.context.command_queue.last_number
    for _ in range(2):
        exchange.tick(world.now)

    assert replica.raft.log.has_unsaved() == (not missing_entries)
    assert replica.context.command_queue.last_number == proposed, "the hand-over waits for that write"


@pytest.mark.parametrize("is_forced", [False, True])
def test_member_that_is_down_is_removed_only_by_force(is_forced: bool) -> None:
    """Its hand-over for a closed subtree does not cover the writes that it has accepted since."""
    world, client, (down, _) = start()
    for policy in CLOSED, OPEN:
        assert write(client, policy, POLICY) == Code.OK
        wait(world)
    world.partitioned.add(down)

    remove(client, down, is_forced=is_forced)
    wait(world, 0.8)

    members = world.leader.machine.members
    assert (members.target, members.knows(down)) == (None, not is_forced)


@pytest.mark.parametrize("is_forced", [False, True])
def test_removal_waits_for_the_unmerged_writes_of_a_running_member_until_the_timeout(is_forced: bool) -> None:
    world, client, (holder, _) = start()
    hold_unmerged_write(world, holder)
    members = world.leader.machine.members

    remove(client, holder, is_forced=is_forced)
    wait(world, MEMBER_CHANGE_TIMEOUT - 0.3)
    assert members.knows(holder)
    wait(world, 0.6)

    assert (members.target, members.knows(holder)) == (None, not is_forced)


def test_forced_removal_of_a_member_that_is_down_still_waits_for_a_running_member() -> None:
    world, client, (holder, down, *_) = start(size=5)
    hold_unmerged_write(world, holder)
    world.partitioned.add(down)

    remove(client, holder, down, is_forced=True)
    wait(world, 0.8)

    assert world.leader.machine.members.knows(holder)


def test_hand_over_for_a_removal_that_was_given_up_does_not_count_for_the_next_removal() -> None:
    world, client, (leaving, down, *_) = start(size=5)
    world.partitioned.add(down)
    remove(client, leaving, down)
    wait(world, 0.8)
    assert world.leader.machine.merging.find_hand_over(leaving).leaves_at
    writer = connected(world, leaving)
    world.partitioned.add(leaving)
    assert write(writer, b"+1") == Code.OK

    remove(client, leaving)
    wait(world, 0.8)

    assert world.leader.machine.members.knows(leaving)


@pytest.mark.parametrize("is_given_up", [True, False])
def test_removal_does_not_complete_behind_an_unapplied_give_up(is_given_up: bool) -> None:
    """The leaving member would accept writes between the two entries, although it has handed over."""
    world, client, (leaving, former_leader) = start()
    members = world.leader.machine.members
    remove(client, leaving)
    change = members.leaves_at(leaving)
    assert world.leader.machine.merging.find_hand_over(leaving).leaves_at == change != 0
    lose(world, lambda sender, receiver, message: has_entries(message))
    command = bodies.GiveUpChange(change, "it was partitioned") if is_given_up else bodies.KeepAlive([])

    world.replicas[former_leader].context.command_queue.add(commands.encode(command))
    world.settle()
    wait(world)
    heal(world)
    wait(world, 0.5)

    assert (members.target, members.knows(leaving)) == (None, is_given_up)


def test_learner_that_is_down_delays_merges_the_end_of_a_policy_and_its_own_removal() -> None:
    """A learner accepts writes, and keeps copies, like a voter."""
    world, client, _ = start()
    learner = add_learner(world)
    world.partitioned.add(learner)

    assert write(client, CLOSED, POLICY) == Code.OK
    wait(world)
    world.parts[client.member].deltas.add(changes_of(counter_delta(DeltaId(learner, process=77, number=1), {1: 5})))
    remove(client, learner)
    wait(world, 1.5)

    assert world.parts[client.member].deltas.unmerged
    assert client.delete(POLICY).code == Code.NOT_EMPTY
    assert world.leader.machine.members.knows(learner)


def test_read_after_the_end_of_a_policy_shows_the_last_merge() -> None:
    """The server caches the replies to reads of plain znodes."""
    world = World()
    client = connected(world)
    create(client, "/m")
    assert read(client) == read(client) == b""
    create(client, POLICY, OPEN)
    wait(world)

    assert write(client, b"+1") == write(client, CLOSED, POLICY) == Code.OK
    assert read(client) == b"1"
    wait(world)
    assert client.delete(POLICY).code == Code.OK

    znode = world.leader.machine.znodes["/m"]
    assert read(client) == b"1"
    assert znode.mtime_ms > znode.ctime_ms


@pytest.mark.parametrize("full", ["own disk", "other disks"])
def test_write_is_refused_if_it_could_not_be_stored_or_merged(full: str) -> None:
    world, client, followers = start()
    for member in [client.member] if full == "own disk" else followers:
        world.give(member, DiskSpaceChanged(has_room=False))
    wait(world)

    assert write(client, b"+1") == Code.QUOTA_EXCEEDED
