"""Tests that the simulated disk keeps what `coord.server.storage.files` guarantees, and can lose everything else."""

import errno
from collections.abc import Callable
from random import Random

import pytest

from coord.server.storage.errors import DirectoryInUse
from coord.server.storage.records import SECTOR_BYTES
from coord.testing.sim.servers.disk import DiskImage, PowerLost, VirtualFiles

SEEDS = range(200)


def after_power_loss(seed: int, prepare: Callable[[VirtualFiles], None]) -> VirtualFiles:
    """Return the files that a process finds after `prepare` was executed and the power has failed."""
    image = DiskImage(Random(seed))
    files = VirtualFiles(image, "/data")
    prepare(files)
    files.settle()
    image.lose_power()
    return VirtualFiles(image, "/data")


def synced_file(files: VirtualFiles, name: str = "a", content: bytes = b"old" * 1000) -> None:
    files.create(name, len(content))
    files.write(name, 0, content)
    files.sync(name)
    files.sync_directory()


def contents(files: VirtualFiles, name: str = "a") -> bytes:
    return files.read(name, 0, files.size(name))


@pytest.mark.parametrize("seed", range(20))
def test_synced_data_and_names_survive_power_loss(seed: int) -> None:
    files = after_power_loss(seed, synced_file)

    assert contents(files) == b"old" * 1000


def test_power_loss_keeps_any_subset_of_unsynced_sectors() -> None:
    """A sector may also be written in part. Bytes that were never written do not appear."""

    def prepare(files: VirtualFiles) -> None:
        synced_file(files, content=bytes(4 * SECTOR_BYTES))
        files.write("a", 100, b"n" * 3 * SECTOR_BYTES)

    found = [contents(after_power_loss(seed, prepare)) for seed in SEEDS]

    assert all(set(content) <= {0, ord("n")} for content in found)
    assert all(
        content[:100] == bytes(100) and content[100 + 3 * SECTOR_BYTES :] == bytes(SECTOR_BYTES - 100)
        for content in found
    )
    shapes = {tuple(content[at] != 0 for at in range(100, 100 + 3 * SECTOR_BYTES, SECTOR_BYTES)) for content in found}
    assert len(shapes) == 8, "every subset of the three full sectors should turn up"
    assert any(0 < content[:SECTOR_BYTES].count(b"n") < SECTOR_BYTES - 100 for content in found), (
        "no sector was ever torn"
    )


def test_unsynced_file_can_have_any_size() -> None:
    def prepare(files: VirtualFiles) -> None:
        files.create("a", 3000)
        files.sync_directory()

    sizes = {after_power_loss(seed, prepare).size("a") for seed in SEEDS}

    assert {0, 3000} <= sizes
    assert len(sizes) > 2


def test_grown_file_can_have_any_size_until_synced() -> None:
    def prepare(files: VirtualFiles) -> None:
        synced_file(files, content=b"old")
        files.grow("a", 2000)
        files.write("a", 1500, b"new")

    def prepare_and_sync(files: VirtualFiles) -> None:
        prepare(files)
        files.sync("a")

    found = [contents(after_power_loss(seed, prepare)) for seed in SEEDS]
    lengths = {len(content) for content in found}
    assert {3, 2000} <= lengths <= set(range(3, 2001))
    assert len(lengths) > 4
    assert all(content[:3] == b"old" and set(content[3:]) <= set(b"new\0") for content in found)
    synced = b"old" + bytes(1497) + b"new" + bytes(497)
    assert {contents(after_power_loss(seed, prepare_and_sync)) for seed in SEEDS} == {synced}


@pytest.mark.parametrize(
    ("change", "outcomes"),
    [
        (lambda files: files.create("b", 0), {("a",), ("a", "b")}),
        (lambda files: files.remove("a"), {("a",), ()}),
        (lambda files: files.rename("a", "b"), {("a",), ("b",)}),
    ],
    ids=["create", "remove", "rename"],
)
def test_directory_change_can_be_lost_until_directory_sync(
    change: Callable[[VirtualFiles], None], outcomes: set[tuple[str, ...]]
) -> None:
    def prepare(files: VirtualFiles) -> None:
        synced_file(files)
        change(files)

    def prepare_and_sync(files: VirtualFiles) -> None:
        prepare(files)
        files.sync_directory()

    assert {tuple(after_power_loss(seed, prepare).names()) for seed in SEEDS} == outcomes
    assert len({tuple(after_power_loss(seed, prepare_and_sync).names()) for seed in SEEDS}) == 1


def test_rename_over_file_keeps_old_or_new_content() -> None:
    def prepare(files: VirtualFiles) -> None:
        synced_file(files, "a", b"old")
        files.create("draft", 3)
        files.write("draft", 0, b"new")
        files.sync("draft")
        files.rename("draft", "a")

    found = {contents(after_power_loss(seed, prepare)) for seed in SEEDS}

    assert found == {b"old", b"new"}


