"""Operators' requests for backups: write a snapshot, and read the bytes of its file.

The replies contain all data, regardless of ACLs, and the cluster's secret.
"""

from collections.abc import Mapping

from coord.core.config import PIECE_BYTES
from coord.core.frontend.reply import Handler, Reply
from coord.core.frontend.request import BODY, Request
from coord.core.raft import LogId
from coord.core.replica.context import ReplicaContext
from coord.core.replica.disk_requests import ChunkRead
from coord_protocol.errors import Code
from coord_protocol.extensions.operators import ReadSnapshotRequest, ReadSnapshotResponse, SnapshotResponse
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
        """Reply when a snapshot of the present state is on the disk, or when the disk has not taken it."""
        snapshots = self._context.snapshots
        member = self._context.raft.member

        def on_snapshot(log_id: LogId | None) -> None:
            if log_id is None:
                text = f"member {member} cannot write a snapshot: its disk is full or hangs; make room, or repair it"
                reply.fail(Code.QUOTA_EXCEEDED, text)
            else:
                reply.succeed(SnapshotResponse(log_id.index, snapshots.size).encode())

        snapshots.request(on_snapshot)

    def _read_snapshot(self, request: Request, reply: Reply) -> None:
        """Reply with bytes of a snapshot file when the disk has read them."""
        record = ReadSnapshotRequest.decode(request.frame, BODY)

        def on_read(chunk: ChunkRead) -> None:
            reply.succeed(ReadSnapshotResponse(chunk.id, chunk.size, chunk.offset, chunk.data).encode())

        offset = max(0, record.offset)
        length = max(1, min(record.length, PIECE_BYTES))
        self._context.snapshots.read(record.zxid, record.file_id, offset, length, on_read, self._context.clock.now)
