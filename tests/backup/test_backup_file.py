"""A backup's file: it returns what was saved, detects any change, and appears only when it is complete."""

import errno
import os
import resource
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from coord.backup.backup_file import Backup, UnfinishedBackup
from coord.backup.bootstrap import load
from coord.backup.errors import BackupError, BackupExists
from coord.server.storage.errors import DamagedFile, NewerFormat
from coord.server.storage.files import StoppedFiles
from coord.server.storage.records import FORMAT
from coord.server.storage.snapshot_format import HEAD, SnapshotReader, encode_head, encode_piece
from tests.backup.building import OldCluster


@pytest.fixture(scope="module")
def old_cluster() -> OldCluster:
    old_cluster = OldCluster()
    old_cluster.fill(40)
    old_cluster.client.lease()
    old_cluster.client.create("/e", mode=1)
    return old_cluster


@pytest.fixture(scope="module")
def content(old_cluster: OldCluster) -> bytes:
    return old_cluster.snapshot_file(old_cluster.last)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "backup"


@pytest.fixture(params=[True, False], ids=["hard links", "no hard links"])
def each_file_system(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EPERM, "Operation not permitted")

    if not request.param:
        monkeypatch.setattr(os, "link", refuse)


def read(path: Path) -> None:
    list(Backup(path).pieces())


@pytest.mark.usefixtures("each_file_system")
def test_backup_contains_the_last_download(old_cluster: OldCluster, content: bytes, path: Path) -> None:
    with closing(UnfinishedBackup(path)) as draft:
        draft.write(0, bytes(2 * len(content)))
        draft.write(0, content[:100])
        draft.write(100, content[100:])
        saved = draft.finish()

    assert load(saved).digest() == old_cluster.machine(old_cluster.last).digest()
    assert list(path.parent.iterdir()) == [path]


@pytest.mark.ci
def test_changed_byte_is_detected_and_located(content: bytes, path: Path) -> None:
    """Change every 7th byte, and the last byte. The reported offset is never after the damage."""
    for position in {*range(0, len(content), 7), len(content) - 1}:
        path.write_bytes(content[:position] + bytes([content[position] ^ 0x10]) + content[position + 1 :])
        with pytest.raises(DamagedFile) as caught:
            read(path)
        assert caught.value.offset <= position
        assert f"{path}, offset {caught.value.offset}" in str(caught.value)


@pytest.mark.parametrize("length", [1, 56, 1000, 100_000])
def test_truncated_or_extended_file_is_refused(content: bytes, path: Path, length: int) -> None:
    """56 bytes are the last piece, so the rest consists of intact pieces."""
    for changed in (content[:-length], content + bytes(length)):
        path.write_bytes(changed)
        with pytest.raises(DamagedFile):
            read(path)


def test_newer_format_is_not_reported_as_damage(content: bytes, path: Path) -> None:
    path.write_bytes(content)
    head = SnapshotReader(StoppedFiles(str(path.parent)), path.name).head
    path.write_bytes(encode_piece(head.id, 0, HEAD, encode_head(replace(head, format=FORMAT + 1))))

    with pytest.raises(NewerFormat, match="use the newer release"):
        read(path)


@pytest.mark.needs_linux("fdatasync")
def test_backup_is_durable_before_it_gets_its_name(content: bytes, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    syncs: list[tuple[object, bool]] = []
    monkeypatch.setattr(os, "fdatasync", lambda file: syncs.append((os.fstat(file).st_size, path.exists())))
    monkeypatch.setattr(os, "fsync", lambda directory: syncs.append((os.listdir(directory), path.exists())))

    with closing(UnfinishedBackup(path)) as draft:
        draft.write(0, content[:-1])
        draft.write(len(content) - 1, content[-1:])  # short enough to stay in a buffer
        draft.finish()

    assert syncs == [(len(content), False), ([path.name], True)]


def test_killed_backup_leaves_only_a_private_hidden_file(content: bytes, path: Path) -> None:
    """A process that is killed does not close its draft. A later backup can still have the same name."""
    with closing(UnfinishedBackup(path)) as killed:
        killed.write(0, content)

        (left,) = path.parent.iterdir()
        assert left.name.startswith(".")
        assert left.stat().st_mode & 0o777 == 0o600
        with closing(UnfinishedBackup(path)) as later:
            later.write(0, content)
            later.finish()


@pytest.mark.parametrize("call", ["fdatasync", "link"])
def test_interrupted_backup_leaves_nothing(
    content: bytes, path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.delattr("fcntl.F_FULLFSYNC", raising=False)
    monkeypatch.setattr(os, call, interrupt, raising=False)
    with closing(UnfinishedBackup(path)) as draft:
        draft.write(0, content)
        with pytest.raises(KeyboardInterrupt):
            draft.finish()

    assert list(path.parent.iterdir()) == []


def test_full_disk_leaves_nothing_and_names_the_backup(content: bytes, path: Path) -> None:
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (len(content) // 2, limits[1]))
    try:
        with pytest.raises(BackupError, match=f"{path} was not written"), closing(UnfinishedBackup(path)) as draft:  # noqa: PT012
            draft.write(0, content)
            draft.finish()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)

    assert list(path.parent.iterdir()) == []


def test_damaged_download_leaves_nothing(content: bytes, path: Path) -> None:
    with closing(UnfinishedBackup(path)) as draft:
        draft.write(0, content[:-1])
        with pytest.raises(BackupError, match="arrived damaged"):
            draft.finish()

    assert list(path.parent.iterdir()) == []


def test_directory_and_broken_link_are_not_replaced(path: Path) -> None:
    path.symlink_to("missing")

    for taken in (path, path.parent):
        with pytest.raises(BackupExists):
            UnfinishedBackup(taken)


@pytest.mark.usefixtures("each_file_system")
def test_file_that_appears_during_the_backup_is_not_replaced(content: bytes, path: Path) -> None:
    with closing(UnfinishedBackup(path)) as draft:
        draft.write(0, content)
        path.write_text("another backup")
        with pytest.raises(BackupExists):
            draft.finish()

    assert [file.read_text() for file in path.parent.iterdir()] == ["another backup"]
