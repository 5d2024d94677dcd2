"""Keeps the history of changes on the disk (`coord.core.state.history`).

Segments are encoded in the turns after they were recorded, and are collected until they fill a file. No write waits for
this. After a crash, applying the log again records the changes after the newest snapshot again, so the files must be
complete only up to that snapshot, and the snapshot writer waits for them.

The disk gets one write and one read at a time. It executes them between the pieces of snapshots, and not in the log's
thread. A write that fails is repeated, and the changes wait in memory meanwhile.

When the files exceed their size limit, the oldest large parts (`coord.core.state.history.large_parts`) are dropped
first. To *thin* a file is to write it again without these parts. The rule is: thin one file at a time, always the
oldest file whose large parts are worth a write. The oldest file is removed only if no file is worth thinning, or if the
large parts are down to their share of the limit.

Thinning can leave a tiny file, and each file costs memory, so thinned files are joined until they have a useful size.
"""

from dataclasses import dataclass, field, replace
from itertools import chain, islice
from math import inf
from typing import Annotated, Final

from coord.core.features.archive.backfill import Backfill
from coord.core.frontend.turn.budget import Budget
from coord.core.limits import Limit
from coord.core.replica.context import ReplicaContext
from coord.core.replica.disk_requests import HistoryFile, HistoryRead, HistoryWritten, ReadHistory, WriteHistory
from coord.core.replica.inputs import DiskSpaceChanged
from coord.core.replica.messages import FetchHistory, HistoryPart
from coord.core.replica.reporting.events import HistoryShortened
from coord.core.replica.subsystem import Subsystem
from coord.core.state.history.change_history import MAX_ATTEMPTS, FileRead
from coord.core.state.history.changes import HistorySegment
from coord.core.state.history.files import FileHead, encode_body, encode_segment
from coord.core.state.history.path_filter import SECRET_BYTES, build_filter
from coord.core.status import HistoryStatus, ServerStatus

FILE_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 1024 * 1024
"""Size at which a file ends. Reading and searching a file takes about five milliseconds."""

LARGE_SHARE: Final = 0.25
"""Fraction of the size limit that stays for the newest large parts. Watches that resume need their values."""

USEFUL_SHARE: Final = 1 / 8
"""Fraction of a full file that is worth a write. Fewer large parts stay, so the files of quiet times keep their
values."""

RESERVED_DISK_BYTES: Final = 256 * 1024 * 1024
"""Free space that the history leaves to the log: four of its segments. It also leaves room for a snapshot."""

MIN_DISK_BYTES: Final = 8 * 1024 * 1024
"""Size that the history keeps on a disk that is nearly full. Removing so little would not help the log."""

DISK_GRACE_PERIOD: Final = 60.0
"""Seconds after which a nearly full disk shortens the history, and after which an unreadable file counts as damaged."""

CHECK_INTERVAL: Final = 5.0
"""Seconds between two checks of the files' age, and of the disk's free space."""

AGE_PRECISION: Final = 0.01
"""Fraction of `history.max_age` after which a file ends, even if it is small. Changes are removed with their file."""

MAX_READ_WAIT: Final = 0.2
"""Seconds after which a client that waits for a file gets an empty page, so that its other requests are served."""

RETRY_PAUSE: Final = 0.2
"""Seconds between the first `MAX_ATTEMPTS` attempts to write a file. Later attempts follow after `CHECK_INTERVAL`."""


@dataclass(slots=True)
class _NextFile:
    """The segments that are encoded for the next file, and the sums of their sizes in bytes."""

    segments: list[HistorySegment] = field(default_factory=list)
    encoded: list[bytes] = field(default_factory=list)
    size: int = 0
    large_bytes: int = 0
    memory: int = 0

    def add(self, segment: HistorySegment) -> None:
        raw, large_bytes = encode_segment(segment)
        self.segments.append(segment)
        self.encoded.append(raw)
        self.size += len(raw)
        self.large_bytes += large_bytes
        self.memory += segment.memory


@dataclass(frozen=True, slots=True)
class _Shortage:
    """A period in which the disk has less free space than the history leaves to the log."""

    began_at: float

    size: int
    """Size of the files at `began_at`, in bytes."""


