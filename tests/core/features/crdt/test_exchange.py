"""What a member sends, stores and proposes after the messages of other members."""

from collections.abc import Sequence

import pytest

from coord.core.features.crdt import exchange
from coord.core.features.crdt.exchange import INTERVAL, LONG_BYTES, MERGED
from coord.core.raft.types import MemberId
from coord.core.replica.inputs import FromPeer
from coord.core.replica.messages import Deltas, PeerMessage
from coord.core.replica.reporting.events import SnapshotInstalled
from coord.core.state.subtrees.crdt.delta import Delta, DeltaId, DeltaPart
from coord.core.state.subtrees.crdt.entries import Element
from coord_protocol.errors import Code
from coord_protocol.requests import OpCode
from tests.core.crdt_subtrees import crdt_world, names, read
from tests.core.features.chain.world import lose
from tests.core.features.crdt.building import changes_of, counter_delta
from tests.core.membership import operator
from tests.core.state import make
from tests.core.users import connected, create
from tests.core.world import World

ORPHAN = DeltaId(member=2, process=77, number=1)
"""A delta of a process that has ended."""


class Conversation:
    """A leader with the set /m. The test sends and receives the `Deltas` of its two followers."""

    def __init__(self) -> None:
        self.world = world = crdt_world("set")
        self.leader = world.leader
        self.store = world.parts[self.leader.member].deltas
        self.first, self.second = (member for member in world.replicas if member != self.leader.member)
        self.sent: list[Deltas] = []
        """The leader's messages to `first`."""
        lose(world, self._record)

    def _record(self, sender: MemberId, receiver: MemberId, message: PeerMessage) -> bool:
        if isinstance(message, Deltas) and (sender, receiver) == (self.leader.member, self.first):
            self.sent.append(message)
        return isinstance(message, Deltas)

    def say(
        self,
        sender: MemberId,
        *parts: DeltaPart,
        has: int = 0,
        writer: str = "",
        acknowledged: Sequence[tuple[DeltaId, int]] = (),
        answered: int = 0,
    ) -> None:
        """Send a message to the leader. `has`: the latest position in the sender's copy of `ORPHAN`."""
        positions = [(ORPHAN, has)] if has else []
        own = self.store.own.writer
        message = Deltas(writer or f"{sender}.1", [*parts], positions, own, [*acknowledged], answered=answered)
        World.give(self.world, self.leader.member, FromPeer(sender, [message]))  # bypasses `lose`
        self.world.pass_time(0.02)

    def wait(self) -> None:
        """Wait for the next regular messages."""
        self.world.pass_time(INTERVAL + 0.05, step=0.05)

    def is_merged(self) -> bool:
        self.wait()
        return self.leader.machine.merging.has(ORPHAN)

    def take_sent_paths(self) -> list[str]:
        paths = [path for message in self.sent for part in message.parts for path in part.changes.entries]
        self.sent.clear()
        return paths


@pytest.fixture
def talk() -> Conversation:
    return Conversation()


def part(after: int, *elements: str, id_: DeltaId = ORPHAN) -> DeltaPart:
    changes = changes_of(Delta(id_, {f"/m/{name}": Element(writes=1) for name in elements}))
    return DeltaPart(after, after + len(elements), changes)


def test_part_after_a_gap_is_not_acknowledged(talk: Conversation) -> None:
    talk.say(talk.first, part(0, "a"), has=3)

    talk.say(talk.first, part(2, "c"), has=3)
    talk.wait()

    assert talk.sent[-1].acknowledged == [(ORPHAN, 1)]


def test_part_of_an_unfinished_copy_is_acknowledged_without_a_pause(talk: Conversation) -> None:
    talk.say(talk.first, part(0, "a"), has=2)

    assert [message.acknowledged for message in talk.sent] == [[(ORPHAN, 1)]]


def test_part_with_one_invalid_path_is_not_stored(talk: Conversation) -> None:
    talk.say(talk.first, part(0, "a", ".."), has=2)

    assert talk.store.unmerged == {}


def test_copy_of_a_new_process_is_read_from_its_beginning(talk: Conversation) -> None:
    talk.say(talk.first, part(0, "a"), has=1)

    talk.say(talk.first, part(0, "b"), has=1, writer=f"{talk.first}.2")

    assert list(talk.store.view.new_children("/m")) == ["/m/a", "/m/b"]


def test_orphan_is_merged_only_when_the_leader_has_read_each_whole_copy(talk: Conversation) -> None:
    talk.say(talk.second)
    talk.say(talk.first, part(0, "a"), has=1)
    assert not talk.is_merged(), "the second follower has not reported its copy"
    talk.say(talk.first, has=2)
    talk.say(talk.second, part(0, "a"), has=1)
    assert not talk.is_merged(), "the first follower has got another change"

    talk.say(talk.first, part(1, "b"), has=2)

    assert talk.is_merged()
    assert list(talk.leader.machine.znodes["/m"].children or ()) == ["/m/a", "/m/b"]


