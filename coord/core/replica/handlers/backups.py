"""Operators' requests for backups: write a snapshot, and read the bytes of its file.

The replies contain all data, regardless of ACLs, and the cluster's secret.
"""

from collections.abc import Mapping

from coord.core.config import PIECE_BYTES
from coord.core.frontend.reply import Handler, Reply
from coord.core.frontend.request import BODY, Request
from coord.core.replica.context import ReplicaContext
from coord.core.replica.disk_requests import ChunkRead
from coord_protocol.extensions import ReadSnapshotRequest, ReadSnapshotResponse, SnapshotResponse
from coord_protocol.requests import OpCode


class BackupRequests:
    """The handlers of the requests that `coord admin snapshot` and `coord backup` send."""

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        self.handlers: Mapping[int, Handler] = {
            OpCode.SNAPSHOT: self._snapshot,
            OpCode.READ_SNAPSHOT: self._read_snapshot,
        }

    def _snapshot(self, request: Request, reply: Reply) -> None:
        """Reply when a snapshot of the present state is on the disk."""
        snapshots = self._context.snapshots
        snapshots.request(lambda log_id: reply.succeed(SnapshotResponse(log_id.index, snapshots.size).encode()))

    def _read_snapshot(self, request: Request, reply: Reply) -> None:
        """Reply with bytes of a snapshot file when the disk has read them."""
        asked = ReadSnapshotRequest.decode(request.frame, BODY)

        def on_read(chunk: ChunkRead) -> None:
            reply.succeed(ReadSnapshotResponse(chunk.id, chunk.size, chunk.offset, chunk.data).encode())

        offset, length = max(0, asked.offset), max(1, min(asked.length, PIECE_BYTES))
        self._context.snapshots.read(asked.zxid, asked.file_id, offset, length, on_read, self._context.clock.now)
