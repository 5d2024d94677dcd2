"""The unmerged deltas of one member: on its disk, in its view, and in the parts that it sends."""

from dataclasses import replace
from random import Random

import pytest

from coord.core.features.crdt import deltas
from coord.core.features.crdt.deltas import AdditionId, DeltaStore, UnmergedDelta, unmerged_paths
from coord.core.features.notifier import Notifier
from coord.core.state.subtrees.crdt.delta import MAX_UNACKNOWLEDGED, Addition, Delta, DeltaChanges, DeltaId
from coord.core.state.subtrees.crdt.entries import Element, Sum, Text, Unsupported
from coord.core.state.znodes import watches
from coord.core.state.znodes.acl import CLOSED, OPEN, READ
from coord.core.state.znodes.znode import Znode
from coord_protocol.errors import Code
from coord_protocol.extensions.changes import ReadChangesRequest
from coord_protocol.policies import DataType
from coord_protocol.records import ACL, EventType, WatcherEvent
from coord_protocol.requests import AddWatchMode, AddWatchRequest, OpCode
from tests.core.crdt_subtrees import crdt_world
from tests.core.features.crdt.building import changes_of, counter_delta
from tests.core.state import make
from tests.core.users import connected, create
from tests.core.world import Client

OTHER, THIRD = DeltaId(member=1, process=77, number=1), DeltaId(member=3, process=1, number=1)
"""Deltas of an earlier process of the member, and of another member."""
PLUS_ONE = Sum(writes=1, added=1, subtracted=0)
LONG_ACL = (*OPEN, *(ACL(READ, "sasl", f"{number:01000}") for number in range(200)))


class Member:
    """A member with the counters /m. Its deltas are merged only when the test calls `merge`."""

    def __init__(self) -> None:
        self.world = crdt_world("counter", size=1)
        self.replica = self.world.leader
        self.disk: dict[bytes, bytes] = {}
        self.restart()

    def restart(self) -> None:
        """Replace the store by one that has read the disk. The tree stays."""
        self.store = DeltaStore(self.replica.context, Notifier(self.replica.machine), self.disk)
        assert self.store.is_ready()

    def sync(self) -> None:
        """Write the values that the store has changed to the disk."""
        raft = self.replica.raft
        for key, value in (raft.log.take_values(raft.commit_index, self.world.now) or {}).items():
            if value:
                self.disk[key] = value
            else:
                self.disk = {other: kept for other, kept in self.disk.items() if not other.startswith(key)}

    def add(self, path: str, addition: AdditionId | None = None) -> None:
        """Accept a client's write that adds 1."""
        self.store.accept(self.store.prepare(path, DataType.COUNTER, b"+1", {}, addition))

    def receive(self, delta: Delta) -> None:
        self.store.add(changes_of(delta))

    def merge(self, delta: Delta | None) -> None:
        assert delta is not None
        self.replica.context.command_queue.add(make.merge(delta))
        self.world.pass_time(0.01)

    def znode(self, path: str = "/m") -> Znode:
        znode = self.store.view.find(path)
        assert znode is not None
        return znode

    def watcher(self) -> Client:
        client = connected(self.world)
        request = AddWatchRequest("/m", AddWatchMode.PERSISTENT_RECURSIVE)
        assert client.ask(OpCode.ADD_WATCH, request).code == Code.OK
        return client


@pytest.fixture
def member() -> Member:
    return Member()


def take_events(client: Client) -> list[tuple[int, str]]:
    client.world.pass_time(0.01)
    events = [WatcherEvent.decode(client.take().body) for _ in range(len(client.frames))]
    return [(event.type, event.path) for event in events]


# The disk


def test_restart_keeps_own_writes_and_copies_and_recognizes_their_additions(member: Member) -> None:
    additions = [AdditionId(b"ann", 1, first=1), AdditionId(b"ann", 2, first=1), AdditionId(b"bob", 1, first=1)]
    for path, addition in zip(("/m/a", "/m/b", "/m/a"), additions, strict=True):
        member.add(path, addition)
        member.sync()
    member.receive(counter_delta(OTHER, {1: 5}))
    member.receive(counter_delta(THIRD, {1: 5, 2: 10}))
    member.sync()

    member.restart()

    assert [member.znode(path).data for path in ("/m/a", "/m/b", "/m")] == [b"2", b"1", b"15"]
    assert all(map(member.store.is_repeated, additions))
    assert unmerged_paths(member.disk, member.replica.machine) == {"/m", "/m/a", "/m/b"}


