"""A data directory belongs to one member and one process, and survives crashes and disk errors."""

import errno
import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field

import pytest

from coord.core.raft.ready import Persist
from coord.core.raft.stored import Stored
from coord.core.raft.types import EntryBatch, HardState, MemberId, Term
from coord.server.storage.errors import (
    CorruptIdentity,
    CorruptLog,
    DirectoryInUse,
    DiskFailed,
    ForeignDirectory,
    NewerFormat,
)
from coord.server.storage.files import Files, RealFiles
from coord.server.storage.store import Store
from coord.testing.sim.servers.disk import PowerLost
from tests.server.storage.building import ME, SEGMENT_BYTES, append, entry_batch, open_store, stored, truncate, vote
from tests.server.storage.simulated import SimulatedFiles, all_but_first, call_numbers, everything, nothing, some

IDENTITY = "identity.json"
CLUSTER = 0xC0FFEE


def test_first_start_finds_nothing() -> None:
    store = open_store(SimulatedFiles())

    assert store.stored == Stored.nothing()
    assert store.cluster_id == 0
    assert store.torn is None


def test_store_finds_earlier_data() -> None:
    files = SimulatedFiles()
    store = open_store(files)
    store.adopt_cluster(CLUSTER)
    store.write([vote(3, 2), append(entry_batch(1, b"a"), entry_batch(2, b"b"))])
    store.close()

    before = store.incarnation
    store = open_store(files)

    assert store.stored == Stored(HardState(Term(3), MemberId(2)), [entry_batch(1, b"a"), entry_batch(2, b"b")])
    assert store.cluster_id == CLUSTER
    assert store.incarnation > before


def test_incarnation_never_repeats() -> None:
    """Neither on another directory, nor on a copy of an earlier one, nor when the clock was set back."""
    files = SimulatedFiles()
    times = iter([100, 100, 50, 200, 300, 400])

    def start(files: SimulatedFiles) -> tuple[int, int]:
        store = Store.open(files, ME, SEGMENT_BYTES, clock=lambda: next(times))
        return store.incarnation_before, store.incarnation

    assert [start(files) for _ in range(3)] == [(0, 100), (100, 101), (101, 102)]
    copy = files.copy()
    assert start(files) == (102, 200)
    assert start(copy) == (102, 300), "a member that knows incarnation 200 sees that this is an old copy"
    assert start(SimulatedFiles()) == (0, 400)


def test_damage_after_close_is_found() -> None:
    """Damage in the last batch of a stopped server must not look like a torn write."""
    files = SimulatedFiles()
    store = open_store(files)
    store.write([append(entry_batch(1, b"acknowledged"))])
    store.close()
    content = files.content("0000000001.wal")
    content[content.index(b"acknowledged")] ^= 1

    with pytest.raises(CorruptLog, match="index 1"):
        open_store(files)


def test_damage_after_the_start_that_follows_a_crash_is_found() -> None:
    files = SimulatedFiles()
    open_store(files).write([append(entry_batch(1, b"acknowledged"))])
    open_store(files)
    content = files.content("0000000001.wal")
    content[content.index(b"acknowledged")] ^= 1

    with pytest.raises(CorruptLog, match="index 1"):
        open_store(files)


# Owner of the directory


def test_directory_of_another_member_is_refused() -> None:
    files = SimulatedFiles()
    open_store(files)

    with pytest.raises(ForeignDirectory, match=r"belongs to member 1, not to member 2.*--id 1"):
        Store.open(files, MemberId(2))


def test_owner_is_checked_before_log() -> None:
    files = SimulatedFiles()
    open_store(files).write([append(entry_batch(1))])
    files.content("0000000001.wal")[100] ^= 1

    with pytest.raises(ForeignDirectory):
        Store.open(files, MemberId(2))


def test_second_cluster_is_refused() -> None:
    store = open_store(SimulatedFiles())
    store.adopt_cluster(CLUSTER)
    store.adopt_cluster(CLUSTER)

    with pytest.raises(ForeignDirectory, match=r"belongs to cluster c0ffee.*cluster beef"):
        store.adopt_cluster(0xBEEF)


def test_directory_of_a_newer_release_is_refused() -> None:
    files = SimulatedFiles()
    open_store(files)
    files.create(IDENTITY, 100)
    files.write(IDENTITY, 0, b'{"format": 2, "something": "new", "check": "unknown"}'.ljust(100))

    with pytest.raises(NewerFormat, match="has format 2, this release knows up to 1"):
        open_store(files)


