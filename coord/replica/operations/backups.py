"""Backup requests of operators: read the bytes of a snapshot file, and the log entries applied since.

Both contain all data, regardless of ACLs, and the cluster's secret. The log is read from memory, so it reaches back to
the newest snapshot and somewhat further (`retained_log_bytes`).
"""

from coord.frontend.connection import BODY, Connection
from coord.frontend.replies import ReplyQueue
from coord.raft import Raft
from coord.raft.types import Index, LogId, Term
from coord.replica.snapshots.disk_work import PIECE_BYTES, ChunkRead
from coord.replica.snapshots.writer import SnapshotWriter
from coord.tree.machine import Machine
from coord_protocol.extensions import (
    LoggedBatch,
    ReadLogRequest,
    ReadLogResponse,
    ReadSnapshotRequest,
    ReadSnapshotResponse,
    check_of_batch,
)

MAX_READ_BYTES = 1 << 20
"""Size limit for log data in one answer, unless a single entry batch is longer: a few milliseconds of work."""


class BackupRequests:
    def __init__(self, raft: Raft, machine: Machine, snapshots: SnapshotWriter, replies: ReplyQueue) -> None:
        self._raft = raft
        self._machine = machine
        self._snapshots = snapshots
        self._replies = replies

    def read_snapshot(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Read bytes of a snapshot file. Answered when the disk has read them."""
        request = ReadSnapshotRequest.decode(frame, BODY)
        now = self._raft.now
        slot = self._replies.expect(connection, xid)

        def answered(read: ChunkRead) -> None:
            self._replies.succeed(slot, ReadSnapshotResponse(read.id, read.size, read.offset, read.data).encode())

        offset, length = max(0, request.offset), max(1, min(request.length, PIECE_BYTES))
        self._snapshots.read(request.zxid, request.file_id, offset, length, answered, now)

    def read_log(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Read entry batches of the log. Answered immediately."""
        request = ReadLogRequest.decode(frame, BODY)
        log_id = LogId(Index(request.zxid), Term(request.term))
        self._replies.settle_at_once(connection, xid, self._following(log_id, request.max_bytes).encode())

    def _following(self, log_id: LogId, max_bytes: int) -> ReadLogResponse:
        applied, cluster, log = self._machine.applied_index, self._machine.cluster, self._raft.log
        # Entries that are in the log but not applied yet may still be removed.
        is_held = log_id.index <= applied and log.ends_batch_at(log_id)
        batches = []
        if is_held and log_id.index < applied:
            for batch in log.following(log_id.index, max(1, min(max_bytes, MAX_READ_BYTES))):
                if batch.last <= applied:
                    check = check_of_batch(batch.first, batch.count, batch.term, batch.is_configuration, batch.data)
                    batches.append(
                        LoggedBatch(batch.first, batch.count, batch.term, batch.is_configuration, batch.data, check)
                    )
        return ReadLogResponse(0 if cluster is None else cluster.id, is_held, applied, batches)
