"""A backup is one snapshot file, as a server writes it (`coord.server.storage.snapshot_format`).

The file has its own checksums. It gets its name only when it is complete, checked and durable, and it never replaces
another file. Only its owner can read it: it contains everything that ACLs protect, and the cluster's secret.
"""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from coord.backup.errors import BackupError, BackupExists, NoBackup
from coord.core.raft.types import EntryBatch
from coord.platform.files import rename_to_new, sync_data, sync_directory
from coord.server.storage.errors import DamagedFile
from coord.server.storage.files import StoppedFiles, make_directory
from coord.server.storage.snapshot_format import SnapshotReader


class Backup:
    """A backup that is opened for reading. Its pieces can be read once."""

    def __init__(self, path: Path) -> None:
        """Read the head of the file. Raises `NoBackup`, `DamagedFile`, `NewerFormat`, OSError."""
        if not path.is_file():
            raise NoBackup(f"there is no backup at {path}: name a file that `coord backup` has written")
        self._reader = SnapshotReader(StoppedFiles(str(path.parent)), path.name)
        head = self._reader.head
        self.cluster = head.cluster
        self.end = head.log_id
        self.log_hash = head.summary.log_hash
        self.is_final = False
        self.size = head.size
        """Size of the file in bytes."""

    def pieces(self) -> Iterator[bytes]:
        """Yield the pieces of the state. They are valid only if the iterator ends without `DamagedFile`."""
        return self._reader.pieces()

    def batches(self) -> Iterator[EntryBatch]:
        """Yield nothing, because a backup has no log after its state."""
        return iter(())


class UnfinishedBackup:
    """An unfinished backup: a hidden file in the directory of the future backup. All methods block, and can raise
    `BackupError` and OSError."""

    def __init__(self, path: Path) -> None:
        """Create the hidden file, and its directory if necessary. Raises `BackupExists`."""
        if os.path.lexists(path):
            raise BackupExists(path)
        self._path = path
        make_directory(str(path.parent.absolute()))
        descriptor, name = tempfile.mkstemp(prefix=".coord-backup-", suffix=".part", dir=path.parent)
        self._hidden_path = Path(name)
        self._file = os.fdopen(descriptor, "wb")

    def write(self, offset: int, data: bytes) -> None:
        """Replace everything from `offset` on with `data`."""
        with self._wrap_os_errors():
            if offset != self._file.tell():
                self._file.truncate(self._file.seek(offset))
            self._file.write(data)

    def finish(self) -> Backup:
        """Check the file, make it durable, and give it the backup's name. Raises `NewerFormat`."""
        with self._wrap_os_errors():
            self._file.flush()
            sync_data(self._file.fileno())
        self._file.close()  # Windows cannot rename an open file

        # Reading all pieces verifies the checksums.
        try:
            for _ in Backup(self._hidden_path).pieces():
                pass
        except DamagedFile as error:
            raise BackupError(
                f"{self._path} was not written, because the server's snapshot arrived damaged at offset {error.offset}:"
                " try again, or name another server"
            ) from error
        try:
            rename_to_new(self._hidden_path, self._path)
        except FileExistsError:
            raise BackupExists(self._path) from None
        sync_directory(str(self._path.parent))
        return Backup(self._path)

    def close(self) -> None:
        """Delete the hidden file, unless it has become the backup."""
        with suppress(OSError):  # on a full disk, the buffered bytes of an unfinished file cannot be written
            self._file.close()
        self._hidden_path.unlink(missing_ok=True)

    @contextmanager
    def _wrap_os_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise BackupError(
                f"{self._path} was not written: {error.strerror}; check the disk and its free space"
            ) from error
