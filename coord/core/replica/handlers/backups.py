"""Operators' requests for backups: write a snapshot, read the bytes of its file, and read the log behind it.

The replies contain all data, regardless of ACLs, and the cluster's secret. The log is read from memory, so it reaches
back to the newest snapshot and somewhat further (`ReplicaConfig.retained_log_bytes`).
"""

from collections.abc import Mapping
from typing import Annotated, Final

from coord.core.config import PIECE_BYTES
from coord.core.frontend.reply import Handler, Reply
from coord.core.frontend.request import BODY, Request
from coord.core.limits import Limit
from coord.core.raft.types import Index, LogId, Term
from coord.core.replica.context import ReplicaContext
from coord.core.replica.disk_requests import ChunkRead
from coord_protocol.extensions import (
    LoggedBatch,
    ReadLogRequest,
    ReadLogResponse,
    ReadSnapshotRequest,
    ReadSnapshotResponse,
    SnapshotResponse,
    check_of_batch,
)
from coord_protocol.requests import OpCode

MAX_READ_BYTES: Final[Annotated[int, Limit(is_scaled=True)]] = 1 << 20
"""Size limit for the log data in one reply, unless a single entry batch is longer: a few milliseconds of work."""


class BackupRequests:
    """The handlers of the requests that `coord snapshot` and `coord backup` send."""

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        self.handlers: Mapping[int, Handler] = {
            OpCode.SNAPSHOT: self._snapshot,
            OpCode.READ_SNAPSHOT: self._read_snapshot,
            OpCode.READ_LOG: self._read_log,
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

    def _read_log(self, request: Request, reply: Reply) -> None:
        """Reply with the applied entry batches that follow a position of the log."""
        asked = ReadLogRequest.decode(request.frame, BODY)
        reply.succeed(self._following(LogId(Index(asked.zxid), Term(asked.term)), asked.max_bytes).encode())

    def _following(self, log_id: LogId, max_bytes: int) -> ReadLogResponse:
        applied, cluster = self._context.machine.applied_index, self._context.machine.cluster
        log = self._context.raft.log
        # Entries that are in the log, but not applied yet, may still be removed.
        is_held = log_id.index <= applied and log.ends_batch_at(log_id)
        batches = []
        if is_held and log_id.index < applied:
            for batch in log.following(log_id.index, max(1, min(max_bytes, MAX_READ_BYTES))):
                if batch.last <= applied:
                    fields = batch.first, batch.count, batch.term, batch.is_configuration, batch.data
                    batches.append(LoggedBatch(*fields, check_of_batch(*fields)))
        return ReadLogResponse(0 if cluster is None else cluster.id, is_held, applied, batches)