def test_restart_does_not_show_a_merged_delta_that_is_still_on_the_disk(member: Member) -> None:
    delta = Delta(OTHER, {"/m": PLUS_ONE})
    member.receive(delta)
    member.sync()
    member.merge(delta)

    member.restart()

    assert (member.znode().data, member.store.unmerged) == (b"1", {})
    assert unmerged_paths(member.disk, member.replica.machine) == set()


def test_merge_removes_only_its_own_delta_from_the_disk(member: Member) -> None:
    member.add("/m/merged")
    sealed = member.store.seal()
    member.add("/m/later")
    member.sync()

    member.merge(sealed)
    member.sync()

    assert [key[key.index(b"/m/") :] for key in member.disk if b"/m/" in key] == [b"/m/later"]


def test_addition_that_arrives_without_its_entry_is_stored(member: Member) -> None:
    whole = changes_of(counter_delta(OTHER, {1: 5}))
    member.store.add(DeltaChanges(OTHER, {}, whole.additions))
    assert not member.store.is_repeated(AdditionId(b"client", 1, first=1))
    member.store.add(DeltaChanges(OTHER, whole.entries, {}))
    member.sync()

    member.restart()

    assert member.store.is_repeated(AdditionId(b"client", 1, first=1))


# Own deltas


def test_next_delta_collects_writes_until_the_previous_delta_is_merged(member: Member) -> None:
    member.add("/m")
    first = member.store.seal()
    member.add("/m")
    assert member.store.seal() is None

    member.merge(first)

    assert (member.replica.machine.znodes["/m"].data, member.znode().data) == (b"1", b"2")
    assert member.store.seal() is not None


def test_record_of_an_addition_has_its_amount_and_its_place_in_the_entry_and_in_the_delta(member: Member) -> None:
    for path in "/m/a", "/m/b":
        member.add(path)

    changes = member.store.prepare("/m/a", DataType.COUNTER, b"-5", {}, AdditionId(b"client", 7, first=7))

    assert changes.additions[b"client"].unacknowledged == {7: Addition("/m/a", change=-5, writes=2, version=3)}


def test_process_with_the_incarnation_of_an_earlier_process_is_another_writer(member: Member) -> None:
    """An old copy of a disk repeats an incarnation."""
    context, earlier = member.replica.context, member.store.own
    context.environment = replace(context.environment, entropy=Random(0).randbytes)

    member.restart()

    assert member.store.own.writer != earlier.writer


def test_only_unmerged_or_acknowledged_additions_of_the_same_client_are_repetitions(member: Member) -> None:
    member.receive(counter_delta(THIRD, {4: 1}, client=b"other"))
    member.add("/m", AdditionId(b"client", 3, first=2))

    repeated = [number for number in range(6) if member.store.is_repeated(AdditionId(b"client", number, first=0))]

    assert repeated == [0, 1, 3]


def test_full_delta_accepts_writes_only_to_its_znodes(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deltas, "MAX_ENTRIES", 2)
    for path in "/m/a", "/m/b", "/m/a":
        member.add(path)

    with pytest.raises(Unsupported, match="unmerged writes to 2 znodes"):
        member.add("/m/c")


@pytest.mark.parametrize("grows_by", ["entries", "additions"])
def test_length_of_each_delta_is_limited(member: Member, grows_by: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deltas, "MAX_DELTA_BYTES", 300)

    def add(number: int) -> None:
        if grows_by == "entries":
            member.add(f"/m/{number:0120}")
        else:
            member.add("/m", AdditionId(b"%0120d" % number, 1, first=1))

    add(1)
    add(2)
    with pytest.raises(Unsupported, match="the last 300 bytes"):
        add(3)
    member.store.seal()
    add(3)
    add(4)


@pytest.mark.parametrize(("number", "first"), [(1, 2), (0, -1), (MAX_UNACKNOWLEDGED, 0), (1 << 62, (1 << 62) - 1)])
def test_addition_that_the_state_could_not_remember_is_refused(member: Member, number: int, first: int) -> None:
    with pytest.raises(Unsupported, match="additions without a reply"):
        member.add("/m", AdditionId(b"client", number, first))


# The view


def test_late_copy_does_not_replace_a_newer_entry(member: Member) -> None:
    member.receive(Delta(OTHER, {"/m": Sum(writes=2, added=2, subtracted=0)}))

    member.receive(Delta(OTHER, {"/m": PLUS_ONE}))

    assert member.znode().data == b"2"