def test_leader_does_not_merge_the_delta_of_a_running_process(talk: Conversation) -> None:
    """The process may add further writes to that delta."""
    talk.say(talk.first, writer=ORPHAN.writer)
    talk.say(talk.second, part(0, "a"), has=1)
    talk.say(talk.first, part(0, "a"), has=1, writer=ORPHAN.writer)

    assert not talk.is_merged()
    assert talk.take_sent_paths() == [], "the writer needs no copy"


def test_restart_of_a_member_invalidates_the_reports_of_the_other_members(talk: Conversation) -> None:
    """The ended process may have sent more changes to these members."""
    talk.say(talk.first, writer=ORPHAN.writer)
    talk.say(talk.second, part(0, "a"), has=1)

    talk.say(talk.first, part(0, "a"), has=1)

    assert not talk.is_merged()
    talk.say(talk.second, has=1)
    assert talk.is_merged()


def test_copy_of_a_merged_delta_is_acknowledged_and_not_stored(talk: Conversation) -> None:
    talk.leader.context.command_queue.add(make.merge(Delta(ORPHAN, {"/m/a": Element(writes=1)})))
    talk.world.pass_time(0.01)

    talk.say(talk.first, part(0, "a"), has=1)

    assert (talk.store.unmerged, talk.sent[-1].acknowledged) == ({}, [(ORPHAN, MERGED)])


def test_process_takes_no_copy_of_its_own_delta(talk: Conversation) -> None:
    talk.say(talk.first, part(0, "a", id_=talk.store.own))

    assert names(connected(talk.world, talk.leader.member)) == []


def test_changes_are_repeated_until_they_are_acknowledged(talk: Conversation) -> None:
    talk.store.add(part(0, "a", "b").changes)
    talk.wait()
    assert talk.take_sent_paths() == ["/m/a", "/m/b"]

    talk.say(talk.first, acknowledged=[(ORPHAN, 1)])
    talk.wait()

    assert talk.take_sent_paths() == ["/m/b"]


def test_next_part_follows_an_acknowledgement_without_a_pause(
    talk: Conversation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exchange, "MAX_PART_CHANGES", 2)
    talk.say(talk.first)
    talk.store.add(part(0, "a", "b", "c").changes)
    talk.wait()
    assert talk.take_sent_paths() == ["/m/a", "/m/b"]

    talk.say(talk.first, acknowledged=[(ORPHAN, 2)])

    assert talk.take_sent_paths() == ["/m/c"]


def test_message_has_a_limited_number_of_changes_of_the_oldest_deltas(
    talk: Conversation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exchange, "MAX_PART_CHANGES", 3)
    for number in 3, 2, 1:
        talk.store.add(part(0, f"a{number}", f"b{number}", id_=ORPHAN._replace(number=number)).changes)

    talk.wait()

    assert talk.take_sent_paths() == ["/m/a1", "/m/b1", "/m/a2"]


def test_long_message_is_repeated_only_after_the_answer_to_a_later_message(talk: Conversation) -> None:
    talk.say(talk.first)
    talk.store.add(part(0, "a" * LONG_BYTES).changes)
    talk.wait()
    assert len(talk.take_sent_paths()) == 1
    talk.say(talk.first, answered=0)
    talk.wait()
    number = talk.sent[-1].number
    assert talk.take_sent_paths() == []

    talk.say(talk.first, answered=number)
    talk.wait()

    assert len(talk.take_sent_paths()) == 1


def test_members_without_a_leader_share_their_writes_and_merge_them_later() -> None:
    world = crdt_world("set")
    lose(world, lambda sender, receiver, message: not isinstance(message, Deltas))
    world.pass_time(3.0, step=0.25)
    clients = [world.client(member) for member in (1, 2)]
    for client, path in zip(clients, ("/m/a", "/m/b"), strict=True):
        assert client.connect(read_only=True).read_only
        create(client, path)

    world.pass_time(2 * INTERVAL, step=0.1)
    assert [sorted(names(client)) for client in clients] == [["a", "b"]] * 2

    lose(world, lambda sender, receiver, message: False)
    world.pass_time(1.0, step=0.1)
    assert sorted(world.leader.machine.znodes["/m"].children or ()) == ["/m/a", "/m/b"]
    assert not any(parts.deltas.unmerged for parts in world.parts.values())


def test_member_that_installs_a_snapshot_shows_only_the_deltas_that_the_snapshot_lacks() -> None:
    world = crdt_world("counter")
    behind = next(member for member in world.replicas if member != world.leader.member)
    merged, unmerged = counter_delta(ORPHAN, {1: 5}), counter_delta(ORPHAN._replace(process=78), {1: 5, 2: 1})
    for delta in merged, unmerged:
        world.parts[behind].deltas.add(changes_of(delta))
    world.partitioned.add(behind)
    world.leader.context.command_queue.add(make.merge(merged))
    assert operator(world, world.leader.member).ask(OpCode.SNAPSHOT).code == Code.OK
    lose(world, lambda sender, receiver, message: isinstance(message, Deltas))

    world.partitioned.clear()
    world.pass_time(0.3, step=0.05)

    assert any(isinstance(event, SnapshotInstalled) for event in world.events)
    assert read(connected(world, behind)) == b"6"
    assert list(world.parts[behind].deltas.unmerged) == [unmerged.id]
