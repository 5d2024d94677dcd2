"""Creates the data directory of a member whose cluster starts from a saved state: a snapshot, and a log that begins
after it."""

from collections.abc import Iterable

from coord.core.raft.ready import NO_TOKEN, Persist
from coord.core.raft.types import HardState, LogId
from coord.core.replica.disk_requests import EndSnapshot, WritePiece
from coord.server.storage.errors import DirectoryNotEmpty, DiskFailed
from coord.server.storage.files import LOCK_NAME, Files, ReadableFiles
from coord.server.storage.hash_chain import LogSummary
from coord.server.storage.identity import Identity, write_identity
from coord.server.storage.recovery import Recovered
from coord.server.storage.snapshot_files import SNAPSHOTS_NAME, SnapshotFiles
from coord.server.storage.wal import SEGMENT_BYTES, Wal

RESERVED_NAME = "unfinished-import"
"""Empty file that keeps servers out of a directory until `bootstrap_directory` has finished."""


def reserve_directory(files: Files) -> None:
    """Create a directory for a later `bootstrap_directory`. Raises `DirectoryNotEmpty` and `OSError`."""
    files.lock()
    require_empty(files)
    files.create(RESERVED_NAME, 0)
    files.sync_directory()


def require_empty(files: ReadableFiles) -> None:
    """Raise `DirectoryNotEmpty` if the directory contains files."""
    if set(files.names()) - {LOCK_NAME, RESERVED_NAME}:
        raise DirectoryNotEmpty(files.directory)


def bootstrap_directory(
    files: Files,
    identity: Identity,
    log_id: LogId,
    log_hash: bytes,
    pieces: Iterable[bytes],
    segment_bytes: int = SEGMENT_BYTES,
) -> None:
    """Write a new data directory durably. `pieces` is the encoded state at `log_id`; `log_hash` is the log hash at that
    position.

    Raises `DirectoryNotEmpty` if the directory contains files, and `DiskFailed`. The identity is written first and the
    log last, so after a crash, a server reports the incomplete directory as damaged, and does not take it for the empty
    directory of a new member.
    """
    try:
        files.lock()
        require_empty(files)
        write_identity(files, identity, is_unused=True)

        snapshots = SnapshotFiles(files.subdirectory(SNAPSHOTS_NAME), identity.cluster)
        snapshots.begin(log_id, identity.cluster, LogSummary(log_hash))
        for piece in pieces:
            snapshots.carry_out(WritePiece(piece))
        snapshots.carry_out(EndSnapshot(log_id))
        snapshots.close()

        wal = Wal(files, identity.member, Recovered(), segment_bytes, snapshots.summary_at)
        wal.write([Persist(NO_TOKEN, HardState(log_id.term, None), truncate_from=None, batches=[], restart_at=log_id)])

        if RESERVED_NAME in files.names():
            files.remove(RESERVED_NAME)
            files.sync_directory()
    except OSError as error:
        raise DiskFailed(files.directory, "writing a new data directory", error) from error
    finally:
        files.close()