def test_repeated_addition_is_shown_once_before_between_and_after_the_merges(member: Member) -> None:
    copies = counter_delta(OTHER, {1: 5}), counter_delta(THIRD, {1: 5})
    for delta in copies:
        member.receive(delta)
    shown = [member.znode().data]

    for delta in copies:
        member.merge(delta)
        shown.append(member.znode().data)
    member.add("/m")

    assert [*shown, member.znode().data] == [b"5", b"5", b"5", b"6"]


def test_addition_is_shown_once_after_the_merge_of_a_copy_that_never_arrived(member: Member) -> None:
    member.receive(counter_delta(OTHER, {1: 5}))

    member.merge(counter_delta(THIRD, {1: 5}))

    assert member.znode().data == b"5"


def test_repeated_addition_is_shown_after_a_merge_that_lacks_its_other_copy(member: Member) -> None:
    for id_ in OTHER, THIRD:
        member.receive(counter_delta(id_, {1: 5}))

    member.merge(Delta(OTHER, {"/m/a": PLUS_ONE}))

    assert member.znode().data == b"5"


def test_text_that_arrives_after_its_replacement_is_not_shown() -> None:
    world = crdt_world("register", size=1)
    store = world.parts[world.leader.member].deltas
    old = Text(writes=1, writer=OTHER.writer, texts={OTHER.serial(1): "old"}, replaced={})
    new = Text(writes=1, writer=THIRD.writer, texts={THIRD.serial(1): "new"}, replaced={OTHER.writer: OTHER.serial(1)})

    for id_, text in (THIRD, new), (OTHER, old):
        store.add(changes_of(Delta(id_, {"/m": text})))

    assert store.view.value("/m").data == b"new"


def test_new_state_does_not_subtract_a_repeated_addition_twice(member: Member) -> None:
    for id_ in OTHER, THIRD:
        member.receive(counter_delta(id_, {1: 5}))

    member.store.on_new_state()

    assert member.znode().data == b"5"


def test_ancestor_that_a_merge_creates_is_no_longer_counted_as_unmerged(member: Member) -> None:
    member.receive(Delta(OTHER, {"/m/a/x": PLUS_ONE}))

    member.merge(Delta(THIRD, {"/m/a/b/c": PLUS_ONE}))

    assert member.znode().child_count == 1
    assert member.store.view.descendants("/m") == 4


def test_merge_removes_the_znodes_that_only_the_copy_of_its_delta_had(member: Member) -> None:
    member.receive(Delta(OTHER, {"/m/a": PLUS_ONE, "/m/lost/b": PLUS_ONE}))

    member.merge(Delta(OTHER, {"/m/a": PLUS_ONE}))

    assert list(member.znode().children or ()) == ["/m/a"]
    assert (member.store.view.descendants("/m"), member.store.view.sizes) == (1, {})


def test_delta_that_is_merged_while_the_view_is_rebuilt_counts_once(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deltas, "MAX_REBUILT", 1)
    delta = Delta(OTHER, {"/m/a": PLUS_ONE, "/m/b": PLUS_ONE})
    member.receive(delta)
    member.store.on_new_state()

    member.merge(delta)

    assert not member.store.continue_rebuilding()
    assert (member.znode("/m/a").data, member.znode("/m/b").data) == (b"1", b"1")


def test_stat_changes_with_each_write_and_not_with_the_merge(member: Member) -> None:
    """Caches compare these numbers."""

    def numbers() -> tuple[int, ...]:
        znode = member.znode()
        return znode.version, znode.mzxid, znode.pzxid, znode.creates, znode.child_count

    before = numbers()
    for path in "/m", "/m", "/m/a":
        member.add(path)
    after = numbers()
    member.merge(member.store.seal())

    assert [new - old for old, new in zip(before, after, strict=True)] == [2, 2, 1, 1, 1]
    assert numbers() == after


def test_merge_gives_a_long_acl_only_to_znodes_that_have_reserved_its_memory(member: Member) -> None:
    client = connected(member.world)
    create(client, "/zookeeper/quota/m/zookeeper_limits", b"countHardLimit=100")
    assert client.set_acl("/m", LONG_ACL).code == Code.OK
    for number in range(6):  # more than the quota allows, as on both sides of a partition
        member.add(f"/m/{number}")
    member.merge(member.store.seal())

    member.merge(Delta(OTHER, {"/m/unreserved": PLUS_ONE}))

    znodes = member.replica.machine.znodes
    assert (znodes["/m/5"].acl, znodes["/m/unreserved"].acl) == (LONG_ACL, CLOSED)


