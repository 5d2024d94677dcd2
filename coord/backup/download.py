"""Read a backup from a server: a whole snapshot, or the log entries since the last backup.

Any member can serve a backup, and continues to serve clients meanwhile. The member writes the snapshot between other
work, and reads it from its disk piece by piece. New log entries come from the member's memory. If the connection
breaks, the session continues with the next server: from the same position if that server has the same file, otherwise
from the start.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import TypeVar

import trio

from coord.backup.archive import Archive, LogDraft
from coord.backup.manifest import Manifest
from coord.core.raft.types import EntryBatch, Index, LogId, Term
from coord_client import Client
from coord_client._admin.operators import as_operator
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_protocol.errors import ConnectionLost
from coord_protocol.extensions import (
    LoggedBatch,
    ReadLogRequest,
    ReadLogResponse,
    ReadSnapshotRequest,
    ReadSnapshotResponse,
    check_of_batch,
)
from coord_protocol.requests import OpCode

CHUNK_BYTES = 256 * 1024  # bytes of a snapshot per request; servers send no more at a time
LOG_BYTES = 1024 * 1024  # bytes of the log per request
ATTEMPTS = 10  # attempts to read one snapshot completely, while servers replace it or fail
OUTGROWN_BYTES = 64 * 1024 * 1024
"""Log size in bytes above which the whole state is saved again, if the log is also larger than the state. A longer log
would make a restore slow."""

T = TypeVar("T")

Report = Callable[[int, int], None]
"""Is called with the finished work and the total work: bytes of a snapshot, or entries of the log."""


class WholeBackupReason(Enum):
    """Why the whole state was saved."""

    FIRST = "the first backup"
    ASKED = "as requested"
    CUT = "the server's log does not reach back to the last backup"
    OUTGROWN = "the log since the last whole backup had become larger than the state"


@dataclass(frozen=True, slots=True)
class BackupResult:
    """Result of `back_up`."""

    manifest: Manifest
    size: int
    """Number of bytes saved now; 0 if there was nothing new."""
    whole: WholeBackupReason | None
    """Reason why the whole state was saved; None if only new log entries were saved."""


async def back_up(client: Client, archive: Archive, *, is_whole: bool, report: Report) -> BackupResult:
    """Save all writes that were acknowledged before this call. If possible, only the log entries since the last backup
    are added. `is_whole` forces a new copy of the whole state.

    Raises `BackupError`, `StorageError`, `CoordError`, OSError; then the previous backup is unchanged.
    """
    return await as_operator(client, lambda operator: _back_up(operator, archive, report, is_whole=is_whole))


async def _back_up(client: Client, archive: Archive, report: Report, *, is_whole: bool) -> BackupResult:
    await client.sync()
    manifest = archive.manifest
    if manifest is None:
        return await _save_whole(client, archive, WholeBackupReason.FIRST, report)
    if is_whole:
        return await _save_whole(client, archive, WholeBackupReason.ASKED, report)
    if sum(part.size for part in manifest.log) > max(OUTGROWN_BYTES, manifest.state.size):
        return await _save_whole(client, archive, WholeBackupReason.OUTGROWN, report)
    return await _save_new(client, archive, manifest, report)


# -- whole backups


async def _save_whole(client: Client, archive: Archive, why: WholeBackupReason, report: Report) -> BackupResult:
    for _ in range(ATTEMPTS):
        taken = await client.admin.snapshot()
        draft = archive.begin_state()
        file_id = size = 0
        while size == 0 or draft.size < size:
            chunk = await _read_snapshot(client, ReadSnapshotRequest(taken.zxid, file_id, draft.size, CHUNK_BYTES))
            if not chunk.file_bytes:
                break  # the file was replaced, or this is another server: request a newer snapshot
            if chunk.file_id != file_id:
                file_id, size = chunk.file_id, chunk.file_bytes
                draft = archive.begin_state()
            if chunk.offset == draft.size:
                await _blocking(draft.write, chunk.data or b"")
                report(draft.size, size)
        else:
            manifest = await _blocking(archive.take_state, draft, _wall_ms())
            return BackupResult(manifest, draft.size, why)
    raise ConnectionLost(
        f"no snapshot could be read completely in {ATTEMPTS} attempts; check `coord status`, and try again"
    )


async def _read_snapshot(client: Client, request: ReadSnapshotRequest) -> ReadSnapshotResponse:
    answer = await client.session.call_extension(Request(OpCode.READ_SNAPSHOT, request.encode(), is_repeatable=True))
    return ReadSnapshotResponse.decode(answer.frame, ANSWER_OFFSET)


# -- incremental backups


async def _save_new(client: Client, archive: Archive, manifest: Manifest, report: Report) -> BackupResult:
    answer = await _read_log(client, manifest.end)
    archive.check_servers(answer.cluster, answer.last_zxid)
    draft = archive.begin_log()
    goal = answer.last_zxid  # later entries belong to the next backup
    while answer.is_held and draft.log_id.index < goal:
        await _blocking(_write, draft, answer.batches)
        report(draft.log_id.index - manifest.end.index, goal - manifest.end.index)
        if draft.log_id.index < goal:
            answer = await _read_log(client, draft.log_id)
    if not answer.is_held:
        return await _save_whole(client, archive, WholeBackupReason.CUT, report)
    if draft.log_id == manifest.end:
        return BackupResult(manifest, 0, None)
    changed = await _blocking(archive.take_log, draft, _wall_ms())
    return BackupResult(changed, changed.log[-1].size, None)


async def _read_log(client: Client, log_id: LogId) -> ReadLogResponse:
    answer = await _ask_log(client, log_id)
    if answer.last_zxid < log_id.index:  # the session has moved to a server that lags behind
        await client.sync()
        answer = await _ask_log(client, log_id)
    return answer


async def _ask_log(client: Client, log_id: LogId) -> ReadLogResponse:
    body = ReadLogRequest(log_id.index, log_id.term, LOG_BYTES).encode()
    answer = await client.session.call_extension(Request(OpCode.READ_LOG, body, is_repeatable=True))
    return ReadLogResponse.decode(answer.frame, ANSWER_OFFSET)


def _write(draft: LogDraft, batches: list[LoggedBatch]) -> None:
    for batch in batches:
        data = batch.data or b""
        if batch.check != check_of_batch(batch.first, batch.count, batch.term, batch.is_configuration, data):
            raise ConnectionLost(f"the entries at index {batch.first} were damaged in transit; try again")
        if batch.first != draft.log_id.index + 1:
            raise ConnectionLost(f"the server sent index {batch.first} instead of index {draft.log_id.index + 1}")
        draft.write(EntryBatch(Index(batch.first), batch.count, Term(batch.term), data, batch.is_configuration))


async def _blocking(function: Callable[..., T], *args: object) -> T:
    """Call a blocking function in a thread, so that the session is kept alive meanwhile."""
    return await trio.to_thread.run_sync(function, *args)


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000
