"""Each call to the disk fails in turn, and a restart then finds everything that was acknowledged."""

import errno
from collections.abc import Callable
from contextlib import suppress

import pytest

from coord.core.raft.types import HardState, Index, Integrity, MemberId, Term
from coord.core.replica.disk_requests import (
    BeginSnapshot,
    DiskRequest,
    EndSnapshot,
    SnapshotAbandoned,
    SnapshotReceived,
    WritePiece,
    WriteReceived,
)
from coord.server.storage.errors import DiskFailed
from coord.server.storage.store import Store
from tests.server.storage.building import append, truncate, vote
from tests.server.storage.lives import (
    CLUSTER,
    Content,
    ask,
    content_of,
    entries,
    fetch,
    file_of,
    live_store,
    place,
    restart,
    save,
    set_integrity,
    set_values,
    state,
)
from tests.server.storage.simulated import SimulatedFiles, call_numbers, nothing

LOG = [*entries(1, 5), *entries(6, 9, term=2)]


def leaders_store() -> Store:
    store = live_store(SimulatedFiles())
    store.write([append(*LOG)])
    save(store, place(8, 2), state(LOG[:8]))
    return store


LEADERS = file_of(leaders_store(), place(8, 2))


def receive_at_once(store: Store) -> SnapshotReceived:
    received = store.carry_out(WriteReceived(LEADERS.log_id, LEADERS.id, LEADERS.size, 0, LEADERS.data))
    assert isinstance(received, SnapshotReceived)
    return received


STEPS: dict[str, Callable[[Store], object]] = {
    "cluster id": lambda store: store.adopt_cluster(CLUSTER),
    "vote": lambda store: store.write([vote(1, 1), set_values({b"kept": b"1", b"deleted": b"2"})]),
    "new segment": lambda store: store.write([append(*entries(1, 3))]),
    "first snapshot": lambda store: save(store, place(2), state(LOG[:2])),
    "another segment": lambda store: store.write([append(*entries(4, 7))]),
    "second snapshot": lambda store: save(store, place(3), state(LOG[:3])),
    "truncation": lambda store: store.write([truncate(7), set_values({b"deleted": b""})]),
    "third snapshot": lambda store: save(store, place(4), state(LOG[:4])),
    "cut": lambda store: store.cut_log(Index(3)),
    "offer": lambda store: ask(store, LEADERS.log_id),
    "received snapshot": receive_at_once,
    "restart of the log": lambda store: store.write([vote(2, 3), restart(LEADERS.log_id, LOG[8])]),
    "loss": lambda store: store.write([set_integrity(Integrity.LOST)]),
    "stop": Store.close,
}
"""The life of a store. A step is acknowledged when it returns."""


def live_until(name: str) -> tuple[SimulatedFiles, Store]:
    """Return a directory and its store, just before a step."""
    files = SimulatedFiles()
    store = live_store(files)
    for earlier in list(STEPS)[: list(STEPS).index(name)]:
        STEPS[earlier](store)
    return files, store


def after_power_loss(files: SimulatedFiles) -> Content:
    return content_of(live_store(files.after_crash(nothing)))


def check_restarts(files: SimulatedFiles, allowed: list[Content]) -> None:
    """Check a start after a power failure, and a start that can still read data that is not on the disk."""
    assert after_power_loss(files) in allowed

    found = content_of(live_store(files))
    assert found in allowed
    assert after_power_loss(files) == found, "a start makes durable what it has found"


def test_life_without_errors_keeps_everything() -> None:
    files, _ = live_until("stop")

    hard_state = HardState(Term(2), MemberId(3))
    expected = Content(state(LOG), LEADERS.log_id, hard_state, {b"kept": b"1"}, CLUSTER, Integrity.LOST)
    assert after_power_loss(files) == expected


@pytest.mark.parametrize("name", STEPS)
def test_step_with_a_failed_call_is_either_durable_or_not_acknowledged(name: str) -> None:
    files, store = live_until(name)
    before = after_power_loss(files)
    STEPS[name](store)
    after = after_power_loss(files)

    for number in call_numbers():
        files, store = live_until(name)
        files.fail_call(number)
        allowed = [after]
        try:
            STEPS[name](store)
        except DiskFailed:
            allowed.append(before)
            with suppress(DiskFailed):  # the store may report its failure again
                store.close()

        if files.fail_at:
            break
        check_restarts(files, allowed)
    assert number > 0


@pytest.mark.parametrize("name", ["new segment", "cut", "received snapshot", "stop"])
def test_step_reports_each_failed_call_that_the_data_depends_on(name: str) -> None:
    """A later sync would hide the failure. Only the new identity file of a stop is optional."""
    is_reported = []
    for number in call_numbers():
        files, store = live_until(name)
        files.fail_call(number)
        try:
            STEPS[name](store)
        except DiskFailed:
            is_reported.append(True)
            continue
        if files.fail_at:
            break
        is_reported.append(False)

    mark_calls = 2  # a stop begins with the write and the sync of its mark
    assert len(is_reported) >= mark_calls
    assert all(is_reported[:mark_calls] if name == "stop" else is_reported)


@pytest.mark.parametrize("name", ["cluster id", "restart of the log"])
def test_start_with_a_failed_call_loses_nothing(name: str) -> None:
    """The second directory has a snapshot that is ahead of its log, so the start has to restart the log."""
    killed, _ = live_until(name)
    expected = after_power_loss(killed)

    for number in call_numbers():
        files = killed.after_kill()
        files.fail_call(number)
        with suppress(DiskFailed):
            live_store(files)

        if files.fail_at:
            break
        assert after_power_loss(files) == expected
        assert content_of(live_store(files)) == expected


def test_snapshot_that_finds_the_disk_full_is_never_used() -> None:
    """The disk has room again at once, but the snapshot would lack a piece."""
    pieces = map(WritePiece, state(LOG[:4]))
    requests: list[DiskRequest] = [BeginSnapshot(place(4), CLUSTER), *pieces, EndSnapshot(place(4))]
    for number in call_numbers():
        files, store = live_until("third snapshot")
        files.fail_call(number, errno.ENOSPC)

        answers = [store.carry_out(request, store.summary_at(place(4))) for request in requests]

        if files.fail_at:
            break
        abandoned = answers[-1]
        assert isinstance(abandoned, SnapshotAbandoned)
        store.cut_log(abandoned.keeps_from.index)
        assert after_power_loss(files).entries == state(entries(1, 6))
        save(store, place(5), state(LOG[:5]))
        assert after_power_loss(files).snapshot == place(5)


@pytest.mark.parametrize("method", ["grow", "write", "sync"])
def test_received_snapshot_that_finds_the_disk_full_starts_over(method: str) -> None:
    files, store = live_until("received snapshot")
    files.errors[method] = OSError(errno.ENOSPC, "No space left on device")

    refused = receive_at_once(store)

    assert (refused.offset, refused.is_whole, refused.refusal) == (0, False, "the disk is full")
    files.errors.clear()
    assert fetch(store, LEADERS).is_whole
    assert after_power_loss(files).entries == state(LOG[:8])