def test_killed_process_keeps_page_cache() -> None:
    """Unlike a power failure, kill -9 loses no written data: the next process reads it, synced or not."""
    image = DiskImage(Random(0))
    files = VirtualFiles(image, "/data")
    synced_file(files, content=b"old")
    files.write("a", 0, b"new")
    files.settle()

    files.crash()

    assert contents(VirtualFiles(image, "/data")) == b"new"
    assert contents(VirtualFiles(image.durable_copy(), "/data")) == b"old"


def test_crash_happens_between_two_calls() -> None:
    """Of the calls that the disk has not answered, a prefix is executed."""
    found = set()
    for seed in SEEDS:
        image = DiskImage(Random(seed))
        files = VirtualFiles(image, "/data")
        synced_file(files, content=b"....")
        files.settle()
        for position in range(4):
            files.write("a", position, b"x")
            files.sync("a")
        files.crash()
        image.lose_power()
        found.add(contents(VirtualFiles(image, "/data")))

    assert found == {b"....", b"x...", b"xx..", b"xxx.", b"xxxx"}


def test_subdirectory_is_synced_separately() -> None:
    def prepare(files: VirtualFiles) -> None:
        synced_file(files)
        synced_file(files.subdirectory("sub"), content=b"below")
        files.subdirectory("sub").create("b", 0)
        files.sync_directory()

    found = [after_power_loss(seed, prepare) for seed in SEEDS]

    assert {contents(files.subdirectory("sub")) for files in found} == {b"below"}
    assert {tuple(files.subdirectory("sub").names()) for files in found} == {("a",), ("a", "b")}
    assert {tuple(files.names()) for files in found} == {("a",)}


def test_crash_stops_all_directories_at_one_point_until_separated() -> None:
    def crash(seed: int, is_separate: bool) -> tuple[int, int]:
        image = DiskImage(Random(seed))
        files = VirtualFiles(image, "/data")
        sub = files.subdirectory("sub")
        if is_separate:
            files.separate()
        for position in range(3):
            files.create(f"{position}", 0)
            sub.create(f"{position}", 0)
        files.crash()
        left = VirtualFiles(image, "/data")
        return len(left.names()), len(left.subdirectory("sub").names())

    assert {crash(seed, False) for seed in SEEDS} == {(0, 0), (1, 0), (1, 1), (2, 1), (2, 2), (3, 2), (3, 3)}
    assert {crash(seed, True) for seed in SEEDS} >= {(0, 2), (0, 3), (3, 0), (3, 3)}


def test_settling_subdirectory_does_not_settle_parent() -> None:
    image = DiskImage(Random(0))
    files = VirtualFiles(image, "/data")
    sub = files.subdirectory("sub")
    files.separate()
    files.create("a", 0)
    sub.create("b", 0)

    sub.settle()

    assert "a" not in image.names
    assert "b" in image.subdirectory("sub").names


def test_power_can_fail_during_start() -> None:
    files = VirtualFiles(DiskImage(Random(0)), "/data")
    files.faults.calls_until_power_loss = 2
    files.create("a", 10)
    files.write("a", 0, b"x")

    with pytest.raises(PowerLost):
        files.sync("a")


def test_directory_can_be_locked_once() -> None:
    image = DiskImage(Random(0))
    first, second = VirtualFiles(image, "/data"), VirtualFiles(image, "/data")
    first.lock()

    with pytest.raises(DirectoryInUse):
        second.lock()
    first.close()
    second.lock()


def test_full_disk_and_failed_sync_raise_errors() -> None:
    files = VirtualFiles(DiskImage(Random(0)), "/data")
    synced_file(files)
    files.faults.is_full = files.faults.fails_next_sync = True

    with pytest.raises(OSError) as full:  # noqa: PT011  (the number is what matters)
        files.create("b", 1)
    with pytest.raises(OSError) as failed:  # noqa: PT011
        files.sync("a")

    with pytest.raises(OSError, match="No space left"):
        files.subdirectory("sub").create("b", 1)

    assert (full.value.errno, failed.value.errno) == (errno.ENOSPC, errno.EIO)


def test_data_of_failed_sync_is_never_written() -> None:
    """As on Linux ("fsyncgate"): the next sync succeeds and reads return the new data, but it is not on the disk."""

    def write_and_fail(files: VirtualFiles) -> None:
        synced_file(files)
        files.write("a", 0, b"new")
        files.faults.fails_next_sync = True
        with pytest.raises(OSError, match="Input/output error"):
            files.sync("a")
        files.sync("a")
        assert files.read("a", 0, 3) == b"new"

    assert contents(after_power_loss(0, write_and_fail))[:3] == b"old"
