"""Snapshot work that a replica requests from its disk, and the answers.

Snapshots are separate files, so this work is not ordered with `Persist` and does not delay the log. It is done in the
order in which it was requested. Answers come back as inputs.

  request            answer
  BeginSnapshot      none; begins a snapshot of our own state
  WritePiece         SnapshotWritten, one for each piece
  EndSnapshot        SnapshotSaved, when the file is durable under its final name
                     The answer to each of these two is SnapshotAbandoned if the disk is full.
  ReadChunk          ChunkRead: bytes of a file, for a lagging member or a client
  BeginReceive       SnapshotReceived: offset from which the file is needed, as a part of it may already be here
  WriteReceived      SnapshotReceived, one for each
  ReadPieces         PiecesRead: pieces of state of a received snapshot, to be loaded
  CutLog             none; deletes log segments that are older than all snapshots
  ReadLogHash        LogHashRead: the log's hash chain at a position; no answer if the log does not have it
  ReadProof          ProofRead: proofs about the history of the log, for a client

A file is identified by the place (log index and term) of its snapshot and by `id`, a random number chosen by the member
that wrote it: snapshots of the same place on two members contain the same state, but not the same bytes.
"""

from collections.abc import Callable

import msgspec

from coord.raft.types import Index, LogId, MemberId
from coord_protocol.extensions import HistoryProof

PIECE_BYTES = 256 * 1024
"""Approximate size of a piece of state, and of the chunks that are read and sent: about a millisecond of work."""


class BeginSnapshot(msgspec.Struct, frozen=True, gc=False):
    """Begin a snapshot. All entry batches up to `log_id` were handed to the disk before. Only one snapshot is written
    at a time."""

    log_id: LogId
    cluster_id: int


class WritePiece(msgspec.Struct, frozen=True, gc=False):
    data: bytes


class EndSnapshot(msgspec.Struct, frozen=True, gc=False):
    log_id: LogId


class ReadChunk(msgspec.Struct, frozen=True, gc=False):
    """Read up to `length` bytes from `offset`. If `id` is not that of our file, read from its beginning."""

    requester: "MemberId | Reader"
    """The member that asked, or the function that answers a client's request. Returned with the answer."""
    log_id: LogId
    id: int
    offset: int
    length: int


class BeginReceive(msgspec.Struct, frozen=True, gc=False):
    """Prepare to receive another member's snapshot file. It replaces a file that is being received."""

    log_id: LogId


class WriteReceived(msgspec.Struct, frozen=True, gc=False):
    """Write bytes of the file `id`, which is `size` bytes long. If the id differs from the previous one, the file
    starts again at offset 0."""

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


class ReadLogHash(msgspec.Struct, frozen=True, gc=False):
    log_id: LogId


class ReadProof(msgspec.Struct, frozen=True, gc=False):
    """Prove something about the log up to `committed`. `old_size`, `zxid`: see `HistoryRequest`."""

    answer: "Callable[[HistoryProof | Index], None]"
    """Called with the proof, or with the index up to which the log that it needs is deleted."""
    committed: Index
    old_size: int
    zxid: int


SnapshotWork = (
    BeginSnapshot
    | WritePiece
    | EndSnapshot
    | ReadChunk
    | BeginReceive
    | WriteReceived
    | ReadPieces
    | CutLog
    | ReadLogHash
    | ReadProof
)


class LogHashRead(msgspec.Struct, frozen=True, gc=False):
    log_id: LogId
    log_hash: bytes


class ProofRead(msgspec.Struct, frozen=True, gc=False):
    """Answer to `question`: the proof, or the index up to which the log that it needs is deleted."""

    question: ReadProof
    proof: HistoryProof | Index


class SnapshotWritten(msgspec.Struct, frozen=True, gc=False):
    """Another piece is written, but not necessarily durable. There is room for one more."""

    log_id: LogId


class SnapshotSaved(msgspec.Struct, frozen=True, gc=False):
    """The snapshot is durable under its final name."""

    log_id: LogId
    size: int
    keeps_from: LogId
    """Place of the older of the two snapshots that are kept. This disk does not need the log before it. BEGINNING while
    there is only one snapshot."""


class SnapshotAbandoned(msgspec.Struct, frozen=True, gc=False):
    """The disk is full. What was written of the snapshot is deleted."""

    log_id: LogId


class ChunkRead(msgspec.Struct, frozen=True, gc=False):
    """Bytes that were requested with `ReadChunk`; `size` is the size of the file. No data and size 0 mean that the file
    no longer exists."""

    requester: "MemberId | Reader"
    log_id: LogId
    id: int
    size: int
    offset: int
    data: bytes


class SnapshotReceived(msgspec.Struct, frozen=True, gc=False):
    """State of the received file: all bytes before `offset` are here. `is_whole`: the file is complete, checked,
    durable and has its final name.

    An id of 0 means that nothing is here yet. A file that cannot be used is deleted: `offset` is 0 again, and `refusal`
    contains the reason.
    """

    log_id: LogId
    id: int
    offset: int
    is_whole: bool
    refusal: str = ""
    is_start: bool = False
    """Whether this answers `BeginReceive`. Answers to earlier writes may still arrive before it."""


class PiecesRead(msgspec.Struct, frozen=True, gc=False):
    """Pieces of state. `next_offset` is 0 after the last piece."""

    log_id: LogId
    pieces: list[bytes]
    next_offset: int


Reader = Callable[[ChunkRead], None]
"""Callback for bytes of a snapshot file that the disk has read for a client."""

SnapshotAnswer = (
    SnapshotWritten
    | SnapshotSaved
    | SnapshotAbandoned
    | ChunkRead
    | SnapshotReceived
    | PiecesRead
    | LogHashRead
    | ProofRead
)