class Archive(Subsystem):
    """Writes, reads and removes the files of the history."""

    is_urgent = True  # a transaction with 100,000 changes is stored while it is applied

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        self._history = context.machine.history
        self._settings = context.config.history
        self._budget = Budget(context.environment.stopwatch, context.config.turn_budget)
        self._next = _NextFile()
        self._writing: WriteHistory | None = None
        self._reading: FileRead | None = None
        self._to_thin: list[FileHead] = []
        """The files that the next write replaces with one thinned file."""
        self._shortage: _Shortage | None = None
        self._is_disk_tight = False
        """Whether the disk has had a shortage, and has had little spare room since."""
        self._unreadable_since: dict[str, float] = {}
        """Time of the first disk error, by the name of a file that could not be read since."""
        self._check_at = self._flushed_at = context.clock.now
        self._retry_at = context.clock.now
        """Earliest time for writing the next file. It is in the future only after a failed write."""
        self._wake_readers_at: float | None = None
        """Time at which the waiting clients get empty pages; None if no client waits."""
        self._backfill = Backfill(context)
        self.input_handlers = {
            HistoryWritten: self._on_written,
            HistoryRead: self._on_read,
            DiskSpaceChanged: self._on_disk_space_changed,
        }
        self.message_handlers = {FetchHistory: self._backfill.on_fetch, HistoryPart: self._backfill.on_part}

    @property
    def is_idle(self) -> bool:  # type: ignore[override]  # the replica only reads it
        return not self._history.has_work and self._reading is None and self._context.clock.now < self._check_at

    def next_deadline(self) -> float:
        if self._history.has_work:
            return self._context.clock.now
        return inf if self._wake_readers_at is None else self._wake_readers_at

    def tick(self, now: float) -> None:
        self._history.on_archive_tick()
        is_check_due = now >= self._check_at
        if is_check_due:
            self._check_at = self._retry_at if now < self._retry_at else now + CHECK_INTERVAL
            self._forget_by_age()
            if not self._is_disk_tight and not self._history.failed_writes:
                self._backfill.resume()

        self._check_at = min(self._check_at, self._backfill.tick(now))
        self._start_read(now)
        if self._writing is None:
            self._start_write(now, is_space_check_due=is_check_due and self._settings.max_bytes > 0)

    def on_installed(self) -> None:
        self._backfill.begin()

    def report(self, status: ServerStatus) -> ServerStatus:
        history = self._history
        unit = max(self._settings.max_bytes // 100, 1)
        history_status = HistoryStatus(
            zxid=history.start.complete_after,
            since_ms=history.start_ms,
            now_ms=self._context.sender.cluster_time.now_ms,
            jump_zxid=self._context.machine.jump_zxid,
            jump_ms=self._context.machine.jump_ms,
            # The exact size would show whether a client's write was compressed together with an equal secret (CRIME).
            bytes=sum(head.size for head in history.files) // unit * unit,
            max_bytes=self._settings.max_bytes,
            copy=self._backfill.state,
        )
        return replace(status, history=history_status)

    # Writing

    def _start_write(self, now: float, *, is_space_check_due: bool) -> None:
        """Give the disk its next work. Thinning comes before new files, so that the size limit holds."""
        to_thin = self._to_thin
        self._to_thin = []
        file = None

        if to_thin and to_thin[0] not in self._history.files:
            to_thin = []  # the file was removed after it was chosen
        if not to_thin and now >= self._retry_at:
            file = self._encode_next_file() or self._backfill.take_file()

        obsolete = self._history.take_obsolete()
        # Every `WriteHistory` also measures the free space, so an empty one serves as the check.
        if file is not None or to_thin or obsolete or is_space_check_due:
            self._writing = WriteHistory(obsolete, file, to_thin)
            self._context.outbox.disk_work.append(self._writing)

    @property
    def _file_bytes(self) -> int:
        return min(FILE_BYTES, self._settings.max_bytes // 8)

    def _encode_next_file(self) -> HistoryFile | None:
        """Encode segments as far as the budget allows. Return a file if it is complete."""
        history = self._history
        if self._next.segments and self._next.segments[0].start != history.stored_until:
            self._next = _NextFile()  # the history has begun anew
        file = self._next
        position = file.segments[-1].end if file.segments else history.stored_until

        self._budget.begin()
        for segment in islice(history.segments, len(history.segments) - 1):
            if segment.start < position:
                continue
            file.add(segment)
            is_full = file.size >= self._file_bytes or file.memory >= self._settings.memory_bytes // 2
            if segment.end == history.flush_until or is_full:
                return self._take_file()
            if self._budget.is_spent:
                history.wake_archive()
                break

        # The last segment before `flush_until` may have been encoded before the flush.
        if file.segments and file.segments[-1].end == history.flush_until:
            return self._take_file()
        return None

    def _take_file(self) -> HistoryFile:
        """Assemble the encoded segments into a file, and start collecting the next file."""
        file = self._next
        self._next = _NextFile()
        segments = file.segments
        body = encode_body(file.encoded)
        first = segments[0]
        last = segments[-1]
        last_acls = [entry for segment in segments for entry in segment.last_acls]

        cluster = self._context.machine.cluster
        cluster_id = 0 if cluster is None else cluster.id
        bounds = first.start, first.start_ms, last.end, last.end_ms
        secret = self._context.environment.entropy(SECRET_BYTES)
        path_filter = build_filter(chain.from_iterable(segment.paths for segment in segments), secret)
        head = FileHead(cluster_id, *bounds, len(body), file.large_bytes, last_acls, path_filter)
        return HistoryFile(head, body)

    def _on_written(self, written: HistoryWritten) -> None:
        """Record the result of a write, schedule a retry if it failed, and enforce the size limits."""
        request = self._writing
        assert request is not None, "the disk answers each request once"
        self._writing = None

        history = self._history
        history.wake_archive()
        if request.file is not None:
            stored_from = history.stored_from
            history.on_written(request.file.head, is_stored=written.is_stored)
            if history.stored_from < stored_from:
                # This file extended the history backwards, so ask for the file before it.
                self._backfill.begin()
            if not written.is_stored:
                pause = RETRY_PAUSE if history.failed_writes < MAX_ATTEMPTS else CHECK_INTERVAL
                self._retry_at = self._context.clock.now + pause
                self._check_at = min(self._check_at, self._retry_at)

        if written.thinned is not None:
            history.on_thinned(request.to_thin, written.thinned)
        elif request.to_thin and history.files:
            self._forget_oldest_file()  # this makes room without a write

        if written.error:
            self._report_shortened(f"{written.error}; check the disk")
        self._enforce_limits(written.free_bytes)

    # Limits

    def _forget_by_age(self) -> None:
        """Drop the changes that are older than `history.max_age`."""
        history = self._history
        machine = self._context.machine

        # Changes expire with their file, so end the current file regularly, even if it is small.
        if self._context.clock.now >= self._flushed_at + self._settings.max_age * AGE_PRECISION:
            self._flushed_at = self._context.clock.now
            history.flush(machine.applied_index, machine.time_ms)

        time = self._context.sender.cluster_time
        # A leader with a wrong clock can leave the cluster's time far in the future, where all changes would look too
        # old. A change is therefore removed only if this member's wall clock also says that it is too old.
        until_ms = min(time.now_ms, self._context.clock.wall_ms) - round(self._settings.max_age * 1000)
        # A clock may be wrong after a start. The age of the changes before a jump is counted from that jump.
        if not time.has_lasted(self._settings.max_age) or until_ms <= machine.jump_ms:
            return

        def is_too_old(part: FileHead | HistorySegment) -> bool:
            return part.end_ms < until_ms or part.end.zxid <= machine.jump_zxid

        while history.files and is_too_old(history.files[0]):
            self._forget_oldest_file()
        history.forget_segments(is_too_old)

    def _enforce_limits(self, free_bytes: int) -> None:
        """Thin or drop the oldest files if the history exceeds its size limit, the free disk space, or the ACL
        limit."""
        history = self._history
        size = sum(head.size for head in history.files)
        limit = min(self._settings.max_bytes, self._check_disk_space(size, free_bytes + history.obsolete_bytes))

        # Prefer thinning, which loses only large parts. The limits are checked again after that write.
        if size > limit and sum(head.large_bytes for head in history.files) > limit * LARGE_SHARE:
            self._to_thin = self._files_to_thin()
        while size > limit and not self._to_thin:
            size -= history.files[0].size
            self._forget_oldest_file()

        if history.files and history.last_acls.is_over_limit:
            while history.files and history.last_acls.is_over_limit:
                self._forget_oldest_file()
            self._report_shortened("the ACLs of deleted znodes have reached MAX_LAST_ACL_BYTES")

    def _check_disk_space(self, size: int, free_bytes: int) -> int:
        """Track whether the disk is nearly full, and return the maximum size of the history's files in bytes.

        `size` is their current size. A brief shortage only stops their growth, and a lasting one shrinks them.
        """
        now = self._context.clock.now
        spare = free_bytes - RESERVED_DISK_BYTES - self._context.machine.state_bytes

        # The two thresholds differ, so that the state does not flap.
        if self._is_disk_tight and spare >= MIN_DISK_BYTES:
            self._is_disk_tight = False
            self._backfill.begin()
        elif not self._is_disk_tight and spare < 0:
            self._is_disk_tight = True
            self._report_shortened("the disk is nearly full; free some space")

        if spare >= 0:
            self._shortage = None
            return size + spare
        self._shortage = self._shortage or _Shortage(now, size)
        if now < self._shortage.began_at + DISK_GRACE_PERIOD:
            return self._shortage.size + MIN_DISK_BYTES
        return max(size + spare, MIN_DISK_BYTES)

    def _files_to_thin(self) -> list[FileHead]:
        """Return the oldest file that is worth thinning, with the previous file if the two files are to be joined."""
        previous = None
        for head in self._history.files:
            if head.large_bytes > self._file_bytes * USEFUL_SHARE:
                return [previous, head] if previous is not None and self._may_join(previous, head) else [head]
            previous = head
        return []

    def _may_join(self, previous: FileHead, head: FileHead) -> bool:
        """Return whether `previous` is tiny, and has no large values that merging it with `head` would drop.

        A file expires with its newest change, so the joined file must not cover more time than a new file does.
        """
        is_tiny = previous.size < self._file_bytes * USEFUL_SHARE and not previous.large_bytes
        return is_tiny and head.end_ms - previous.start_ms <= self._settings.max_age * AGE_PRECISION * 1000

    def _forget_oldest_file(self) -> None:
        self._history.forget_files(self._history.files[0].end)
        self._backfill.end()

    def _on_disk_space_changed(self, change: DiskSpaceChanged) -> None:
        self._check_at = self._context.clock.now

    def _report_shortened(self, reason: str) -> None:
        self._context.environment.on_event(HistoryShortened(self._history.stored_from.complete_after, reason))

    # Reading

    def _start_read(self, now: float) -> None:
        """Give the oldest waiting read to the disk, and wake the clients that have waited too long."""
        reads = self._history.reads
        if self._wake_readers_at is not None and now >= self._wake_readers_at:
            self._wake_readers_at = None
            for read in reads.values():
                read.wake()
        if reads and self._wake_readers_at is None:
            self._wake_readers_at = now + MAX_READ_WAIT
        if reads and self._reading is None:
            self._reading = next(iter(reads.values()))
            self._context.outbox.disk_work.append(ReadHistory(self._reading.head))

    def _on_read(self, answer: HistoryRead) -> None:
        """Pass a file's contents to the waiting readers. If the file is damaged, drop it and all older files, and copy
        them from other members."""
        read = self._reading
        assert read is not None, "the disk answers each request once"
        self._reading = None

        history = self._history
        history.on_read(read, answer.body, answer.segments)
        history.wake_archive()
        if not history.reads:
            self._wake_readers_at = None

        # A disk error may be temporary, so it counts as damage only if it persists.
        now = self._context.clock.now
        name = read.head.name
        failing_since = self._unreadable_since.pop(name, now)
        if answer.is_disk_error and now < failing_since + DISK_GRACE_PERIOD:
            self._unreadable_since[name] = failing_since
        elif (answer.is_damaged or answer.is_disk_error) and read.head in history.files:
            history.forget_files(read.head.end)
            self._report_shortened(f"the file {name} is damaged; check the disk")
            self._backfill.begin()
        read.wake()
