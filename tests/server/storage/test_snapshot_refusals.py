"""Invalid snapshots are refused: damaged ones, and those of other files, releases or clusters."""

from hashlib import sha256

import pytest
from msgspec.structs import replace

from coord.core.proofs import HASH_BYTES
from coord.core.raft.types import LogId, MemberId
from coord.core.replica.disk_requests import ChunkRead, SnapshotReceived
from coord.server.storage.errors import CorruptIdentity, CorruptSnapshot, NewerFormat
from coord.server.storage.files import replace_file
from coord.server.storage.hash_chain import EMPTY_SUMMARY
from coord.server.storage.snapshot_files import intact_head
from coord.server.storage.snapshot_format import END, END_DATA, HEAD, PIECE_HEAD, STATE, encode_piece, name_of
from coord.server.storage.store import Store
from tests.server.storage.building import append, open_store
from tests.server.storage.lives import (
    CLUSTER,
    ask,
    entries,
    fetch,
    held,
    leaders_file,
    live_store,
    place,
    receive,
    save,
    snapshot_path,
    state,
)
from tests.server.storage.simulated import SimulatedFiles
from tests.server.storage.snapshot_files import NEW, OLD, log_begins_at_the_newest, two_snapshots

LEADERS = leaders_file()


def extents(data: bytes | bytearray) -> list[tuple[int, int]]:
    """Return the start and end of each piece."""
    found, offset = [], 0
    while offset < len(data):
        end = offset + PIECE_HEAD.size + PIECE_HEAD.unpack_from(data, offset)[-1]
        found.append((offset, end))
        offset = end
    return found


# Damaged files


def test_bytes_after_end_are_found() -> None:
    files = two_snapshots()
    files.content(NEW).extend(bytes(1))

    assert live_store(files).stored.snapshot == place(3)


def test_damaged_snapshots_are_ignored_if_log_is_complete() -> None:
    files = two_snapshots()
    for name in (OLD, NEW):
        files.content(name)[100] ^= 1
    store = live_store(files)

    assert held(store) == state(entries(1, 7))


def test_gap_between_older_snapshot_and_log_is_refused() -> None:
    files = log_begins_at_the_newest()
    files.content(snapshot_path(20))[100] ^= 1

    with pytest.raises(CorruptSnapshot, match=r"after index 20.*newest intact one is at index 5; damaged: 0*20.snap"):
        open_store(files)


def test_missing_snapshots_are_reported() -> None:
    files = log_begins_at_the_newest()
    for index in (5, 20):
        files.remove(snapshot_path(index))

    with pytest.raises(CorruptSnapshot, match="there is none"):
        open_store(files)


def test_snapshot_under_the_name_of_another_index_is_not_used() -> None:
    files = two_snapshots()
    files.content(NEW)[:] = files.content(OLD)

    assert live_store(files).snapshots.damaged == [NEW.partition("/")[2]]


def piece(number: int, kind: int, data: bytes) -> bytes:
    return encode_piece(LEADERS.id, number, kind, data)


def ended(*pieces: bytes) -> bytes:
    """Return a file of these pieces and the END piece that matches them."""
    content = b"".join(pieces)
    return content + piece(len(pieces), END, END_DATA.pack(len(pieces), sha256(content).digest()))


HEAD_PIECE = LEADERS.data[: extents(LEADERS.data)[0][1]]
HEAD_DATA = HEAD_PIECE[PIECE_HEAD.size :]
STATE_PIECE = piece(1, STATE, b"state")
VALID_FILE = ended(HEAD_PIECE, STATE_PIECE)
INVALID_FILES = {
    "no end": HEAD_PIECE + STATE_PIECE,
    "piece after the end": VALID_FILE + piece(3, STATE, b"more"),
    "exchanged piece": VALID_FILE.replace(STATE_PIECE, piece(1, STATE, b"other")),
    "wrong checksum": ended(HEAD_PIECE, STATE_PIECE.replace(b"state", b"other")),
    "wrong magic": ended(HEAD_PIECE, b"X" + STATE_PIECE[1:]),
    "piece of another file": ended(HEAD_PIECE, encode_piece(LEADERS.id + 1, 1, STATE, b"state")),
    "piece of another position": ended(HEAD_PIECE, piece(2, STATE, b"state")),
    "unknown kind": ended(HEAD_PIECE, piece(1, 9, b"state")),
    "second head": ended(HEAD_PIECE, piece(1, HEAD, HEAD_DATA)),
    "state in place of the head": ended(piece(0, STATE, HEAD_DATA), STATE_PIECE),
    "short head": ended(piece(0, HEAD, HEAD_DATA[:10]), STATE_PIECE),
    "head without a peak": ended(piece(0, HEAD, HEAD_DATA[:-HASH_BYTES]), STATE_PIECE),
}
"""Files that each break one rule of the format."""


@pytest.mark.parametrize("flaw", INVALID_FILES)
def test_stored_file_that_breaks_the_format_is_damaged(flaw: str) -> None:
    files = SimulatedFiles()
    name = name_of(LEADERS.log_id)

    replace_file(files, name, INVALID_FILES[flaw])
    assert intact_head(files, name) is None

    replace_file(files, name, VALID_FILE)
    assert intact_head(files, name) is not None


@pytest.mark.parametrize("is_damaged", [False, True])
def test_snapshots_without_identity_are_refused(is_damaged: bool) -> None:
    """The member's vote is lost as well."""
    files = two_snapshots()
    for name in (OLD, NEW) if is_damaged else ():
        files.content(name).clear()
    for name in files.names():
        files.remove(name)

    with pytest.raises(CorruptIdentity, match="is missing, though there are snapshots"):
        open_store(files)


