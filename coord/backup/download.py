"""Read a backup from a server.

Any member can serve a backup, and continues to serve clients meanwhile. The member writes a snapshot between other
work, and reads it from its disk chunk by chunk. If the connection breaks, the session continues with the next server:
from the same position if that server has the same file, otherwise from the start.
"""

from collections.abc import Callable

import trio

from coord.admin.requests import call_extension
from coord.backup.backup_file import Backup, UnfinishedBackup
from coord_client import Client
from coord_protocol.errors import ConnectionLost
from coord_protocol.extensions.operators import (
    ReadSnapshotRequest,
    ReadSnapshotResponse,
    SnapshotRequest,
    SnapshotResponse,
)
from coord_protocol.requests import OpCode

CHUNK_BYTES = 256 * 1024  # bytes of a snapshot per request; servers send no more at a time
ATTEMPTS = 10  # attempts to read one snapshot completely, while servers replace it or fail

Report = Callable[[int, int], None]
"""A function that gets the number of bytes read so far, and the size of the snapshot."""


async def back_up(client: Client, draft: UnfinishedBackup, report: Report) -> Backup:
    """Save a state with all writes that were committed before this call. `client` must be an operator.

    Raises `BackupError`, `StorageError`, `CoordError`, OSError.
    """
    # If the session moves after this call, the next server also applies all committed entries before it answers.
    await client.sync()
    for _ in range(ATTEMPTS):
        if await _download(client, draft, report):
            return await trio.to_thread.run_sync(draft.finish)
    raise ConnectionLost(
        f"no snapshot could be read completely in {ATTEMPTS} attempts; check `coord status`, and try again"
    )


async def _download(client: Client, draft: UnfinishedBackup, report: Report) -> bool:
    """Let the server write a snapshot, and copy that snapshot. Return False if the server has deleted the snapshot
    meanwhile, or if the session has moved to a server without it."""
    session = client.session
    zxid = SnapshotResponse.decode(await call_extension(session, OpCode.SNAPSHOT, SnapshotRequest().encode())).zxid
    file_id = offset = 0
    while True:
        body = ReadSnapshotRequest(zxid, file_id, offset, CHUNK_BYTES).encode()
        chunk = ReadSnapshotResponse.decode(await call_extension(session, OpCode.READ_SNAPSHOT, body))
        if not chunk.data:
            return False
        # A thread writes, so that a slow disk does not end the session.
        await trio.to_thread.run_sync(draft.write, chunk.offset, chunk.data)
        file_id = chunk.file_id
        offset = chunk.offset + len(chunk.data)
        report(offset, chunk.file_bytes)
        if offset >= chunk.file_bytes:
            return True
