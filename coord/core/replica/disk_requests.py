"""Requests of a replica to its disk, apart from writes to the log, and the answers.

Most requests concern snapshots, which are separate files, so the requests are not ordered with `Persist`, and do not
delay the log. The disk executes them in order. Its answers come back as inputs of the replica.

  request            answer
  BeginSnapshot      none; begins a snapshot of this member's state
  WritePiece         SnapshotWritten, one for each piece
  EndSnapshot        SnapshotSaved, when the file is durable under its final name
                     If the disk is full, the answer to WritePiece and to EndSnapshot is SnapshotAbandoned.
  ReadChunk          ChunkRead: bytes of a file, for a lagging member or a client
  BeginReceive       SnapshotReceived: offset from which the file is needed; the disk may have a part of it already
  WriteReceived      SnapshotReceived, one for each write
  ReadPieces         PiecesRead: pieces of state of a received snapshot, to be loaded
  CutLog             none; deletes log segments that are older than all snapshots
  ReadProof          ProofRead: a proof about the log, for a client
  WriteHistory       HistoryWritten, when the files of the history of changes are durable, or after an error
  ReadHistory        HistoryRead: the content of such a file

A snapshot file is identified by its log position (index and term) and by `id`, a random number chosen by the member
that wrote it. The id is needed because two members' snapshots of the same log position contain the same state, but not
the same bytes.
"""

from collections.abc import Callable, Sequence

import msgspec

from coord.core.raft.types import Index, LogId, MemberId
from coord.core.state.history.changes import HistorySegment
from coord.core.state.history.files import FileHead
from coord_protocol.extensions.operators import LogProof


class BeginSnapshot(msgspec.Struct, frozen=True, gc=False):
    """Begin a snapshot. All entry batches up to `log_id` were handed to the disk before. Only one snapshot is written
    at a time."""

    log_id: LogId
    cluster_id: int


class WritePiece(msgspec.Struct, frozen=True, gc=False):
    """Append a piece of the state to the snapshot that is being written."""

    data: bytes


class EndSnapshot(msgspec.Struct, frozen=True, gc=False):
    """Complete the snapshot at `log_id`, and make it durable under its final name."""

    log_id: LogId


class ReadChunk(msgspec.Struct, frozen=True, gc=False):
    """Read up to `length` bytes from `offset` of the snapshot file at `log_id`. If this member's file has another id
    than `id`, read from the beginning of the file."""

    requester: MemberId | OnChunk
    """The member that asked, or the function that answers a client's request. Returned with the answer."""
    log_id: LogId
    id: int
    offset: int
    length: int


class BeginReceive(msgspec.Struct, frozen=True, gc=False):
    """Prepare to receive another member's snapshot file. A partly received file of another log position is deleted."""

    log_id: LogId


class WriteReceived(msgspec.Struct, frozen=True, gc=False):
    """Write received bytes of the snapshot file `id`, which is `size` bytes long in total. When the source sends a file
    with another id, the writes start again at offset 0."""

    log_id: LogId
    id: int
    size: int
    offset: int
    data: bytes


class ReadPieces(msgspec.Struct, frozen=True, gc=False):
    """Read pieces of state from the received file, starting at `offset` (0 for the first): at least one piece, about
    PIECE_BYTES in total."""

    log_id: LogId
    offset: int


class CutLog(msgspec.Struct, frozen=True, gc=False):
    """Delete log segments that end at `before` or earlier."""

    before: Index


class ReadProof(msgspec.Struct, frozen=True, gc=False):
    """Compute the proof that a client has requested about the log up to `committed`. `ProveRequest` describes
    `old_size`."""

    answer: Callable[[LogProof | Index], None]
    """Called with the proof. If the proof needs deleted entries, it is called with the last deleted index instead."""
    committed: Index
    old_size: int


class HistoryFile(msgspec.Struct, frozen=True, gc=False):
    """A file of the history of changes."""

    head: FileHead
    body: bytes


