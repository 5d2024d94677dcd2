"""Receive and install another member's snapshot, when this server lags so far behind that the log entries it needs are
deleted.

  offered     the leader announces the log position of its snapshot (`raft.follower`)
  asked       the disk checks which part of that file it already has: after a crash the transfer continues
  fetched     this member requests a part of the file at a time (`pacing`); entries still arrive
  loaded      the file is complete, checked and durable; its state is built beside the old state, a piece per turn
  installed   log and state are replaced in one turn

A snapshot contains only committed entries, so a snapshot from any member stays valid. A transfer that makes progress is
therefore not aborted when another leader offers another snapshot. If the transfer makes no progress, the next offer is
accepted. If the file turns out to be damaged or unusable, the next offer is accepted only after `REFUSAL_PAUSE`.
"""

from collections.abc import Callable
from typing import Annotated, Final

from coord.core.config import ReplicaConfig
from coord.core.limits import Limit
from coord.core.raft import Raft
from coord.core.raft.follower import Follower
from coord.core.raft.types import BEGINNING, MemberId
from coord.core.replica.disk_requests import (
    BeginReceive,
    DiskRequest,
    PiecesRead,
    ReadPieces,
    SnapshotReceived,
    WriteReceived,
)
from coord.core.replica.messages import FetchSnapshot, SnapshotChunk
from coord.core.replica.reporting.events import ContentRefused, Event
from coord.core.replica.snapshots.pacing import Pace
from coord.core.state.replicated_state import ReplicatedState
from coord.core.state.snapshots import Loader

CHUNKS_UNDER_WAY: Final[Annotated[int, Limit(smallest=1)]] = 4
"""Maximum number of chunks that are requested from the source and not yet written to the disk."""

REFUSAL_PAUSE = 10.0  # seconds; a whole file was transferred in vain, and the next file may be no better


