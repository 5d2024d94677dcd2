"""A member copies its missing files from the other members, and finds its files again after a restart."""

import errno
from dataclasses import replace

import pytest
from msgspec import msgpack

from coord.core.assembly import build_server
from coord.core.config import HistorySettings
from coord.core.features.archive import archive, backfill
from coord.core.raft.stored import Stored
from coord.core.raft.types import HardState, MemberId
from coord.core.replica.disk_requests import WriteHistory
from coord.core.replica.inputs import FromPeer, Input
from coord.core.replica.messages import FetchHistory, HistoryPart, PeerMessage
from coord.core.status import HistoryCopy
from coord.server.storage.history_files import HistoryFiles
from coord_protocol.errors import Code
from coord_protocol.extensions.changes import ChangesPage, ReadChangesRequest
from coord_protocol.requests import OpCode
from tests.core.features.chain.world import heal, intercept, lose
from tests.core.state.history.reading import FIRST, User, cluster_of, failing, files_of, small_world, stall
from tests.core.world import World

SECOND, THIRD = MemberId(2), MemberId(3)


def with_files() -> tuple[World, list[bytes]]:
    """Return a cluster, and the values of /a. The first values are only in files."""
    world = small_world(3)
    return world, User(world).count("/a", 140)


def lose_file(world: World, member: MemberId = FIRST, number: int = 1) -> None:
    """Remove a file of a member, and let the member notice it."""
    history = world.replicas[member].machine.history
    files_of(world, member).remove(history.files[number].name)
    history.read(history.files[number])
    world.settle()


def copy_of(world: World) -> HistoryCopy:
    return world.replicas[FIRST].status().history.copy


def test_file_is_copied_in_parts_although_each_part_arrives_twice() -> None:
    world, values = with_files()
    parts: list[HistoryPart] = []

    def shorten_and_repeat(member: MemberId, item: Input) -> Input:
        if not isinstance(item, FromPeer):
            return item
        messages: list[PeerMessage] = []
        for message in item.messages:
            if isinstance(message, FetchHistory):
                messages.append(FetchHistory(message.zxid, message.skip, message.offset, length=100))
            elif isinstance(message, HistoryPart):
                messages += [message, message]
                parts.append(message)
            else:
                messages.append(message)
        return FromPeer(item.sender, messages)

    intercept(world, shorten_and_repeat)
    lose_file(world)

    assert len(parts) > 4
    assert (User(world).past("/a").values, copy_of(world)) == (values, HistoryCopy.DONE)


def test_member_without_the_file_is_not_asked_again() -> None:
    world, values = with_files()
    for member in SECOND, THIRD:
        history = world.replicas[member].machine.history
        history.forget_files(history.files[0].end)

    lose_file(world)

    assert copy_of(world) is HistoryCopy.DONE
    past = User(world).past("/a")
    assert past.has_gap
    assert world.replicas[FIRST].machine.history.start == history.start
    assert past.values == values[-len(past.values) :]


@pytest.mark.parametrize("silent", [SECOND, THIRD])
def test_next_member_is_asked_if_a_member_does_not_answer(silent: MemberId) -> None:
    world, _ = with_files()
    world.partitioned.add(silent)

    lose_file(world)
    world.pass_time(backfill.FETCH_TIMEOUT + 0.1, step=0.1)

    assert world.replicas[FIRST].machine.history.start == (0, 0)


def test_watch_waits_for_a_copy_only_for_a_limited_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backfill, "MAX_COPY_WAIT", 0.5)
    monkeypatch.setattr(backfill, "STALLED_AFTER", 0.5)
    world, _ = with_files()
    lose(world, lambda sender, receiver, message: isinstance(message, HistoryPart))
    lose_file(world)
    client, request = User(world).client, ReadChangesRequest("/a", is_recursive=True, after=1, skip=1, watch=False)

    page = client.call(OpCode.READ_CHANGES, request, ChangesPage)
    assert (page.changes, page.after, page.skip, page.has_more) == ([], 1, 1, True)
    assert copy_of(world) is HistoryCopy.RUNNING
    world.pass_time(backfill.FETCH_TIMEOUT + 0.1, step=0.1)

    assert client.ask(OpCode.READ_CHANGES, request).code == Code.HISTORY_COMPACTED
    assert copy_of(world) is HistoryCopy.STALLED