def test_entries_are_counted_by_subtree(member: Member) -> None:
    for path in "/m/a", "/m/a", "/m/b":
        member.add(path)
    member.receive(Delta(OTHER, {"/m": PLUS_ONE, "/other": PLUS_ONE}))

    assert [member.store.count_entries(subtree) for subtree in ("/m", "/other", "")] == [3, 1, 4]


# Watches


@pytest.mark.parametrize("source", ["own", "copy", "log"])
def test_watch_reports_new_parents_first_and_then_each_write(member: Member, source: str) -> None:
    watcher = member.watcher()

    for id_ in OTHER, THIRD:
        if source == "own":
            member.add("/m/a/b")
            member.merge(member.store.seal())
        elif source == "copy":
            member.receive(Delta(id_, {"/m/a/b": PLUS_ONE}))
        else:
            member.merge(Delta(id_, {"/m/a/b": PLUS_ONE}))

    assert take_events(watcher) == [
        (EventType.CREATED, "/m/a"),
        (EventType.CREATED, "/m/a/b"),
        (EventType.DATA_CHANGED, "/m/a/b"),
    ]


def test_merge_that_creates_and_writes_a_znode_reports_both(member: Member) -> None:
    watcher = member.watcher()

    member.merge(Delta(OTHER, {"/m/a": Sum(writes=2, added=2, subtracted=0)}))

    assert take_events(watcher) == [(EventType.CREATED, "/m/a"), (EventType.DATA_CHANGED, "/m/a")]


def test_merge_of_an_own_delta_fires_watches_if_it_takes_out_a_repeated_addition(member: Member) -> None:
    member.add("/m", AdditionId(b"client", 1, first=1))
    member.merge(counter_delta(OTHER, {1: 1}))
    watcher = member.watcher()

    member.merge(member.store.seal())

    assert take_events(watcher) == [(EventType.DATA_CHANGED, "/m")]


def test_merge_wakes_a_watch_that_resumes(member: Member) -> None:
    client, after = connected(member.world), member.replica.machine.applied_index
    client.ask(OpCode.READ_CHANGES, ReadChangesRequest("/m", is_recursive=True, after=after, skip=0, watch=True))
    member.add("/m")

    member.merge(member.store.seal())

    assert len(client.frames) == 1


def test_all_events_of_an_unmerged_write_are_sent_although_they_take_several_steps(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "MAX_EVENTS_PER_STEP", 1)
    watchers = member.watcher(), member.watcher()

    member.add("/m")

    assert [take_events(watcher) for watcher in watchers] == [[(EventType.DATA_CHANGED, "/m")]] * 2


def test_watch_reports_no_change_that_the_client_may_not_read(member: Member) -> None:
    watcher = member.watcher()
    assert watcher.set_acl("/m", CLOSED).code == Code.OK

    for path in "/m", "/m/a", "/m/a":
        member.add(path)
    member.merge(Delta(OTHER, {"/m": PLUS_ONE, "/m/b": PLUS_ONE}))

    assert take_events(watcher) == []


def test_watch_does_not_report_an_entry_of_another_type(member: Member) -> None:
    watcher = member.watcher()

    member.receive(Delta(OTHER, {"/m/a": Element(writes=1)}))

    assert take_events(watcher) == []


# Parts


@pytest.mark.parametrize(("max_changes", "max_bytes"), [(1, 1000), (1000, 1)], ids=["changes", "bytes"])
def test_smallest_parts_have_the_newest_version_of_each_entry_once(max_changes: int, max_bytes: int) -> None:
    copy = UnmergedDelta(Delta(OTHER))
    for version, path in enumerate(["/a", "/b", "/a", "/a", "/a", "/c", "/a"], 1):
        copy.take(DeltaChanges(OTHER, {path: (version, Element(version))}, {}))

    after, parts = 0, []
    while after < copy.position:
        part = copy.part(after, max_changes, max_bytes)
        after = part.last
        parts.append({path: version for path, (version, _) in part.changes.entries.items()})

    assert [*filter(None, parts)] == [{"/b": 2}, {"/c": 6}, {"/a": 7}]


def test_part_leaves_out_the_additions_that_the_client_has_acknowledged() -> None:
    copy = UnmergedDelta(Delta(OTHER))
    copy.take(changes_of(counter_delta(OTHER, {1: 1, 2: 1})))
    copy.take(changes_of(counter_delta(OTHER, {2: 1, 3: 1})))

    additions = copy.part(0, max_changes=100, max_bytes=1000).changes.additions[b"client"]

    assert (additions.first, [*additions.unacknowledged]) == (2, [2, 3])
