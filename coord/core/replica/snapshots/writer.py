"""Write snapshots of this server's state, and send them to lagging members.

A snapshot is the state at the end of an entry batch. The writer first makes a frozen view of the state
(`coord.core.state.snapshots`). That takes several turns, in which no entry is applied. The writer then encodes the
view, at most one piece per turn, after the clients of that turn were answered and with a pause between pieces. This
costs about a millisecond per turn, however large the state is. When the snapshot is durable under its final name, the
log on disk is deleted up to the older of the two kept snapshots, and the log in memory is shortened.

A snapshot begins when `snapshots.log_bytes` of the log were applied since the previous snapshot. If the previous
snapshot is larger than that, its size is the limit, so snapshots never cost more than the log itself. `request` begins
a snapshot at once.

The history of changes up to the snapshot is stored first, because a restart applies only the log after the snapshot.

While a member fetches the newest snapshot, no new snapshot begins, because the log after the fetched snapshot must
still exist when the transfer is complete. The exception: the log has grown to four times the usual limit.
"""

from collections.abc import Callable
from itertools import islice
from math import inf
from typing import Annotated, Final, NamedTuple

from coord.core.config import ReplicaConfig
from coord.core.durations import Durations
from coord.core.limits import Limit
from coord.core.raft import Raft
from coord.core.raft.log import COMMITTED
from coord.core.raft.types import BATCH_OVERHEAD_BYTES, BEFORE_FIRST, BEGINNING, Index, LogId, MemberId
from coord.core.replica.disk_requests import (
    BeginSnapshot,
    ChunkRead,
    CutLog,
    DiskRequest,
    EndSnapshot,
    OnChunk,
    ReadChunk,
    SnapshotAbandoned,
    SnapshotSaved,
    WritePiece,
)
from coord.core.replica.messages import FetchSnapshot, SnapshotChunk
from coord.core.replica.reporting.events import Event, SnapshotTaken
from coord.core.state.machine import Machine
from coord.core.state.snapshots import FrozenState

PIECES_UNDER_WAY: Final[Annotated[int, Limit(smallest=1)]] = 8
"""Pieces that the disk has not written yet; limits the memory that a snapshot needs."""

TRANSFER_TIMEOUT = 2.0  # seconds after a member's last request for a chunk until the transfer counts as aborted
MAX_LOG_GROWTH_FACTOR: Final[Annotated[int, Limit(smallest=2)]] = 4
"""Multiple of the usual log size at which a snapshot begins even while a member fetches the newest snapshot.

With 1, no snapshot would wait for a transfer, and a member on a slow link would fetch one snapshot after another."""
MAX_COMPACTED_BATCHES: Final[Annotated[int, Limit(smallest=1)]] = 5000
"""Entry batches that one turn removes from the log in memory: a millisecond of work."""

RETRY_AFTER = 5.0  # seconds until the next attempt, after a snapshot did not fit on the disk

CLIENTS = MemberId(0)
"""Key for clients in `fetched_at`; no member has this id."""

Waiter = Callable[[LogId | None], None]
"""Callback for a durable snapshot that contains everything applied before it was requested. It gets None if the disk
is full or hangs."""


class _Current(NamedTuple):
    """The snapshot that is being written, or else the snapshot that was written or installed last."""

    log_id: LogId
    begun_at: float = 0.0
    log_bytes: int = 0
    """Bytes of the log between the previous snapshot and this one. They stop counting towards the next snapshot only
    when this snapshot is durable."""
    waiters: tuple[Waiter, ...] = ()
    """Waiters that the snapshot will serve."""


