"""Verification of backups and of the data directories of stopped members, except for the history of changes."""

from contextlib import closing
from pathlib import Path

from coord.backup.backup_file import Backup
from coord.backup.bootstrap import SavedState, load
from coord.backup.errors import NoBackup
from coord.backup.survivors import Survivor
from coord.backup.validation import validate
from coord.core.raft.types import Integrity
from coord.server.storage.errors import DamagedDirectory, DamagedFile
from coord.server.storage.files import ReadableFiles, StoppedFiles
from coord.server.storage.identity import IDENTITY_NAME
from coord.server.storage.recovery import recover
from coord.server.storage.snapshot_files import SNAPSHOT_NAME, SNAPSHOTS_NAME, intact_head


def verify(path: Path) -> str:
    """Read a backup, or the snapshots and the log of a data directory, and load the state. Return its description.

    Raises `StorageError` or `BackupError`, which name the first damaged file and offset.
    """
    if not path.is_dir():
        return _load_and_describe(Backup(path))
    files = StoppedFiles(str(path))
    if IDENTITY_NAME not in files.names():
        raise NoBackup(f"{path} is neither a backup nor a member's data directory: a backup is one file")
    with closing(Survivor(files)) as survivor:
        if survivor.identity.integrity == Integrity.LOST:
            raise DamagedDirectory(files.directory, "the server has lost data, and has not restored that data yet")
        _check_remaining_files(files, survivor)
        return _load_and_describe(survivor)


def _load_and_describe(saved: SavedState) -> str:
    machine = load(saved)
    description = f"cluster {saved.cluster:016x} up to zxid {saved.end.index}, {len(machine.znodes):,} znodes"
    if dropped := validate(machine):
        description += f"; a new cluster would lack {len(dropped):,} invalid parts, such as {dropped[0]}"
    return description


def _check_remaining_files(files: ReadableFiles, survivor: Survivor) -> None:
    """Check the files of a member that are not needed to load its state."""
    snapshots = files.subdirectory(SNAPSHOTS_NAME)
    for name in snapshots.names():
        if SNAPSHOT_NAME.fullmatch(name) and intact_head(snapshots, name) is None:
            raise DamagedFile(snapshots.directory, name, 0, "it does not match its checksums")
    torn = recover(files, survivor.member).torn
    if torn is not None:
        what = "the last write is not complete; this is normal after a power failure, otherwise the data is damaged"
        raise DamagedFile(files.directory, torn.name, torn.offset, what)
