"""Every changed byte of a backup or of a member's snapshots and log is found."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from coord.backup.errors import BackupError
from coord.backup.verification import verify
from coord.core.raft.types import Integrity
from coord.server.storage.errors import DamagedDirectory, DamagedFile, StorageError
from coord.server.storage.files import RealFiles
from coord.server.storage.history_files import HISTORY_NAME
from coord.server.storage.log_end import LOG_END_NAME
from tests.backup.building import OldCluster
from tests.server.storage.building import open_store
from tests.server.storage.lives import set_integrity


def member(directory: Path) -> Path:
    old_cluster = OldCluster()
    old_cluster.fill(40)
    return old_cluster.member(directory, 1, 44, (10, 20))


def backup(path: Path) -> Path:
    old_cluster = OldCluster()
    old_cluster.fill(40)
    return old_cluster.save(path, 44)


@pytest.mark.ci
@pytest.mark.parametrize("build", [member, backup])
def test_changed_byte_is_found(build: Callable[[Path], Path], tmp_path: Path) -> None:
    path = build(tmp_path / "data")
    assert "up to zxid 44, " in verify(path)
    rng = Random(1)
    for file in sorted(tmp_path.rglob("*")):
        if not file.is_file() or file.resolve().name == "lock" or LOG_END_NAME.fullmatch(file.name):
            continue
        content = file.read_bytes()
        used = len(content.rstrip(b"\0"))
        for at in {0, used - 2, *(rng.randrange(used - 1) for _ in range(40))}:
            damaged = bytearray(content)
            damaged[at] ^= 1 << rng.randrange(8)
            file.write_bytes(damaged)
            with pytest.raises((StorageError, BackupError)):
                verify(path)
        file.write_bytes(content)
    assert "up to zxid 44, " in verify(path)


@pytest.mark.parametrize(
    ("pattern", "complaint"),
    [("snapshots/*10.snap", "checksums"), ("snapshots/*20.snap", "checksums"), ("*.wal", "last write is not complete")],
)
def test_damage_that_a_start_would_pass_over_is_found(tmp_path: Path, pattern: str, complaint: str) -> None:
    directory = member(tmp_path / "data")
    assert "up to zxid 44, " in verify(directory)
    file = max(directory.glob(pattern))
    content = bytearray(file.read_bytes())
    content[len(content.rstrip(b"\0")) - 1] ^= 1
    file.write_bytes(content)

    with pytest.raises(DamagedFile, match=f"{file.name}.*{complaint}"):
        verify(directory)


def test_history_is_not_checked(tmp_path: Path) -> None:
    """The history is derived data, and a crash can leave its newest file incomplete."""
    directory = member(tmp_path / "data")
    (directory / HISTORY_NAME).mkdir(exist_ok=True)
    (directory / HISTORY_NAME / "0000000000000000-00000000.changes").write_bytes(b"damaged")

    assert "up to zxid 44, " in verify(directory)


def test_member_that_has_lost_data_is_not_intact(tmp_path: Path) -> None:
    directory = member(tmp_path / "data")
    assert "up to zxid 44, " in verify(directory)

    with closing(open_store(RealFiles(str(directory)))) as store:
        store.write([set_integrity(Integrity.LOST)])

    with pytest.raises(DamagedDirectory, match="has lost data"):
        verify(directory)


def test_other_directory_is_refused(tmp_path: Path) -> None:
    with pytest.raises(BackupError, match="is neither a backup nor"):
        verify(tmp_path)
