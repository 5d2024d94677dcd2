"""A backup's directory.

    backup.json                     the list of files of the backup (`manifest.py`)
    state-INDEX-ID.snap             a snapshot file, as a server writes it (`coord.server.storage.snapshot_format`)
    log-FIRST-LAST.log              log entries after the snapshot (`log_files.py`); there may be several such files
    *.part                          unfinished files
    lock                            held by the process that writes or reads the backup

All files are readable only by their owner and group: they contain everything that ACLs protect, and the cluster's
secret.
"""

import os
import re
from collections.abc import Iterator
from dataclasses import replace

from coord.backup.errors import NoBackup, OtherCluster
from coord.backup.log_files import LogFile, encode_head
from coord.backup.manifest import MANIFEST_NAME, BackupPart, Manifest, read_manifest, write_manifest
from coord.core.raft.types import EntryBatch, LogId
from coord.server.storage.errors import DamagedFile
from coord.server.storage.files import LOCK_NAME, ReadableFiles, RealFiles, list_directory
from coord.server.storage.records import encode_batch
from coord.server.storage.snapshot_format import SnapshotReader

STATE_PART = "state.part"
LOG_PART = "log.part"
BACKUP_FILE_NAME = re.compile(
    r"state-\d{20}-[0-9a-f]{16}\.snap|log-\d{20}-\d{20}\.log|state\.part|log\.part|backup\.json\.tmp"
)


class SavedBackup:
    """A backup opened for reading. Read its state once, then its log once. Raises `DamagedFile` for any changed byte.

    Data that was read is only valid if everything was read without an error.
    """

    def __init__(self, files: ReadableFiles, manifest: Manifest) -> None:
        """Raise `DamagedFile` if a file is missing or has the wrong size."""
        self._files = files
        self.manifest = manifest
        self.cluster = manifest.cluster
        self.end = manifest.end
        self.log_hash = manifest.log_hash
        self.is_final = False
        names = files.names()
        for part in manifest.parts:
            if part.name not in names:
                raise DamagedFile(files.directory, part.name, 0, "it is missing")
            found = files.size(part.name)
            if found != part.size:
                at = min(found, part.size)
                raise DamagedFile(files.directory, part.name, at, f"it has {found} bytes, and should have {part.size}")

    @classmethod
    def open(cls, files: ReadableFiles) -> "SavedBackup":
        """Open and lock a backup. Raises `NoBackup`, `DamagedFile`, `NewerFormat`, `DirectoryInUse`."""
        files.lock()
        return cls(files, read_manifest(files))

    def pieces(self) -> Iterator[bytes]:
        """Yield the pieces of the saved state."""
        part = self.manifest.state
        reader = SnapshotReader(self._files, part.name)
        head = reader.head
        if (head.cluster, head.log_id, head.summary.log_hash.hex()) != (self.cluster, part.log_id, part.chain):
            raise DamagedFile(self._files.directory, part.name, 0, f"it is not the snapshot at index {part.index}")
        yield from reader.pieces()

    def batches(self) -> Iterator[EntryBatch]:
        """Yield the entry batches of the log after the saved state."""
        log_id, log_hash = self.manifest.state.log_id, bytes.fromhex(self.manifest.state.chain)
        for part in self.manifest.log:
            file = LogFile(self._files, part.name, self.cluster, log_id, log_hash)
            yield from file.batches()
            log_id, log_hash = file.log_id, file.log_hash
            if (log_id, log_hash.hex()) != (part.log_id, part.chain):
                raise DamagedFile(self._files.directory, part.name, file.offset, f"it ends at index {log_id.index}")


class Draft:
    """A file that is written by appending."""

    def __init__(self, files: RealFiles, name: str) -> None:
        self._files = files
        self.name = name
        self.size = 0
        files.create(name, 0)

    def write(self, data: bytes) -> None:
        end = self.size + len(data)
        self._files.grow(self.name, end)
        self._files.write(self.name, self.size, data)
        self.size = end


class LogDraft:
    """A new file with entry batches that follow the end of the backup."""

    def __init__(self, files: RealFiles, cluster: int, log_id: LogId, log_hash: bytes) -> None:
        self._draft = Draft(files, LOG_PART)
        self._draft.write(encode_head(cluster, log_id, log_hash))
        self.log_id = log_id
        self.log_hash = log_hash

    def write(self, batch: EntryBatch) -> None:
        head, self.log_hash = encode_batch(batch, self.log_hash)
        self._draft.write(head + batch.data)
        self.log_id = LogId(batch.last, batch.term)