def test_snapshot_of_newer_release_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as newer:
        newer.setattr("coord.server.storage.snapshot_files.FORMAT", 2)
        files = two_snapshots()

    with pytest.raises(NewerFormat, match="format 2"):
        live_store(files)


def test_unfinished_snapshot_is_deleted_at_start() -> None:
    files = two_snapshots()
    store = live_store(files)
    store.snapshots.begin(place(7), CLUSTER, EMPTY_SUMMARY)

    live_store(files)

    assert [name for name in (*files.names(), *files.subdirectory("snapshots").names()) if name.endswith("tmp")] == []


# Snapshots from another member


def receiver() -> tuple[SimulatedFiles, Store]:
    files = SimulatedFiles()
    store = live_store(files)
    store.write([append(*entries(1, 13))])
    return files, store


def test_part_longer_than_file_is_refused() -> None:
    """If it got its final name, the next start would find it damaged, when the log may have no other snapshot."""
    files, store = receiver()
    ask(store, LEADERS.log_id)
    receive(store, LEADERS, until=LEADERS.size // 2)
    files.content(snapshot_path(20, "part")).extend(bytes(LEADERS.size))
    store = live_store(files)

    received = receive(store, LEADERS, ask(store, LEADERS.log_id).offset)

    assert not received.is_whole
    assert fetch(store, LEADERS).is_whole
    assert live_store(files).stored.snapshot == LEADERS.log_id


def test_complete_part_is_not_sent_again() -> None:
    files, store = receiver()
    ask(store, LEADERS.log_id)
    receive(store, LEADERS, until=LEADERS.size - 1)
    files.content(snapshot_path(20, "part"))[:] = LEADERS.data

    received = ask(live_store(files), LEADERS.log_id)

    assert received.is_whole
    assert live_store(files).stored.snapshot == LEADERS.log_id


def test_existing_snapshot_is_not_sent_again() -> None:
    files, store = receiver()
    fetch(store, LEADERS)

    assert ask(store, LEADERS.log_id).is_whole
    assert ask(live_store(files), LEADERS.log_id).is_whole


def refused(store: Store, data: bytes) -> SnapshotReceived:
    ask(store, LEADERS.log_id)
    return receive(store, ChunkRead(MemberId(0), LEADERS.log_id, LEADERS.id, len(data), 0, data))


@pytest.mark.parametrize("flaw", INVALID_FILES)
def test_received_file_that_breaks_the_format_is_refused(flaw: str) -> None:
    _, store = receiver()

    assert "is damaged" in refused(store, INVALID_FILES[flaw]).refusal
    assert refused(store, VALID_FILE).is_whole


@pytest.mark.parametrize("offered", [place(21, 2), place(20, 3)], ids=["index", "term"])
def test_snapshot_of_another_position_than_the_offered_one_is_refused(offered: LogId) -> None:
    _, store = receiver()

    assert "is damaged" in fetch(store, replace(LEADERS, log_id=offered)).refusal
    assert fetch(store, LEADERS).is_whole


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("cluster", [CLUSTER, CLUSTER + 1])
def test_member_accepts_only_snapshots_of_its_cluster(cluster: int, is_restarted: bool) -> None:
    files, store = receiver()
    store.adopt_cluster(cluster)
    if is_restarted:
        store = live_store(files)

    assert fetch(store, LEADERS).is_whole == (cluster == CLUSTER)


def test_swapped_pieces_are_refused() -> None:
    parts = extents(LEADERS.data)
    one, other = next((a, b) for a in parts[1:-1] for b in parts[2:-1] if a < b and a[1] - a[0] == b[1] - b[0])
    data = bytearray(LEADERS.data)
    data[slice(*one)], data[slice(*other)] = data[slice(*other)], data[slice(*one)]
    _, store = receiver()

    assert not refused(store, bytes(data)).is_whole


def test_piece_of_other_file_is_refused() -> None:
    other = leaders_file()
    start, end = extents(LEADERS.data)[3]
    assert other.id != LEADERS.id
    _, store = receiver()

    assert not refused(store, LEADERS.data[:start] + other.data[start:end] + LEADERS.data[end:]).is_whole


def test_missing_piece_is_refused() -> None:
    start, end = extents(LEADERS.data)[-2]
    _, store = receiver()

    assert not refused(store, LEADERS.data[:start] + LEADERS.data[end:]).is_whole


def test_received_snapshot_of_newer_release_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """If it were accepted, this release could not start again."""
    with monkeypatch.context() as newer:
        newer.setattr("coord.server.storage.snapshot_files.FORMAT", 2)
        file = leaders_file()
    _, store = receiver()

    answer = fetch(store, file)
    assert not answer.is_whole
    assert "format 2, this release knows up to 1" in answer.refusal


# Effects on the log


def test_log_that_reaches_received_snapshot_is_kept() -> None:
    files = SimulatedFiles()
    store = live_store(files)
    batches = [*entries(1, 11), *entries(12, 22, 2)]
    store.write([append(*batches)])
    fetch(store, LEADERS)

    assert live_store(files).stored.batches == batches


def test_log_is_kept_after_oldest_snapshot() -> None:
    files = two_snapshots()
    store = live_store(files)

    with pytest.raises(AssertionError, match="every kept snapshot contains"):
        store.cut_log(place(4).index)


def test_hashes_of_deleted_log_are_freed() -> None:
    """Otherwise the memory for a log would grow for years."""
    store = live_store(SimulatedFiles())
    for each in entries(1, 100):
        store.write([append(each)])
    for index in (90, 95):
        saved = save(store, place(index), [])
    store.cut_log(saved.keeps_from.index)

    assert len(store._wal.hashes._firsts) < 20
    assert store.summary_at(place(90)) is not None
    assert store.summary_at(place(100)) is not None
