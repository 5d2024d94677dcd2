"""Minimal disk for snapshots as described in `coord.core.replica.disk_requests`: files in a dict, and immediate
answers unless a test holds them back."""

from itertools import count

import msgspec

from coord.core.raft.types import BEGINNING, Index, LogId
from coord.core.replica.disk_requests import (
    BeginReceive,
    BeginSnapshot,
    ChunkRead,
    CutLog,
    DiskRequest,
    EndSnapshot,
    HistoryAnswer,
    PiecesRead,
    ProofRead,
    ReadChunk,
    ReadHistory,
    ReadPieces,
    ReadProof,
    SnapshotAbandoned,
    SnapshotAnswer,
    SnapshotReceived,
    SnapshotSaved,
    SnapshotWritten,
    WriteHistory,
    WritePiece,
    WriteReceived,
)
from coord.server.storage.history_files import HistoryFiles
from coord.server.storage.memory import MemoryFiles

KEPT = 2


class SnapshotDisk:
    """A disk that keeps two snapshots. A file contains its pieces in msgpack format."""

    def __init__(self, member: int) -> None:
        self.files: dict[LogId, tuple[int, bytes]] = {}
        """Id and content of each file, oldest first."""
        self.cut: list[int] = []
        """Indexes at which the log was cut."""
        self.reads: list[ReadChunk] = []
        self.deleted = Index(0)
        """Answer to requests for proofs: the index up to which the log is deleted."""
        self.directory = MemoryFiles()
        self.history = HistoryFiles(self.directory, 0, 0)
        """The real files of the history, in memory."""
        self.is_full = False
        """Whether snapshots are abandoned."""
        self.cluster_id = 0
        """Cluster id of the snapshot that began last."""
        self.holds: type | None = None
        """Type of the answers that wait for `release`."""
        self._held: list[SnapshotAnswer | HistoryAnswer] = []
        self._ids = count(member * 1000 + 1)
        self._pieces: list[bytes] = []
        self._place: LogId | None = None
        self._received: tuple[int, bytes] = (0, b"")

    def work(self, item: DiskRequest) -> list[SnapshotAnswer | HistoryAnswer]:
        answers = self._carry_out(item)
        if answers and type(answers[0]) is self.holds:
            self._held += answers
            return []
        return answers

    def release(self) -> list[SnapshotAnswer | HistoryAnswer]:
        """Return the answers that were held back, and answer at once from now on."""
        held, self._held, self.holds = self._held, [], None
        return held

    def _carry_out(self, item: DiskRequest) -> list[SnapshotAnswer | HistoryAnswer]:
        match item:
            case WriteHistory():
                return [self.history.write(item)]
            case ReadHistory():
                return [self.history.read(item)]
            case BeginSnapshot(place, cluster_id):
                self.cluster_id = cluster_id
                self._place, self._pieces = place, []
                return []
            case WritePiece() | EndSnapshot() if self.is_full:
                assert self._place is not None
                return [SnapshotAbandoned(self._place, BEGINNING)]
            case WritePiece(data):
                assert self._place is not None
                self._pieces.append(data)
                return [SnapshotWritten(self._place)]
            case EndSnapshot(place):
                assert place == self._place
                data = msgspec.msgpack.encode(self._pieces)
                self._keep(place, next(self._ids), data)
                return [
                    SnapshotSaved(place, len(data), next(iter(self.files)) if len(self.files) == KEPT else BEGINNING)
                ]
            case ReadChunk(requester, place, id_, offset, length):
                self.reads.append(item)
                if place not in self.files:
                    return [ChunkRead(requester, place, 0, 0, 0, b"")]
                found, data = self.files[place]
                if id_ != found:
                    offset = 0
                return [ChunkRead(requester, place, found, len(data), offset, data[offset : offset + length])]
            case BeginReceive(place):
                return [SnapshotReceived(place, *self._so_far(), False, is_start=True)]
            case WriteReceived(place, id_, size, offset, data):
                if id_ != self._received[0]:
                    self._received = (id_, b"")
                assert offset == len(self._received[1])
                self._received = (id_, self._received[1] + data)
                is_whole = len(self._received[1]) == size
                if is_whole:
                    self._keep(place, *self._received)
                return [SnapshotReceived(place, *self._so_far(), is_whole)]
            case ReadPieces(place, offset):
                pieces = msgspec.msgpack.decode(self.files[place][1], type=list[bytes])
                return [PiecesRead(place, [pieces[offset]], offset + 1 if offset + 1 < len(pieces) else 0)]
            case CutLog(before):
                self.cut.append(before)
                return []
            case ReadProof():
                return [ProofRead(item, self.deleted)]

    def _so_far(self) -> tuple[int, int]:
        return self._received[0], len(self._received[1])

    def _keep(self, place: LogId, id_: int, data: bytes) -> None:
        self.files[place] = (id_, data)
        while len(self.files) > KEPT:
            del self.files[next(iter(self.files))]
