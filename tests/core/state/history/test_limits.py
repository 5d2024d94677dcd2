"""The archive removes only what its limits require, and continues after erasures and errors."""

import errno

import pytest

from coord.core.features.archive import archive
from coord.core.replica.disk_requests import HistoryFile, ReadHistory, WriteHistory
from coord.core.replica.reporting.events import HistoryShortened
from coord.core.state.history import last_acls
from coord_protocol.records import ACL, Permission
from coord_protocol.requests import OpCode
from tests.core.state.history.reading import (
    FIRST,
    User,
    cluster_of,
    end_file,
    failing,
    files_of,
    leave_free,
    small_world,
    stored_bytes,
)
from tests.core.world import World


def wait(world: World, seconds: float) -> None:
    world.pass_time(seconds, step=1.0)


def reasons(world: World) -> list[str]:
    return [event.reason for event in world.events if isinstance(event, HistoryShortened)]


def test_age_limit_keeps_the_files_that_are_younger() -> None:
    world = small_world(max_age=30.0)
    User(world).create("/old")
    wait(world, 20.0)
    values = User(world).count("/young", 100)

    wait(world, 20.0)

    assert User(world).past("/").values == values


def test_wall_clock_that_is_far_ahead_of_the_time_of_the_cluster_removes_nothing() -> None:
    world = small_world(max_age=20.0)
    wait(world, 20.0)  # until the time of the cluster is trusted
    values = User(world).count("/a", 100)
    world.wall_error_ms = 10**10

    wait(world, archive.CHECK_INTERVAL + 1)

    assert User(world).past("/a").values == values


def test_time_of_the_cluster_removes_nothing_that_is_young_by_the_wall_clock() -> None:
    world = small_world(max_age=20.0)
    values = User(world).count("/a", 100)
    context = world.leader.context
    stopped_at_ms = context.clock.wall_ms

    for _ in range(30):
        world.wall_error_ms = stopped_at_ms - int(world.now * 1000)
        wait(world, 1.0)

    assert context.sender.cluster_time.now_ms > stopped_at_ms + 25_000
    assert User(world).past("/a").values == values


@pytest.mark.parametrize("max_bytes", [0, 1 << 20])
def test_changes_after_an_erasure_are_stored_as_before(max_bytes: int) -> None:
    world = small_world(max_bytes=max_bytes)
    user = User(world, is_operator=True)
    user.count("/erased", 20)
    assert len(world.leader.machine.history.segments) > 2, "closed segments wait for the next file"

    user.do(OpCode.ERASE_HISTORY)
    user.create("/a")
    end_file(world)

    assert b"/erased" not in stored_bytes(world)
    assert len(files_of(world).names()) == len(world.leader.machine.history.files) == (1 if max_bytes else 0)
    assert user.past("/").values == [b""]


def test_flush_directly_after_the_end_of_a_segment_writes_a_file() -> None:
    world = small_world()
    history = world.leader.machine.history
    User(world).create("/a", bytes(5000))
    assert (len(history.segments), history.segments[-1].rows, len(history.files)) == (2, [], 0)

    history.flush(history.segments[-1].start.zxid, world.leader.machine.time_ms)
    world.settle()

    assert len(history.files) == 1


def test_limit_of_the_last_acls_removes_only_the_oldest_files(monkeypatch: pytest.MonkeyPatch) -> None:
    world = small_world()
    user, history = User(world), world.leader.machine.history
    for path in "/a", "/b":
        user.create(path)
        user.set_acl(path, (ACL(Permission.ALL, "ip", "10.1.2.3"),))
        user.delete(path)
        end_file(world)
        user.count(f"{path}-later", 80)
    monkeypatch.setattr(last_acls, "MAX_LAST_ACL_BYTES", history.last_acls.memory - 1)

    end_file(world)

    assert [len(user.past(path).changes) for path in ("/a", "/b")] == [0, 3]
    assert "MAX_LAST_ACL_BYTES" in reasons(world)[0]


def test_lasting_shortage_of_space_removes_only_what_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive, "MIN_DISK_BYTES", 1)
    monkeypatch.setattr(archive, "DISK_GRACE_PERIOD", 0.0)
    world = small_world()
    User(world).count("/a", 200)
    end_file(world)
    names = files_of(world).names()

    leave_free(world, world.leader.machine.state_bytes - 500, monkeypatch)
    wait(world, archive.CHECK_INTERVAL + 1)

    assert files_of(world).names()[: len(names) - 1] == names[1:]


@pytest.mark.parametrize(("operation", "text"), [("sync", "cannot write"), ("remove", "cannot remove")])
def test_error_of_the_disk_is_reported(operation: str, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    world = small_world()
    user = User(world, is_operator=True)
    monkeypatch.setattr(files_of(world), operation, failing(errno.EIO))

    user.count("/a", 50)
    user.do(OpCode.ERASE_HISTORY)

    assert text in reasons(world)[0]


def test_file_that_is_written_again_is_no_longer_due_for_removal(monkeypatch: pytest.MonkeyPatch) -> None:
    world = small_world()
    User(world).count("/a", 50)
    disk, head = world.disks[FIRST].history, world.leader.machine.history.files[0]
    file = HistoryFile(head, disk.read(ReadHistory(head)).body or b"")
    with monkeypatch.context() as patch:
        patch.setattr(files_of(world), "remove", failing(errno.EIO))
        assert disk.write(WriteHistory([head], file)).is_stored

    disk.write(WriteHistory([], None))

    assert disk.read(ReadHistory(head)).body == file.body


def test_head_of_a_file_has_the_cluster_and_the_times_of_its_first_and_last_segments() -> None:
    world = small_world()
    user, machine = User(world), world.leader.machine
    for path in "/a", "/b":
        wait(world, 0.1)
        user.create(path, bytes(3000))
    wait(world, 0.1)
    user.create("/last")

    end_file(world)

    (head,) = machine.history.files
    assert (head.cluster, head.start_ms, head.end_ms) == (cluster_of(world), 0, machine.time_ms)


def test_file_whose_sync_has_failed_does_not_count_as_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    world = small_world()
    User(world).create("/a")
    monkeypatch.setattr(files_of(world), "sync", failing(errno.EIO))

    end_file(world)

    assert world.leader.machine.history.stored_until == (0, 0)