class WriteHistory(msgspec.Struct, frozen=True, gc=False):
    """Remove the `obsolete` files of the history, then write `file` or thin files, and measure the free space."""

    obsolete: list[FileHead]
    file: HistoryFile | None

    to_thin: Sequence[FileHead] = ()
    """Consecutive files. The first is replaced by one file with all their changes, without the large parts."""


class ReadHistory(msgspec.Struct, frozen=True, gc=False):
    """Read a file of the history."""

    head: FileHead


DiskRequest = (
    BeginSnapshot
    | WritePiece
    | EndSnapshot
    | ReadChunk
    | BeginReceive
    | WriteReceived
    | ReadPieces
    | CutLog
    | ReadProof
    | WriteHistory
    | ReadHistory
)


class ProofRead(msgspec.Struct, frozen=True, gc=False):
    """Answer to `question`. If the proof needs deleted entries, `proof` is the last deleted index instead."""

    question: ReadProof
    proof: LogProof | Index


class SnapshotWritten(msgspec.Struct, frozen=True, gc=False):
    """The disk has written one more piece, which is not necessarily durable yet. The writer may send the next piece."""

    log_id: LogId


class SnapshotSaved(msgspec.Struct, frozen=True, gc=False):
    """The snapshot is durable under its final name."""

    log_id: LogId
    size: int
    keeps_from: LogId
    """Log position of the older of the two snapshots that the disk keeps. The log before that position is no longer
    needed. BEGINNING while there is only one snapshot."""


class SnapshotAbandoned(msgspec.Struct, frozen=True, gc=False):
    """The disk is full, and has deleted the unfinished snapshot. It may have deleted the older snapshot too."""

    log_id: LogId
    keeps_from: LogId
    """The disk keeps no snapshot and needs no log before this position; BEGINNING if the log must stay."""


class ChunkRead(msgspec.Struct, frozen=True, gc=False):
    """Bytes that were requested with `ReadChunk`; `size` is the size of the file. No data and size 0 mean that the file
    no longer exists."""

    requester: MemberId | OnChunk
    log_id: LogId
    id: int
    size: int
    offset: int
    data: bytes


class SnapshotReceived(msgspec.Struct, frozen=True, gc=False):
    """Progress of the snapshot file that is being received: the disk has all bytes before `offset`. `is_whole`: the
    file is complete, checked, durable and has its final name.

    An id of 0 means that the disk has no part of the file yet. A file that cannot be used is deleted: `offset` is 0
    again, and `refusal` contains the reason.
    """

    log_id: LogId
    id: int
    offset: int
    is_whole: bool
    refusal: str = ""
    is_start: bool = False
    """Whether this is the answer to `BeginReceive`. Answers to the writes of an earlier transfer may still arrive
    before that answer."""


class PiecesRead(msgspec.Struct, frozen=True, gc=False):
    """Answer to `ReadPieces`. `next_offset` is the offset for the next request, or 0 after the last piece."""

    log_id: LogId
    pieces: list[bytes]
    next_offset: int


class HistoryWritten(msgspec.Struct, frozen=True, gc=False):
    """Answer to `WriteHistory`. `error` is "" unless the file was not stored, or an obsolete file remains."""

    is_stored: bool
    free_bytes: int
    error: str

    thinned: FileHead | None = None
    """The file that has the changes of `to_thin`; None if it was not written."""


class HistoryRead(msgspec.Struct, frozen=True, gc=False):
    """Answer to `ReadHistory`. `body` is None if the file could not be read."""

    body: bytes | None
    segments: Sequence[HistorySegment] = ()

    is_damaged: bool = False
    """Whether a later read would fail too."""

    is_disk_error: bool = False
    """Whether the disk has reported an error, which may be temporary."""


HistoryAnswer = HistoryWritten | HistoryRead

OnChunk = Callable[[ChunkRead], None]
"""Callback for bytes of a snapshot file that the disk has read for a client."""

SnapshotAnswer = (
    SnapshotWritten | SnapshotSaved | SnapshotAbandoned | ChunkRead | SnapshotReceived | PiecesRead | ProofRead
)
