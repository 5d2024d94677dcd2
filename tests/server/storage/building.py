"""Helpers to write a log and to read it back."""

from coord.core.raft.ready import Persist
from coord.core.raft.stored import Stored
from coord.core.raft.types import EntryBatch, HardState, Index, MemberId, Term
from coord.server.storage.files import Files
from coord.server.storage.recovery import Recovered, recover
from coord.server.storage.store import Store
from coord.server.storage.wal import Wal

ME = MemberId(1)
SEGMENT_BYTES = 16 * 1024


def entry_batch(first: int, data: bytes = b"x", count: int = 1, term: int = 1) -> EntryBatch:
    return EntryBatch(Index(first), count, Term(term), data)


def batches_of(*persists: Persist) -> list[EntryBatch]:
    return [each for persist in persists for each in persist.batches]


def append(*appended: EntryBatch) -> Persist:
    return Persist(token=1, hard_state=None, truncate_from=None, batches=list(appended))


def vote(term: int, voted_for: int | None) -> Persist:
    state = HardState(Term(term), None if voted_for is None else MemberId(voted_for))
    return Persist(token=1, hard_state=state, truncate_from=None, batches=[])


def truncate(first: int, *appended: EntryBatch) -> Persist:
    return Persist(token=1, hard_state=None, truncate_from=Index(first), batches=list(appended))


def open_wal(files: Files, segment_bytes: int = SEGMENT_BYTES) -> Wal:
    wal = Wal(files, ME, recover(files, ME), segment_bytes)
    wal.start()
    return wal


def write_log(files: Files, *persists: Persist, segment_bytes: int = SEGMENT_BYTES) -> None:
    """Write one batch for each of `persists`, with a mark before and after them."""
    wal = open_wal(files, segment_bytes)
    for persist in persists:
        wal.write([persist])
    wal.mark()


def found_in(files: Files) -> Recovered:
    return recover(files, ME)


def open_store(files: Files, segment_bytes: int = SEGMENT_BYTES) -> Store:
    return Store.open(files, ME, segment_bytes)


def stored(files: Files) -> Stored:
    """Open and close a store, and return the content that it found."""
    store = open_store(files)
    store.close()
    return store.stored
