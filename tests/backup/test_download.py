"""Reading a backup from a server whose snapshot is deleted or replaced meanwhile."""

from contextlib import closing
from pathlib import Path

import pytest

from coord.backup.backup_file import UnfinishedBackup
from coord.backup.download import ATTEMPTS, back_up
from coord_protocol.errors import Code, ConnectionLost
from coord_protocol.extensions.operators import ReadSnapshotRequest, ReadSnapshotResponse
from coord_protocol.jute import Record
from coord_protocol.requests import OpCode
from tests.backup.building import OldCluster
from tests.client.inline_server import Action, InlineServer, Reply
from tests.client.opening import client_of

DELETED = ReadSnapshotResponse(0, 0, 0, b"")


@pytest.fixture(scope="module")
def file() -> bytes:
    cluster = OldCluster()
    return cluster.snapshot_file(cluster.last)


def chunks_of(file: bytes, file_id: int) -> list[ReadSnapshotResponse]:
    """Split a file into three chunks. The last chunk has one byte."""
    bounds = ((0, 100), (100, len(file) - 1), (len(file) - 1, len(file)))
    return [ReadSnapshotResponse(file_id, len(file), start, file[start:end]) for start, end in bounds]


def serving(*chunks: ReadSnapshotResponse) -> InlineServer:
    """Return a server that answers the reads of snapshots with these chunks."""
    remaining = iter(chunks)

    def script(opcode: OpCode, record: Record | None) -> Action | Reply:
        return Reply(Code.OK, next(remaining).encode()) if opcode == OpCode.READ_SNAPSHOT else Action.SERVE

    server = InlineServer(has_operators=True)
    server.on_request = script
    return server


async def download(server: InlineServer, path: Path) -> None:
    async with client_of(server) as client:
        with closing(UnfinishedBackup(path)) as draft:
            await back_up(client, draft, lambda done, size: None)


def reads(server: InlineServer) -> list[ReadSnapshotRequest]:
    return [record for _, record in server.seen if isinstance(record, ReadSnapshotRequest)]


async def test_server_catches_up_before_it_writes_the_snapshot(file: bytes, tmp_path: Path) -> None:
    """A follower may not have applied a write that the leader has acknowledged."""
    server = serving(*chunks_of(file, 7))
    server.create("/a")
    written = server.zxid

    await download(server, tmp_path / "backup")

    opcodes = [opcode for opcode, _ in server.seen]
    assert opcodes.index(OpCode.SYNC) < opcodes.index(OpCode.SNAPSHOT)
    assert all(read.zxid >= written for read in reads(server))
    assert (tmp_path / "backup").read_bytes() == file


async def test_download_follows_the_server_to_another_file(file: bytes, tmp_path: Path) -> None:
    """The session has moved to a server that has its own file of the same snapshot."""
    server = serving(ReadSnapshotResponse(7, 9000, 0, bytes(5000)), *chunks_of(file, 8))

    await download(server, tmp_path / "backup")

    assert [(read.file_id, read.offset) for read in reads(server)] == [(0, 0), (7, 5000), (8, 100), (8, len(file) - 1)]
    assert (tmp_path / "backup").read_bytes() == file


async def test_deleted_snapshot_is_requested_again(file: bytes, tmp_path: Path) -> None:
    server = serving(ReadSnapshotResponse(7, 9000, 0, bytes(5000)), *[DELETED] * (ATTEMPTS - 1), *chunks_of(file, 8))

    await download(server, tmp_path / "backup")

    assert server.count(OpCode.SNAPSHOT) == ATTEMPTS
    assert (tmp_path / "backup").read_bytes() == file


async def test_download_leaves_no_file_when_all_attempts_fail(file: bytes, tmp_path: Path) -> None:
    server = serving(*[chunks_of(file, 7)[0], DELETED] * ATTEMPTS)

    with pytest.raises(ConnectionLost, match="no snapshot could be read completely"):
        await download(server, tmp_path / "backup")

    assert not (tmp_path / "backup").exists()