@pytest.mark.ci
def test_changed_byte_in_identity_is_found() -> None:
    files = SimulatedFiles()
    store = open_store(files)
    store.adopt_cluster(CLUSTER)
    store.close()
    for offset in range(files.size(IDENTITY) - 1):  # the last byte is a newline
        for bit in range(8):
            rotten = files.copy()
            rotten.content(IDENTITY)[offset] ^= 1 << bit

            with pytest.raises((CorruptIdentity, NewerFormat)):
                open_store(rotten)


@pytest.mark.parametrize("name", ["member", "cluster", "incarnation", "directory", "integrity", "birth", "format"])
def test_edited_identity_is_refused(name: str) -> None:
    files = SimulatedFiles()
    open_store(files)
    identity = json.loads(files.content(IDENTITY))
    files.content(IDENTITY)[:] = json.dumps(identity | {name: -1}).encode()

    with pytest.raises(CorruptIdentity, match="does not match its checksum"):
        open_store(files)

    files.content(IDENTITY)[:] = json.dumps(identity).encode()
    open_store(files)


@pytest.mark.parametrize("written", [append(entry_batch(1)), vote(1, 2), vote(1, None)], ids=["entry", "vote", "term"])
def test_log_without_identity_is_refused(written: Persist) -> None:
    files = SimulatedFiles()
    open_store(files).write([written])
    files.remove(IDENTITY)

    with pytest.raises(CorruptIdentity, match="is missing, though there is a log"):
        open_store(files)


def test_member_without_its_log_does_not_start() -> None:
    """The member may have voted, and may have acknowledged entries that were committed because of this."""
    files = SimulatedFiles()
    open_store(files)
    files.remove("0000000001.wal")

    with pytest.raises(CorruptLog, match="the log is missing"):
        open_store(files)


def test_member_with_only_batch_damaged_does_not_start() -> None:
    files = SimulatedFiles()
    open_store(files)
    files.content("0000000001.wal")[:] = bytes(files.size("0000000001.wal"))

    with pytest.raises(CorruptLog, match="the log is missing"):
        open_store(files)


def test_second_process_is_refused(tmp_path: object) -> None:
    first = open_store(RealFiles(f"{tmp_path}/data"))

    with pytest.raises(DirectoryInUse, match="is in use by"):
        open_store(RealFiles(f"{tmp_path}/data"))

    first.close()
    open_store(RealFiles(f"{tmp_path}/data")).close()


# Crashes


@dataclass
class Promises:
    """Results that a store has reported to its caller, and the operation in progress."""

    incarnation: int = 0
    cluster: int = 0
    batches: list[EntryBatch] = field(default_factory=list)
    next_batches: list[EntryBatch] | None = None
    """Expected content of the log if the write in progress completes."""
    term: int = 0

    def check(self, files: Files) -> None:
        """Open the store, and check that it contains everything that was reported."""
        store = open_store(files, segment_bytes=2048)
        assert store.incarnation > self.incarnation
        assert store.cluster_id in {self.cluster, CLUSTER}
        assert store.stored.hard_state.term >= self.term
        assert store.stored.batches in [self.batches, self.next_batches]
        self.incarnation = store.incarnation
        self.cluster = store.cluster_id
        self.batches = store.stored.batches
        self.next_batches = None
        self.term = store.stored.hard_state.term


def live(files: Files, promises: Promises) -> None:
    """Run a store: start, vote, write several segments, truncate, set the cluster id, stop, and start again."""
    for term in (1, 2):
        store = open_store(files, segment_bytes=2048)
        promises.incarnation = store.incarnation
        store.write([vote(term, 1)])
        promises.term = term
        for _ in range(3):
            first = len(promises.batches) + 1
            added = [entry_batch(first, b"x" * 300, term=term), entry_batch(first + 1, b"y" * 300, term=term)]
            promises.next_batches = promises.batches + added
            store.write([append(*added)])
            promises.batches = promises.next_batches
        if term == 1:
            store.adopt_cluster(CLUSTER)
            promises.cluster = CLUSTER
        promises.next_batches = [*promises.batches[:-1], entry_batch(len(promises.batches), b"z" * 1800, term=term)]
        store.write([truncate(len(promises.batches), promises.next_batches[-1])])
        promises.batches = promises.next_batches
        store.close()


def crashes() -> Iterator[tuple[int, SimulatedFiles, Promises]]:
    """Yield stores that crashed before their first, second, … disk operation."""
    for operation in range(1000):
        files, promises = SimulatedFiles(), Promises()
        files.crash_at = operation
        try:
            live(files, promises)
        except PowerLost:
            yield operation, files, promises
        else:
            assert operation > 80, "the life is long enough to be worth it"
            return
    pytest.fail("the life never ends")


