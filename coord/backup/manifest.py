"""The list of files of a backup: `backup.json`, one line of JSON that is replaced atomically.

Only the files that the manifest names belong to the backup; other files are left from interrupted attempts. So the
previous backup stays valid until all new files are durable, and a missing file is detected.
"""

import json
from dataclasses import asdict, dataclass
from hashlib import sha256

from coord.backup.errors import NoBackup
from coord.core.raft.types import Index, LogId, Term
from coord.server.storage.errors import DamagedFile, NewerFormat
from coord.server.storage.files import Files, ReadableFiles, replace_file

FORMAT = 1
MANIFEST_NAME = "backup.json"


@dataclass(frozen=True, slots=True)
class BackupPart:
    """A file with a state, or with the log entries after the previous part."""

    name: str
    size: int
    index: int
    """Index of the last entry in the file."""
    term: int
    """Term of the last entry in the file."""
    chain: str
    """Log hash up to the last entry in the file, in hexadecimal. The field's name is a key in the manifest's file."""

    @property
    def log_id(self) -> LogId:
        return LogId(Index(self.index), Term(self.term))


@dataclass(frozen=True, slots=True)
class Manifest:
    """Content of `backup.json`: the cluster id and the files of the backup."""

    cluster: int
    state: BackupPart
    log: tuple[BackupPart, ...]
    """Log files added since the state was saved, in order."""
    saved_ms: int
    """When the last file was saved, in ms since 1970 by the clock of the machine that saved it. Only for display."""
    format: int = FORMAT

    @property
    def parts(self) -> tuple[BackupPart, ...]:
        return (self.state, *self.log)

    @property
    def end(self) -> LogId:
        """Log position of the backup's last entry."""
        return self.parts[-1].log_id

    @property
    def log_hash(self) -> bytes:
        return bytes.fromhex(self.parts[-1].chain)

    @property
    def size(self) -> int:
        """Size of all files in bytes."""
        return sum(part.size for part in self.parts)


def read_manifest(files: ReadableFiles) -> Manifest:
    """Read the manifest. Raises `NoBackup`, `DamagedFile`, `NewerFormat`."""
    if MANIFEST_NAME not in files.names():
        raise NoBackup(f"there is no backup in {files.directory}: it has no {MANIFEST_NAME}")
    text = files.read(MANIFEST_NAME, 0, files.size(MANIFEST_NAME))
    try:
        values = json.loads(text)
        del values["check"]  # compared with the rest of the text below
        found = values["format"]
        if isinstance(found, int) and found > FORMAT:  # check the format first, because other fields may have changed
            raise NewerFormat(files.directory, found, FORMAT)
        values["state"] = BackupPart(**values["state"])
        values["log"] = tuple([BackupPart(**part) for part in values["log"]])
        manifest = Manifest(**values)
        is_sound = text == _encode(manifest)
    except (ValueError, TypeError, KeyError, AttributeError):
        is_sound = False
    if not is_sound:
        raise DamagedFile(files.directory, MANIFEST_NAME, 0, "it is not a valid manifest of `coord backup`")
    return manifest


def write_manifest(files: Files, manifest: Manifest) -> None:
    """Write the manifest. It is durable on return."""
    replace_file(files, MANIFEST_NAME, _encode(manifest))


def _encode(manifest: Manifest) -> bytes:
    values = asdict(manifest)
    check = sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()
    return json.dumps(values | {"check": check}).encode() + b"\n"
