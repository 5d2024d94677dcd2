"""Helpers for a member with snapshots. Each entry is one entry batch; the state is the list of all entries' data."""

from collections.abc import Sequence
from typing import NamedTuple

from coord.core.raft.ready import Persist
from coord.core.raft.stored import Stored
from coord.core.raft.types import EntryBatch, HardState, Index, Integrity, LogId, MemberId, Term
from coord.core.replica.disk_requests import (
    BeginReceive,
    BeginSnapshot,
    ChunkRead,
    EndSnapshot,
    ReadChunk,
    SnapshotReceived,
    SnapshotSaved,
    WritePiece,
    WriteReceived,
)
from coord.server.storage.snapshot_files import SNAPSHOTS_NAME
from coord.server.storage.store import Store
from tests.server.storage.building import ME, append, entry_batch
from tests.server.storage.simulated import SimulatedFiles

CLUSTER = 0xC0FFEE
SEGMENT_BYTES = 2048
CHUNK_BYTES = 150


def place(index: int, term: int = 1) -> LogId:
    return LogId(Index(index), Term(term))


def entry(index: int, term: int = 1) -> EntryBatch:
    return entry_batch(index, b"entry %d of term %d;" % (index, term) * 20, term=term)


def entries(first: int, last: int, term: int = 1) -> list[EntryBatch]:
    return [entry(index, term) for index in range(first, last + 1)]


def state(batches: Sequence[EntryBatch]) -> list[bytes]:
    return [each.data for each in batches]


def restart(at: LogId, *appended: EntryBatch) -> Persist:
    return Persist(token=1, hard_state=None, truncate_from=None, batches=list(appended), restart_at=at)


def set_values(values: dict[bytes, bytes]) -> Persist:
    return Persist(token=1, hard_state=None, truncate_from=None, batches=[], values=values)


def set_integrity(integrity: Integrity) -> Persist:
    return Persist(token=1, hard_state=None, truncate_from=None, batches=[], integrity=integrity)


def live_store(files: SimulatedFiles) -> Store:
    """Open the store of a member of a cluster, which must need no repair."""
    store = Store.open(files, ME, SEGMENT_BYTES, repairs=True)
    assert not store.damage
    return store


def save(store: Store, at: LogId, pieces: Sequence[bytes]) -> SnapshotSaved:
    """Write a complete snapshot of the store's own state."""
    store.carry_out(BeginSnapshot(at, CLUSTER), store.summary_at(at))
    for piece in pieces:
        store.carry_out(WritePiece(piece))
    saved = store.carry_out(EndSnapshot(at))
    assert isinstance(saved, SnapshotSaved)
    return saved


def file_of(store: Store, at: LogId) -> ChunkRead:
    """Return the whole snapshot file, as another member receives it."""
    read = store.carry_out(ReadChunk(MemberId(0), at, 0, 0, 1 << 20))
    assert isinstance(read, ChunkRead)
    assert len(read.data) == read.size
    return read


def ask(store: Store, at: LogId) -> SnapshotReceived:
    received = store.carry_out(BeginReceive(at))
    assert isinstance(received, SnapshotReceived)
    return received


def receive(store: Store, file: ChunkRead, offset: int = 0, until: int | None = None) -> SnapshotReceived:
    """Receive the file from `offset` to its end or to `until`, in chunks. Return the last answer."""
    end = file.size if until is None else until
    received = None
    while offset < end:
        data = file.data[offset : min(offset + CHUNK_BYTES, end)]
        received = store.carry_out(WriteReceived(file.log_id, file.id, file.size, offset, data))
        offset += len(data)
    assert isinstance(received, SnapshotReceived)
    return received


def fetch(store: Store, file: ChunkRead) -> SnapshotReceived:
    """Receive a file that another member offers. Bytes that exist already are not sent again."""
    received = ask(store, file.log_id)
    if received.is_whole:
        return received
    return receive(store, file, received.offset if received.id == file.id else 0)


def leaders_file(last: int = 20, term: int = 2) -> ChunkRead:
    """Return a snapshot file of a member with the entries 1 to 11 of term 1, and later ones of `term`."""
    store = live_store(SimulatedFiles())
    batches = [*entries(1, 11), *entries(12, last, term)]
    store.write([append(*batches)])
    save(store, place(last, term), state(batches))
    return file_of(store, place(last, term))


def held(store: Store) -> list[bytes]:
    """Return all entries that a newly opened store contains, in its snapshot and in its log."""
    stored: Stored = store.stored
    assert stored.start.index <= stored.snapshot.index
    follow = [each for each in stored.batches if each.first > stored.snapshot.index]
    assert not stored.batches or stored.batches[0].first == stored.start.index + 1
    assert not follow or follow[0].first == stored.snapshot.index + 1, "no gap between the two"
    return [*store.read_state(), *state(follow)]


class Content(NamedTuple):
    """Everything that a start finds in a directory."""

    entries: list[bytes]
    snapshot: LogId
    hard_state: HardState
    values: dict[bytes, bytes]
    cluster: int
    integrity: Integrity


def content_of(store: Store) -> Content:
    """Return the content of a newly opened store."""
    stored = store.stored
    return Content(held(store), stored.snapshot, stored.hard_state, stored.values, store.cluster_id, stored.integrity)


def snapshot_path(index: int, ending: str = "snap") -> str:
    """Return the path of a snapshot in the simulated files."""
    return f"{SNAPSHOTS_NAME}/{index:020d}.{ending}"
