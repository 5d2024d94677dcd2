"""Verification of backups and of the data directories of stopped members: any changed byte is detected."""

from coord.backup.archive import SavedBackup
from coord.backup.bootstrap import load
from coord.backup.errors import NoBackup
from coord.backup.manifest import MANIFEST_NAME
from coord.backup.survivors import Survivor
from coord.backup.validation import validate
from coord.server.storage.errors import DamagedFile
from coord.server.storage.files import ReadableFiles
from coord.server.storage.identity import IDENTITY_NAME
from coord.server.storage.recovery import recover
from coord.server.storage.snapshot_files import SNAPSHOT_NAME, SNAPSHOTS_NAME, intact_head


def verify(files: ReadableFiles) -> str:
    """Read all files of a backup or of a data directory, and load the state. Return a description of the state.

    Raises `StorageError` or `BackupError`, which name the first damaged file and offset.
    """
    names = files.names()
    if MANIFEST_NAME not in names and IDENTITY_NAME not in names:
        raise NoBackup(f"{files.directory} is neither a backup nor a member's data directory")
    saved = SavedBackup.open(files) if MANIFEST_NAME in names else Survivor(files)
    if isinstance(saved, Survivor):
        _check_rest(files, saved)
    machine = load(saved)
    description = f"cluster {saved.cluster:016x} up to zxid {saved.end.index}, {len(machine.znodes):,} znodes"
    if dropped := validate(machine):
        description += f"; a new cluster would lack {len(dropped):,} invalid parts, such as {dropped[0]}"
    return description


def _check_rest(files: ReadableFiles, survivor: Survivor) -> None:
    """Check the files of a member that are not needed to load its state."""
    snapshots = files.subdirectory(SNAPSHOTS_NAME)
    for name in snapshots.names():
        if SNAPSHOT_NAME.fullmatch(name) and intact_head(snapshots, name) is None:
            raise DamagedFile(snapshots.directory, name, 0, "it does not match its checksums")
    torn = recover(files, survivor.member).torn
    if torn is not None:
        what = "the last write is not complete; this is normal after a power failure, otherwise the data is damaged"
        raise DamagedFile(files.directory, torn.name, torn.offset, what)