class Archive:
    """A backup's directory, opened for writing. All calls block. After an OSError the previous backup is still
    intact."""

    def __init__(self, directory: str) -> None:
        """Open and lock the directory. Raises `NoBackup` if it holds other files, `DirectoryInUse`, `DamagedFile`,
        `NewerFormat`."""
        names = list_directory(directory) if os.path.isdir(directory) else []
        others = [
            name for name in names if not BACKUP_FILE_NAME.fullmatch(name) and name not in (MANIFEST_NAME, LOCK_NAME)
        ]
        if others and MANIFEST_NAME not in names:
            raise NoBackup(
                f"{directory} is not empty, and does not contain a backup ({others[0]}): name an empty directory, or"
                " one that does not exist"
            )
        self._files = RealFiles(directory)
        self.directory = directory
        self._files.lock()
        try:
            self.manifest = read_manifest(self._files) if MANIFEST_NAME in names else None
            """Manifest of the current backup; None if the directory has no backup yet."""
            self._remove_others()
        except BaseException:
            self._files.close()
            raise

    def close(self) -> None:
        self._files.close()

    # -- whole backups

    def begin_state(self) -> Draft:
        """Create the file into which the caller downloads a snapshot, for `take_state`."""
        return Draft(self._files, STATE_PART)

    def take_state(self, draft: Draft, saved_ms: int) -> Manifest:
        """Check the downloaded snapshot, make it durable, and replace the backup with it. Raises `DamagedFile`,
        `OtherCluster`."""
        files = self._files
        files.sync(draft.name)
        reader = SnapshotReader(files, draft.name)
        for _ in reader.pieces():
            pass
        head = reader.head
        self.check_servers(head.cluster, head.log_id.index)
        name = f"state-{head.log_id.index:020d}-{head.id:016x}.snap"
        state = BackupPart(name, draft.size, head.log_id.index, head.log_id.term, head.summary.log_hash.hex())
        return self._publish(draft.name, name, Manifest(head.cluster, state, (), saved_ms))

    # -- incremental backups

    def begin_log(self) -> LogDraft:
        """Create the file into which the caller downloads new entries, for `take_log`."""
        assert self.manifest is not None, "an incremental backup needs an earlier backup"
        return LogDraft(self._files, self.manifest.cluster, self.manifest.end, self.manifest.log_hash)

    def take_log(self, draft: LogDraft, saved_ms: int) -> Manifest:
        """Check the log file, make it durable, and add it to the backup. Raises `DamagedFile`."""
        files, manifest = self._files, self.manifest
        assert manifest is not None
        files.sync(LOG_PART)
        written = LogFile(files, LOG_PART, manifest.cluster, manifest.end, manifest.log_hash)
        for _ in written.batches():
            pass
        if (written.log_id, written.log_hash) != (draft.log_id, draft.log_hash):
            raise DamagedFile(
                files.directory, LOG_PART, written.offset, "its content differs from the data that was written"
            )
        name = f"log-{manifest.end.index + 1:020d}-{draft.log_id.index:020d}.log"
        part = BackupPart(name, files.size(LOG_PART), draft.log_id.index, draft.log_id.term, draft.log_hash.hex())
        return self._publish(LOG_PART, name, replace(manifest, log=(*manifest.log, part), saved_ms=saved_ms))

    def check_servers(self, cluster: int, index: int) -> None:
        """Check that servers of `cluster`, which are at `index`, can continue this backup. Raises `OtherCluster` if
        not."""
        manifest = self.manifest
        if manifest is None:
            return
        if cluster != manifest.cluster:
            raise OtherCluster(
                f"the backup in {self.directory} belongs to cluster {manifest.cluster:016x}, but the servers belong "
                f"to cluster {cluster:016x}: name another directory"
            )
        if index < manifest.end.index:
            raise OtherCluster(
                f"the backup in {self.directory} goes up to zxid {manifest.end.index}, and the servers only to"
                f" {index}: the servers have lost data, so keep this backup; for a new one, name another directory"
            )

    def _publish(self, draft: str, name: str, manifest: Manifest) -> Manifest:
        """Give a durable draft its final name, write the new manifest, and delete the files that it no longer lists."""
        self._files.rename(draft, name)
        self._files.sync_directory()
        write_manifest(self._files, manifest)
        self.manifest = manifest
        self._remove_others()
        return manifest

    def _remove_others(self) -> None:
        """Remove files that do not belong to the backup: files of an earlier backup or of an interrupted attempt."""
        kept = {part.name for part in self.manifest.parts} if self.manifest is not None else set()
        gone = [name for name in self._files.names() if BACKUP_FILE_NAME.fullmatch(name) and name not in kept]
        for name in gone:
            self._files.remove(name)
        if gone:
            self._files.sync_directory()