class SnapshotInstaller:
    """Fetches the snapshot that the leader offers, and loads its state."""

    def __init__(self, config: ReplicaConfig, raft: Raft, on_event: Callable[[Event], None]) -> None:
        self._on_event = on_event
        self._feature_level = config.feature_level
        self._chunk_bytes = config.snapshot_piece_bytes
        self._resend_timeout = config.resend_after
        self._raft = raft
        self.is_under_way = False
        """Whether a snapshot is being received or loaded."""
        self.log_id = BEGINNING
        """Log position of the snapshot that is being received; BEGINNING between two transfers."""
        self.source = MemberId(0)
        """Member that sends the snapshot. Valid only while `is_under_way`."""
        self._file_id = 0
        """Id of the snapshot file; 0 if not known yet."""
        self.size = 0
        """Size of the snapshot file in bytes; 0 if not known yet."""
        self.written = 0
        """Bytes of the file that this member's disk has."""
        self._arrived = 0
        """Contiguous bytes that have arrived, from the beginning of the file."""
        self._requested = 0
        """File offset of the end of the last requested chunk."""
        self._pace = Pace(CHUNKS_UNDER_WAY * self._chunk_bytes)
        self._requested_from = 0
        """Offset in the file at which the latest request begins."""
        self._is_fetching = False
        self._progress_at = 0.0
        """Time at which the transfer last made progress."""
        self._requested_at = 0.0
        """Time of the latest request."""
        self._paused_until = float("-inf")
        """No offer is accepted before this time, because a snapshot was refused."""
        self._loader: Loader | None = None
        """Builds the state from the snapshot's pieces; None until the file is complete."""
        self.is_read = False
        """Whether the loader has all pieces."""
        self.work: list[DiskRequest] = []
        """Requests for the disk that `take_work` has not returned yet."""

    # The turn

    def tick(self, now: float) -> None:
        """Accept the leader's snapshot offer, if there is one and no transfer makes progress."""
        role = self._raft.role
        offer = role.offer if isinstance(role, Follower) else None
        if self.is_under_way:
            if self.log_id.index <= self._raft.commit_index:
                self._reset()  # the log caught up without the snapshot
            elif self._loader is not None or now < self._progress_at + 2 * self._resend_timeout:
                return
        if offer is None or now < self._paused_until:
            return

        self._reset()
        self._pace = Pace(CHUNKS_UNDER_WAY * self._chunk_bytes)
        self.source, self.log_id = offer
        self.is_under_way = True
        self._progress_at = now
        self.work.append(BeginReceive(self.log_id))

    def take_fetches(self, now: float) -> list[FetchSnapshot]:
        """Return the requests to send to `source`."""
        if not self._is_fetching:
            return []

        if now >= max(self._requested_at, self._progress_at) + self._resend_timeout:
            self._requested = self._arrived  # requests or answers were lost
            self._requested_at = now
        assert self.written <= self._arrived <= self._requested, "a byte is written only after it has arrived"

        # The size of the file is not known before the first chunk.
        end = self.size or self._arrived + self._chunk_bytes
        limit = min(self.written + CHUNKS_UNDER_WAY * self._chunk_bytes, end)

        # Wait until the previous request is answered, and until the disk has caught up.
        if self._requested > self._arrived or self._requested >= limit:
            return []

        # Request as many bytes as the pace allows, in chunks.
        self._requested_from = self._requested
        self._requested_at = now
        fetches = []
        limit = min(limit, self._requested + self._pace.ask(now))
        while self._requested < limit:
            length = min(self._chunk_bytes, limit - self._requested)
            fetches.append(FetchSnapshot(self.log_id, self._file_id, self._requested, length))
            self._requested += length
        return fetches

    def take_work(self) -> list[DiskRequest]:
        work = self.work
        self.work = []
        return work

    def next_deadline(self) -> float:
        return max(self._requested_at, self._progress_at) + self._resend_timeout if self._is_fetching else float("inf")

    def take_state(self) -> ReplicatedState | None:
        """Return the state at `log_id` once it is loaded; this ends the installation. Called once per turn while
        `is_read`."""
        assert self._loader is not None, "the state is taken only after all pieces were read"
        state = self._loader.finish_some()
        if state is not None:
            self._reset()
        return state

    # Answers of the disk and of the source

    def on_received(self, received: SnapshotReceived, now: float) -> None:
        """Handle the disk's answer about the received file."""
        if received.log_id != self.log_id or self._loader is not None:
            return
        if received.refusal:
            self._on_event(ContentRefused(self.source, received.refusal))
            self._paused_until = now + REFUSAL_PAUSE
            self._reset()
            return

        if received.is_whole:
            self._is_fetching = False
            self._progress_at = now
            self._loader = Loader(self._feature_level)
            self.work.append(ReadPieces(self.log_id, 0))
        elif received.is_start:
            # Resume after the bytes that the disk already has.
            self._is_fetching = True
            self._progress_at = now
            self._file_id = received.id
            self.written = self._arrived = self._requested = received.offset
        elif self._is_fetching and received.id == self._file_id and self.written < received.offset <= self._arrived:
            # An answer beyond `_arrived` is for an earlier transfer of the same file.
            self._progress_at = now
            self.written = received.offset

    def on_chunk(self, sender: MemberId, chunk: SnapshotChunk, now: float) -> None:
        """Handle a chunk of the file. A chunk that does not follow the previous chunk is dropped and requested again
        later."""
        if sender != self.source or chunk.log_id != self.log_id or not self._is_fetching:
            return
        if not chunk.size:
            self._reset()  # the source has deleted the file; there will be another offer
            return

        # Another file for the same log position has other bytes, so the transfer starts at offset 0.
        if chunk.id != self._file_id:
            if chunk.offset:
                return
            self._file_id = chunk.id
            self.written = self._arrived = 0
            self._requested = len(chunk.data)
        if chunk.offset != self._arrived:
            return

        self.size = chunk.size
        self._arrived += len(chunk.data)
        self._requested = max(self._requested, self._arrived)
        if self._arrived >= min(self._requested, self.size):
            self._pace.on_answer(self._arrived - self._requested_from, now)
        self.work.append(WriteReceived(self.log_id, chunk.id, chunk.size, chunk.offset, chunk.data))

    def on_pieces(self, read: PiecesRead) -> None:
        """Handle pieces of the state that the disk has read."""
        if read.log_id != self.log_id or self._loader is None:
            return
        assert not self.is_read, "pieces are read once"
        for piece in read.pieces:
            self._loader.add(piece)
        if read.next_offset:
            self.work.append(ReadPieces(self.log_id, read.next_offset))
        else:
            self.is_read = True

    def _reset(self) -> None:
        self.log_id = BEGINNING
        self.is_under_way = False
        self._is_fetching = self.is_read = False
        self._loader = None
        self._file_id = self.size = self.written = self._arrived = self._requested = 0