class SnapshotWriter:
    """Decides when this member takes a snapshot, encodes it piece by piece, and reads snapshot files for other members
    and for backups."""

    def __init__(
        self, config: ReplicaConfig, raft: Raft, machine: Machine, newest: LogId, on_event: Callable[[Event], None]
    ) -> None:
        self._config = config
        self._raft = raft
        self._machine = machine
        self._on_event = on_event
        self.newest = newest
        """Log position of the newest snapshot; BEGINNING if this member has no snapshot."""
        self.size = 0
        """Size of the newest snapshot in bytes; 0 if this process did not write it."""
        self.durations = Durations()
        """Times from the beginning of a snapshot until it was durable."""
        self._log_bytes = 0
        """Bytes of the entry batches applied, and of the values stored, since the newest snapshot."""
        self._current = _Current(newest)
        self._frozen: FrozenState | None = None
        """View of the state that is being encoded; None if no snapshot is being encoded."""
        self.is_freezing = False
        """Whether the state is being copied into the frozen view. No entry batch may be applied meanwhile."""
        self._pieces_under_way = 0
        self._next_piece_at = -inf
        self._is_ending = False
        """Whether all pieces are encoded, and the writer waits for `SnapshotSaved`."""
        self._retry_at = -inf
        """Earliest time for the next snapshot, after an attempt has found the disk full."""
        self._compact_until = newest.index
        """Index up to which entries may be removed from the log in memory; BEFORE_FIRST if there is nothing to remove.
        The log that was loaded from the disk begins before the newest snapshot."""
        self._kept_bytes = config.retained_log_bytes
        """Bytes of the log that stay in memory after a snapshot, so that a member that lags a little gets entries
        instead of the whole snapshot."""
        self._waiting: list[Waiter] = []
        """Waiters that need a snapshot which has not begun yet."""
        self.fetched_at: dict[MemberId, float] = {}
        """Time when each member last requested a chunk of a snapshot. All clients share the key `CLIENTS`."""
        self._work: list[DiskRequest] = []
        self.chunks: list[tuple[MemberId, SnapshotChunk]] = []
        """Chunks of snapshot files to send in this turn, each with its receiver."""
        self._previous = newest
        """Log position of the previous snapshot, which the disk also keeps. Equal to `newest` if no previous snapshot
        is known."""
        self.is_idle = False
        """Whether `take_work` has nothing to do until the log grows further, or until a request arrives."""

    def count_applied(self, size: int) -> None:
        """Count an applied entry batch of `size` bytes."""
        assert not self.is_freezing, "the state does not change while it is copied"
        self._log_bytes += size
        if self._log_bytes >= self._config.snapshots.log_bytes:
            self.is_idle = False

    def count_stored(self, values: dict[bytes, bytes]) -> None:
        """Count local values (`Persist.values`) towards the next snapshot. They fill the log's files as entries do, and
        these files can be deleted only after a snapshot."""
        if size := sum(len(key) + len(value) for key, value in values.items() if key != COMMITTED):
            self._log_bytes += max(size, BATCH_OVERHEAD_BYTES)
            self.is_idle = False

    def request(self, waiter: Waiter) -> None:
        """Call `waiter` when a durable snapshot contains everything that is applied now. If the newest snapshot lacks
        applied entries, a new snapshot begins, unless the last attempt has just failed."""
        if self._machine.applied_index <= self.newest.index:
            waiter(self.newest)
        elif self._raft.now < self._retry_at:
            waiter(None)
        else:
            self._waiting.append(waiter)
            self.is_idle = False

    # Snapshot files for other members and for operators

    def read_for_member(self, member: MemberId, fetch: FetchSnapshot, now: float) -> None:
        """Send bytes of a snapshot file to a member as soon as the disk has read them."""
        self.fetched_at[member] = now
        self._work.append(ReadChunk(member, fetch.log_id, fetch.id, fetch.offset, fetch.length))
        self.is_idle = False

    def read(self, index: int, id_: int, offset: int, length: int, on_read: OnChunk, now: float) -> None:
        """Read bytes of the newest or the previous snapshot file for a client. While clients read, the next snapshot is
        delayed, as it is for `read_for_member`."""
        self.fetched_at[CLIENTS] = now
        if index == self.newest.index:
            log_id = self.newest
        elif index == self._previous.index:
            log_id = self._previous
        else:
            log_id = BEGINNING
        self._work.append(ReadChunk(on_read, log_id, id_, offset, length))
        self.is_idle = False

    def on_read(self, read: ChunkRead) -> None:
        """Pass bytes that the disk has read to the client or the member that requested them."""
        if callable(read.requester):
            read.requester(read)
        else:
            chunk = SnapshotChunk(read.log_id, read.id, read.size, read.offset, read.data)
            self.chunks.append((read.requester, chunk))

    def take_chunks(self) -> list[tuple[MemberId, SnapshotChunk]]:
        chunks = self.chunks
        self.chunks = []
        return chunks

    # One step per turn

    def next_deadline(self, now: float) -> float:
        """Return the time at which `take_work` has work even without input."""
        if self._work or self._compact_until or self.is_freezing:
            return now
        if self._frozen is not None:
            return self._next_piece_at if self._may_write_piece else inf
        return now if self._is_due(now) else inf

    def take_work(self, now: float) -> list[DiskRequest]:
        """Take the next step of the snapshot and of the log's compaction. Return the new requests for the disk."""
        if self._frozen is None:
            if self._is_due(now):
                self._begin(now)
        elif self.is_freezing:
            self._continue_freezing(self._frozen)
        elif now >= self._next_piece_at and self._may_write_piece:
            self._next_piece_at = now + self._config.snapshot_piece_pause
            self._write_next_piece(self._frozen)
        if self._compact_until:
            self._compact_some()

        is_busy = self._frozen is not None or self._is_ending or self._waiting or self._compact_until
        self.is_idle = not is_busy and self._log_bytes < self._config.snapshots.log_bytes
        work = self._work
        self._work = []
        return work

    @property
    def _may_write_piece(self) -> bool:
        has_history = self._machine.history.is_stored_or_failing(self._current.log_id.index)
        return has_history and self._pieces_under_way < PIECES_UNDER_WAY

    def _is_due(self, now: float) -> bool:
        """Return whether to begin a snapshot now."""
        if not self._waiting and self._log_bytes < self._config.snapshots.log_bytes:
            return False
        if self._is_ending or now < self._retry_at:
            return False
        if self._waiting:
            return True

        # Wait until the log is as large as the last snapshot, so that snapshots cost no more than the log.
        threshold_bytes = max(self._config.snapshots.log_bytes, self.size)
        if self._log_bytes < threshold_bytes or self._machine.applied_index == self.newest.index:
            return False
        return not self.is_being_fetched(now) or self._log_bytes >= MAX_LOG_GROWTH_FACTOR * threshold_bytes

    def is_being_fetched(self, now: float) -> bool:
        """Return whether a member or a client is reading a snapshot file."""
        return now < max(self.fetched_at.values(), default=-inf) + TRANSFER_TIMEOUT

    def _begin(self, now: float) -> None:
        """Start a snapshot at the applied index: flush the history, begin to copy the state, and tell the disk."""
        assert not self._pieces_under_way, "only one snapshot is written at a time"
        machine = self._machine
        index = Index(machine.applied_index)
        log_id = LogId(index, self._raft.log.term_at(index))
        machine.history.flush(index, machine.time_ms)
        self._frozen = FrozenState(machine)
        self._continue_freezing(self._frozen)

        self._current = _Current(log_id, now, self._log_bytes, tuple(self._waiting))
        self._waiting = []
        cluster = machine.cluster
        self._work.append(BeginSnapshot(self._current.log_id, cluster.id if cluster is not None else 0))

    def _continue_freezing(self, frozen: FrozenState) -> None:
        frozen.copy_some()
        self.is_freezing = not frozen.is_whole

    def _write_next_piece(self, frozen: FrozenState) -> None:
        piece = frozen.next_piece(self._config.snapshot_piece_znodes, self._config.snapshot_piece_bytes)
        if piece is None:
            self._frozen = None
            self._is_ending = True
            self._work.append(EndSnapshot(self._current.log_id))
        else:
            assert self._pieces_under_way < PIECES_UNDER_WAY, "a piece is encoded only if the disk's queue has room"
            self._pieces_under_way += 1
            self._work.append(WritePiece(piece))

    def _compact_some(self) -> None:
        """Remove some of the oldest entry batches from the log in memory, or end the compaction.

        The newest entries stay, although the snapshot has them: a member that lags a little then needs no snapshot.
        """
        log = self._raft.log
        surplus = log.size - self._kept_bytes
        index = log.start.index
        for batch in islice(log.batches, MAX_COMPACTED_BATCHES):
            if surplus <= 0 or batch.last > self._compact_until:
                break
            surplus -= batch.size
            index = batch.last

        assert index <= max(self._compact_until, log.start.index), "only entries of a snapshot are removed"
        if index > log.start.index:
            self._raft.compact(index)
        else:
            self._compact_until = BEFORE_FIRST

    # Answers of the disk

    def on_written(self, log_id: LogId) -> None:
        if log_id == self._current.log_id and self._pieces_under_way:
            self._pieces_under_way -= 1

    def on_saved(self, saved: SnapshotSaved, now: float) -> None:
        """Finish a snapshot that is now durable, and call its waiters."""
        if saved.log_id != self._current.log_id or not self._is_ending:
            return  # this snapshot was abandoned, because another member's snapshot was installed meanwhile
        assert self._frozen is None, "a snapshot is saved only after its last piece was encoded"
        assert self._log_bytes >= self._current.log_bytes, "bytes of the log are counted once"

        self._is_ending = False
        self._log_bytes -= self._current.log_bytes
        self._adopt_saved(saved)
        self.durations.add(now - self._current.begun_at)
        self._on_event(SnapshotTaken(saved.log_id.index, saved.size))
        for waiter in self._take_waiters():
            waiter(saved.log_id)

    def on_abandoned(self, abandoned: SnapshotAbandoned, now: float) -> None:
        """Abandon the snapshot, because the disk is full. The next attempt is after `RETRY_AFTER`."""
        if abandoned.log_id == self._current.log_id and (self._frozen is not None or self._is_ending):
            self._drop()
            self.refuse_waiters()
            self._retry_at = now + RETRY_AFTER
            if abandoned.keeps_from != BEGINNING:
                self._work.append(CutLog(abandoned.keeps_from.index))

    def refuse_waiters(self) -> None:
        """Tell all waiters that they get no snapshot."""
        waiters = (*self._take_waiters(), *self._waiting)
        self._waiting = []
        for waiter in waiters:
            waiter(None)

    def _take_waiters(self) -> tuple[Waiter, ...]:
        waiters = self._current.waiters
        self._current = self._current._replace(waiters=())
        return waiters

    def _drop(self) -> None:
        """Forget the snapshot that is being written. Its waiters wait for the next snapshot."""
        self._frozen = None
        self.is_freezing = self._is_ending = False
        self._pieces_under_way = 0
        self._waiting += self._take_waiters()

    def on_installed(self, log_id: LogId) -> None:
        """Handle the installation of another member's snapshot. The snapshot being written is dropped."""
        assert log_id.index > self.newest.index, "only a newer snapshot is installed"
        self._drop()
        self._compact_until = BEFORE_FIRST
        self._log_bytes = 0
        self.size = 0
        self._previous = self.newest
        self.newest = log_id
        self._current = _Current(log_id)

    def _adopt_saved(self, saved: SnapshotSaved) -> None:
        """Make a saved snapshot the newest one, and start trimming the log in memory and on disk."""
        assert saved.keeps_from.index <= saved.log_id.index, "the log after the newest snapshot is kept"
        assert saved.log_id.index <= self._machine.applied_index, "a snapshot contains only what is applied"
        assert saved.log_id.index >= self.newest.index, "snapshots are saved in the order of the log"
        self._previous = self.newest
        self.newest = saved.log_id
        self.size = saved.size
        self._raft.snapshot_saved(saved.log_id)
        self._compact_until = saved.log_id.index
        self._kept_bytes = self._config.retained_log_bytes + self._log_bytes
        self._work.append(CutLog(saved.keeps_from.index))