@pytest.mark.ci
@pytest.mark.parametrize("choice", ["everything", "nothing", 1, 2, 3, 4, 5, 6])
def test_no_data_is_lost_after_crash_at_any_operation(choice: str | int) -> None:
    survives = some(choice) if isinstance(choice, int) else {"everything": everything, "nothing": nothing}[choice]
    for _, files, promises in crashes():
        after = files.after_crash(survives)

        promises.check(after)
        promises.check(after)  # the second start must find the same as the first


@pytest.mark.ci
def test_no_data_is_lost_after_crash_during_recovery() -> None:
    for seed, files, promises in crashes():
        after = files.after_crash(some(seed))
        for operation in range(100):
            again = after.copy()
            again.crash_at = operation
            try:
                open_store(again, segment_bytes=2048)
            except PowerLost:
                pass
            else:
                break
            twice = Promises(**{name: getattr(promises, name) for name in promises.__dataclass_fields__})
            twice.check(again.after_crash(some(seed + operation)))


@pytest.mark.ci
def test_recovered_data_of_killed_process_is_durable() -> None:
    """After a kill, recovery can read data that is not on disk yet. A later power failure must not lose it."""
    for _, files, promises in crashes():
        after = files.after_kill()
        promises.check(after)

        promises.check(after.after_crash(nothing))


# Failures


@pytest.mark.parametrize("method", ["write", "sync", "create", "sync_directory"])
def test_failed_disk_is_not_used_again(method: str) -> None:
    """A second fdatasync would report success (fsyncgate)."""
    files = SimulatedFiles()
    store = open_store(files, segment_bytes=512)  # small, so that each write starts a new segment
    files.errors[method] = OSError(errno.EIO, "Input/output error")

    with pytest.raises(DiskFailed, match="Input/output error"):
        store.write([append(entry_batch(1))])

    files.errors.clear()
    before = files.operations
    with pytest.raises(DiskFailed):
        store.write([append(entry_batch(1))])
    with pytest.raises(DiskFailed):
        store.adopt_cluster(CLUSTER)
    store.close()
    assert files.operations == before


def test_pages_are_rewritten_after_failed_sync() -> None:
    """After the failure Linux still returns the new bytes, and marks them as clean, but has not written them."""
    files = SimulatedFiles()
    store = open_store(files)
    files.errors["sync"] = OSError(errno.EIO, "Input/output error")
    with pytest.raises(DiskFailed):
        store.write([append(entry_batch(1))])
    after = files.after_kill()
    assert stored(after).batches == [entry_batch(1)]

    assert stored(after.after_crash(nothing)).batches == [entry_batch(1)]


def test_start_writes_its_mark_only_when_the_recovered_log_is_durable() -> None:
    """If a power failure kept the mark but not the batch before it, the log would look damaged."""
    killed = SimulatedFiles()
    store = open_store(killed)
    killed.errors["sync"] = OSError(errno.EIO, "Input/output error")
    with pytest.raises(DiskFailed):
        store.write([append(entry_batch(1))])

    for number in call_numbers():
        files = killed.after_kill()
        files.crash_at = number
        with suppress(PowerLost):
            open_store(files)
            break

        assert stored(files.after_crash(all_but_first())).batches in ([], [entry_batch(1)])


def test_failed_write_of_identity_stops_store() -> None:
    files = SimulatedFiles()
    store = open_store(files)
    files.errors["rename"] = OSError(errno.ENOSPC, "No space left on device")

    with pytest.raises(DiskFailed, match="No space left on device"):
        store.adopt_cluster(CLUSTER)
    with pytest.raises(DiskFailed):
        store.write([append(entry_batch(1))])


def test_error_for_the_files_of_another_user_names_the_command_that_helps() -> None:
    files = SimulatedFiles()
    open_store(files).close()
    files.errors["read"] = OSError(errno.EACCES, "Permission denied")

    with pytest.raises(DiskFailed, match="chown"):
        open_store(files)


def test_unreadable_directory_is_a_failed_disk() -> None:
    files = SimulatedFiles()
    open_store(files).close()
    files.errors["read"] = OSError(errno.EIO, "Input/output error")

    with pytest.raises(DiskFailed, match="opening the store in /simulated failed"):
        open_store(files)


def test_invalid_write_does_not_reach_disk() -> None:
    """A bug in the caller must not damage the log: neither the write nor a later mark reaches the disk."""
    files = SimulatedFiles()
    store = open_store(files)
    store.write([append(entry_batch(1))])
    with pytest.raises(AssertionError, match="does not follow"):
        store.write([append(entry_batch(2), entry_batch(4))])
    store.close()

    assert stored(files).batches == [entry_batch(1)]
