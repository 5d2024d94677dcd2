"""Files of the history on a disk with faults. `tests/core/state/history` tests their content."""

import pytest

from coord.core.replica.disk_requests import HistoryFile, ReadHistory, WriteHistory
from coord.server.storage.history_files import HistoryFiles
from coord_protocol.requests import OpCode
from tests.core.state.history.reading import FIRST, User, cluster_of, end_file, files_of, small_world
from tests.server.storage.simulated import SimulatedFiles, call_numbers, nothing


def test_disk_confirms_a_file_and_its_removal_only_when_they_are_durable() -> None:
    world = small_world()
    User(world).count("/a", 10)
    User(world, is_operator=True).do(OpCode.SNAPSHOT)
    index, cluster = world.leader.status().snapshot.index, cluster_of(world)
    source = HistoryFiles(world.disks[FIRST].directory, index, cluster)
    head = source.heads[0]
    file = HistoryFile(head, source.read(ReadHistory(head)).body or b"")

    for number in call_numbers():
        files = SimulatedFiles()
        history = HistoryFiles(files, 0, cluster)
        files.fail_call(number)
        written = history.write(WriteHistory([], file))
        if files.fail_at:
            break
        assert not written.is_stored
    files.fail_at.clear()

    assert written.is_stored
    assert HistoryFiles(files.after_crash(nothing), index, cluster).read(ReadHistory(head)).body == file.body
    assert history.write(WriteHistory([head], None)).is_stored
    assert HistoryFiles(files.after_crash(nothing), index, cluster).heads == []


def test_disk_confirms_a_thinned_file_only_when_it_is_durable() -> None:
    world = small_world()
    User(world).create("/a", bytes(1000))
    end_file(world)
    (head,) = world.leader.machine.history.files
    files = SimulatedFiles()
    history = HistoryFiles(files, 0, head.cluster)
    history.write(WriteHistory([], HistoryFile(head, world.disks[FIRST].history.read(ReadHistory(head)).body or b"")))

    thinned = history.write(WriteHistory([], None, [head])).thinned

    assert thinned != head
    assert HistoryFiles(files.after_crash(nothing), head.end.zxid, head.cluster).heads == [thinned]


@pytest.mark.parametrize(
    ("position", "is_emptied", "is_damaged"), [(2, False, False), (2, True, True), (1, False, True), (1, True, True)]
)
def test_start_tells_damage_from_files_that_end_early(position: int, is_emptied: bool, is_damaged: bool) -> None:
    world = small_world()
    for path in "/a", "/b", "/c":
        User(world).create(path)
        end_file(world)
    heads = world.leader.machine.history.files
    assert len(heads) == 3
    files_of(world).remove(heads[position].name)
    if is_emptied:
        files_of(world).create(heads[position].name, 100)

    history = HistoryFiles(world.disks[FIRST].directory, heads[-1].end.zxid, cluster_of(world))

    assert history.lost
    assert history.is_damaged is is_damaged


def test_start_removes_a_thinned_file_that_was_not_renamed_yet() -> None:
    world = small_world()
    User(world).create("/a")
    end_file(world)
    (head,) = world.leader.machine.history.files
    files_of(world).rename(head.name, "unfinished.changes")

    assert HistoryFiles(world.disks[FIRST].directory, head.end.zxid, head.cluster).heads == []
    assert files_of(world).names() == []
