"""Damage files of ZooKeeper, and check that the import detects it."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from coord.backup.errors import BootstrapError
from coord.backup.validation import validate
from coord.backup.zookeeper_import.conversion import convert
from coord.backup.zookeeper_import.files import LoadedTree, ServerFiles
from coord.server.storage.errors import DamagedFile


@contextmanager
def damaged(path: Path, offset: int, mask: int = 0xFF) -> Iterator[None]:
    """Change one byte of the file for the duration of the scope."""
    with path.open("r+b", buffering=0) as file:
        byte = os.pread(file.fileno(), 1, offset)
        os.pwrite(file.fileno(), bytes([byte[0] ^ mask]), offset)
        try:
            yield
        finally:
            os.pwrite(file.fileno(), byte, offset)


def state_of(found: LoadedTree) -> bytes:
    """Digest of the imported state. The tree itself cannot be compared, because quota usage is in snapshots but in no
    log."""
    machine, _ = convert(found.tree, found.zxid, b"")
    validate(machine)  # it counts the usage again
    return machine.digest()


def is_refused(directory: Path, name: str, sound: LoadedTree) -> bool:
    """Whether the damage is detected. If the import succeeds, its result must be the same as without damage."""
    try:
        found = ServerFiles(directory, None).read()
    except DamagedFile as error:
        refused = error
    except BootstrapError as error:  # damage at the end looks like an unfinished snapshot
        return "finished" in str(error) or "missing" in str(error)
    else:
        assert (found.zxid, state_of(found)) == (sound.zxid, state_of(sound)), name
        return False
    size = (directory / "version-2" / name).stat().st_size
    return refused.name == name and 0 <= refused.offset <= size