@pytest.mark.ci
def test_copy_begins_again_if_the_disk_has_refused_a_copied_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive, "CHECK_INTERVAL", 0.5)
    world, _ = with_files()
    with monkeypatch.context() as patch:
        patch.setattr(files_of(world), "sync", failing(errno.EIO))
        lose_file(world)

    User(world).count("/later", 50)  # the disk works again
    world.pass_time(backfill.FETCH_TIMEOUT + 1.0, step=0.1)

    assert world.replicas[FIRST].machine.history.start == (0, 0)


def test_late_copy_does_not_bring_erased_changes_back() -> None:
    world, _ = with_files()
    late: list[FromPeer] = []

    def hold_back(sender: MemberId, receiver: MemberId, message: PeerMessage) -> bool:
        if isinstance(message, HistoryPart):
            late.append(FromPeer(sender, [message]))
        return isinstance(message, HistoryPart)

    lose(world, hold_back)
    lose_file(world)
    User(world, is_operator=True).do(OpCode.ERASE_HISTORY)
    heal(world)

    world.give(FIRST, late[0])
    world.settle()

    assert files_of(world).names() == []


def test_member_stores_its_newest_changes_when_another_member_asks_for_them() -> None:
    world = small_world(3)
    User(world).create("/a")
    history, zxid = world.replicas[FIRST].machine.history, world.replicas[FIRST].machine.applied_index
    assert not history.files

    world.give(FIRST, FromPeer(SECOND, [FetchHistory(zxid, skip=0, offset=0, length=100)]))
    world.settle()

    assert history.stored_until >= (zxid, 0)


def test_snapshot_is_not_completed_before_its_history_is_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    """A restart applies only the log after the snapshot."""
    world = small_world()
    operator = User(world, is_operator=True)
    operator.create("/a")
    end_stall = stall(world, WriteHistory, monkeypatch)

    operator.client.request(OpCode.SNAPSHOT)
    world.pass_time(0.1, step=0.05)
    assert not world.disks[FIRST].files
    end_stall()

    assert world.disks[FIRST].files


def restart_from_snapshot(world: World, settings: HistorySettings) -> None:
    """Restart a single server with its snapshot and the files of its history."""
    disk, context = world.disks[FIRST], world.leader.context
    ((snapshot, (_, content)),) = disk.files.items()
    disk.history = HistoryFiles(disk.directory, snapshot.index, cluster_of(world))
    config = replace(context.config, history=settings, raft=replace(context.config.raft, incarnation=2))
    stored = Stored(HardState(snapshot.term, None), [], snapshot, snapshot)
    parts = build_server(config, stored, world.now, context.environment, msgpack.decode(content), disk.history.heads)
    world.replicas[FIRST] = parts.replica


@pytest.mark.parametrize("wall_error_ms", [0, 10**10], ids=["right clock", "clock far ahead"])
def test_restarted_member_serves_its_files(wall_error_ms: int) -> None:
    world = small_world()
    values = User(world).count("/a", 50)
    User(world, is_operator=True).do(OpCode.SNAPSHOT)
    world.wall_error_ms = wall_error_ms

    restart_from_snapshot(world, HistorySettings())
    world.pass_time(archive.CHECK_INTERVAL + 1, step=0.5)

    past = User(world).past("/a")
    assert (past.values, past.has_gap) == (values, False)


def test_member_that_restarts_with_the_history_turned_off_removes_its_files() -> None:
    world = small_world()
    User(world, is_operator=True).do(OpCode.SNAPSHOT)
    assert files_of(world).names()

    restart_from_snapshot(world, HistorySettings(max_bytes=0))
    world.pass_time(1.0, step=0.5)

    assert files_of(world).names() == []
