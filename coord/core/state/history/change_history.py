"""The range of the history that this member has: the newest segments in memory, and the list of the older files.

The range has no holes. Whatever removes a part of the history, such as a limit or a damaged file, also removes all
older parts, so one position says how far the history reaches, and a missing change never looks like no change.

Only this class changes the list of files. The archive decides when, and tells it what the disk has done.
"""

from bisect import bisect_left, bisect_right
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from operator import attrgetter
from typing import Annotated, Final

from coord.core.limits import Limit
from coord.core.state.history.changes import HistorySegment, Position, RecordedChange, RepeatedWrite, Row
from coord.core.state.history.files import FileHead
from coord.core.state.history.large_parts import drop_large_parts
from coord.core.state.history.last_acls import LastAcl, LastAcls, hash_path
from coord.core.state.sessions.leases import Session
from coord.core.state.znodes.acl import READ, count_acl_memory, permits
from coord.core.state.znodes.znode import Znode
from coord_protocol.records import EventType

MEMORY_BYTES: Final[Annotated[int, Limit(smallest=5000)]] = 16 * 1024 * 1024
"""Default memory limit for the newest changes: about 20,000 changes of small znodes."""

MAX_BACKLOG_BYTES: Final[Annotated[int, Limit(smallest=20_000)]] = 256 * 1024 * 1024
"""Further memory for changes that wait for the disk. Above three quarters of this limit, the oldest of them lose their
large parts. Above the limit the history begins anew, because writes never wait for it."""

MAX_THINNED_SEGMENTS: Final = 8
"""Number of segments that lose their large parts when one segment ends: at most about 20 ms."""

SEGMENT_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 2 * 1024 * 1024
"""Memory at which a segment ends. Encoding a segment takes two or three milliseconds. Each znode's first write in a
segment cannot be a `RepeatedWrite`, so small segments make writes slower."""

MAX_CACHED_FILES: Final[Annotated[int, Limit(smallest=1)]] = 4
"""Number of files that stay in memory after a read. A client often needs several pages of one file."""

MAX_ATTEMPTS: Final = 3
"""Number of failed writes of a file after which a snapshot no longer waits for that file."""

CHANGE_BYTES: Final = 600
"""Estimated memory of a recorded change in bytes, without path, data and ACLs."""

REPEATED_WRITE_BYTES: Final = 280
"""Estimated memory of a `RepeatedWrite` in bytes, without path and data."""

PRESENT: Final = Position(1 << 63)
"""End of the open segment."""

_NEW_ACL: Final = int(EventType.NONE)
_START: Final = attrgetter("start")
_END: Final = attrgetter("end")


@dataclass(slots=True)
class FileRead:
    """The content of a file, which the disk may not have read yet."""

    head: FileHead

    body: bytes | None = None
    """None until the disk has read the file, and if the file is damaged."""

    segments: Sequence[HistorySegment] = ()

    waiters: list[Callable[[], None]] = field(default_factory=list)
    """Functions to call when the disk has answered, or has taken too long."""

    def wake(self) -> None:
        waiters = self.waiters
        self.waiters = []
        for waiter in waiters:
            waiter()


@dataclass(slots=True)
class _Run:
    """Consecutive writes of one znode in the open segment. See `RepeatedWrite` for the indexes."""

    znode: Znode
    """The result of the last write. Any other change of the znode replaces this object in the tree."""

    path: str
    """All writes of the run share this object, which saves memory, and the time to hash and to free their paths."""

    first: int
    last: int


class ChangeHistory:
    """All changes after the position `start`, in the order in which they were applied."""

    def __init__(self, memory_bytes: int = MEMORY_BYTES) -> None:
        self.memory_bytes = memory_bytes
        self.segments: deque[HistorySegment] = deque()
        """The segments in memory, the oldest first. The last segment is open, and ends at `PRESENT`."""
        self._closed_bytes = 0
        """Memory of all segments except the open segment."""
        self._thinned_count = 0
        """Number of the oldest segments that have lost their large parts."""

        self.files: deque[FileHead] = deque()
        """The files on the disk, the oldest first. The last file ends at `stored_until`."""
        self.stored_until = PRESENT
        """Only segments after this position wait for the disk; `PRESENT` if the history is kept only in memory."""
        self.flush_until = Position(0)
        """Target of a flush: the segments up to this position are stored at once, even in a small file."""
        self.failed_writes = 0
        """Number of failed writes of files since the last successful write."""
        self._obsolete: list[FileHead] = []
        """Files that are no longer a part of the history, and are still on the disk."""

        self.reads: OrderedDict[str, FileRead] = OrderedDict()
        """The reads that wait for the disk, by the name of the file."""
        self._cache: deque[FileRead] = deque()

        self.last_acls = LastAcls()
        self.is_being_copied = False
        """Whether older files are about to arrive from other members. The archive sets this flag."""
        self.has_work = False
        """Whether the archive may have new work since its last tick."""
        self._acl_allowance = 0
        """Memory in bytes of the longest ACLs of one change in the open segment. The segment may grow by this much, or
        each change below long ACLs would end a segment of its own."""
        self._open_segment(Position(0), 0)

    @property
    def start(self) -> Position:
        return self._oldest.start

    @property
    def start_ms(self) -> int:
        """The cluster's time at `start`."""
        return self._oldest.start_ms

    @property
    def _oldest(self) -> HistorySegment | FileHead:
        oldest_in_memory = self.segments[0]
        if self.files and self.files[0].start < oldest_in_memory.start:
            return self.files[0]
        return oldest_in_memory

    # Recording

    def record(self, change: RecordedChange) -> None:
        """Add the newest change, and close the open segment if it is then full."""
        path = change.path
        replaced = change.replaced

        self._rows.append(change)
        self._zxids.append(change.zxid)
        self._paths.append(path)

        # Estimate the change's memory.
        data_bytes = len(change.data) if isinstance(change.data, bytes) else 0
        if replaced is not None and isinstance(replaced[0], bytes):
            data_bytes += len(replaced[0])
        if data_bytes > self._segment.max_data_bytes:
            self._segment.max_data_bytes = data_bytes
        size = CHANGE_BYTES + 4 * len(path) + data_bytes  # a character takes up to four bytes
        if change.access is not None:
            size += 8 * len(change.ancestor_acls) + self._record_acls(change)

        if change.type == _NEW_ACL:
            self._runs.clear()  # the descendants of the znode have other `ancestor_acls` now
        self._free_bytes -= size
        if self._free_bytes <= 0:
            self._close_segment(self._recorded_until, change.time_ms)

    def repeat_write(self, path: str, znode: Znode, old: Znode | None, author: Session) -> bool:
        """Add a setData as a `RepeatedWrite`, if it continues a run of writes to the znode. Otherwise start a new run
        and return False: the caller must then `record` the write, which becomes the run's first row."""
        run = self._runs.get(path)
        index = len(self._rows)

        if run is None or run.znode is not old or znode.owner:  # an owner can change its name
            self._runs[path] = _Run(znode, path, index, index)
            return False

        zxid = znode.mzxid
        data = znode.data
        identification = author.identification or author.describe()
        self._rows.append(RepeatedWrite(zxid, znode.mtime_ms, identification, data, znode.version, run.first, run.last))
        self._zxids.append(zxid)
        self._paths.append(run.path)
        run.znode = znode
        run.last = index

        data_bytes = len(data or b"")
        if data_bytes > self._segment.max_data_bytes:
            self._segment.max_data_bytes = data_bytes
        self._free_bytes -= REPEATED_WRITE_BYTES + 4 * len(path) + data_bytes  # a file has each path
        if self._free_bytes <= 0:
            self._close_segment(self._recorded_until, znode.mtime_ms)
        return True

    @property
    def _recorded_until(self) -> Position:
        """Position after the last change of the open segment."""
        return self._segment.position_after(len(self._zxids) - 1) if self._zxids else self._segment.start

    def _record_acls(self, change: RecordedChange) -> int:
        """Keep the last ACL of a deleted znode, and return the room that the change's ACLs take in the open segment.

        The change with the longest new ACLs gets additional room for them. Otherwise each write below a long ACL would
        fill a segment, and each segment would store that ACL again.
        """
        was_acl_replaced = change.aversion != 0
        if was_acl_replaced and change.type == EventType.DELETED and not permits(change.acl, READ, ()):
            self._last_acls.append(self.last_acls.add_newest(LastAcl(hash_path(change.path), change.zxid, change.acl)))

        # A segment stores each ACL once.
        size = 0
        for acl in change.acl, *[acl for _, acl in change.ancestor_acls]:
            if id(acl) not in self._acl_ids:
                self._acl_ids.add(id(acl))
                size += count_acl_memory(acl)

        if size > self._acl_allowance:
            old_allowance = self._acl_allowance
            self._segment_bytes += size - old_allowance
            self._acl_allowance = size
            return old_allowance
        return size

    def flush(self, zxid: int, time_ms: int) -> None:
        """Close the open segment, and ask the archive to store all changes at once. The arguments are the machine's
        `applied_index` and `time_ms`."""
        self.flush_until = max(Position(zxid), self._recorded_until)
        self.has_work = True
        if self._segment.start < self.flush_until:
            self._close_segment(self.flush_until, time_ms)

    def restart(self, zxid: int, time_ms: int) -> None:
        """Forget all changes, and begin after `zxid`."""
        self.segments.clear()
        self._closed_bytes = self._thinned_count = 0
        self._open_segment(Position(zxid), time_ms)
        self._skip_storing(Position(zxid))

    def _open_segment(self, start: Position, time_ms: int) -> None:
        self._rows: list[Row] = []
        self._runs: dict[str, _Run] = {}
        self._zxids: list[int] = []
        self._paths: list[str] = []
        self._acl_ids: set[int] = set()
        self._acl_allowance = 0
        self._last_acls: list[LastAcl] = []
        self._segment_bytes: int = min(SEGMENT_BYTES, self.memory_bytes // 8)
        self._free_bytes = self._segment_bytes
        self._segment = HistorySegment(
            start, time_ms, PRESENT, 0, self._zxids, self._paths, self._rows, 0, self._last_acls
        )
        """The open segment."""
        self.segments.append(self._segment)

    def _close_segment(self, end: Position, time_ms: int) -> None:
        """End the open segment at `end`, open the next one, and enforce the memory limits."""
        segment = self._segment
        segment.end = end
        segment.end_ms = time_ms
        segment.memory = self._segment_bytes - self._free_bytes
        self._closed_bytes += max(segment.memory, CHANGE_BYTES)
        self._open_segment(end, time_ms)
        self.has_work = True
        self._thin_backlog()
        self.forget_segments()

    # Forgetting

    def _thin_backlog(self) -> None:
        """Drop the large parts of the oldest segments, if too many changes wait for the disk."""
        for _ in range(min(MAX_THINNED_SEGMENTS, len(self.segments) - 1 - self._thinned_count)):
            is_backlog = self.segments[0].end > self.stored_until
            if not is_backlog or self._closed_bytes <= self.memory_bytes + MAX_BACKLOG_BYTES * 3 // 4:
                return
            segment = self.segments[self._thinned_count]
            self._closed_bytes -= max(segment.memory, CHANGE_BYTES)
            drop_large_parts(segment)
            self._closed_bytes += max(segment.memory, CHANGE_BYTES)
            self._thinned_count += 1

    def forget_segments(self, is_too_old: Callable[[HistorySegment], bool] = lambda _: False) -> None:
        """Remove the oldest segments from memory while they exceed the memory limit or are too old.

        A segment that still waits for the disk is removed only above `MAX_BACKLOG_BYTES`. The history then loses that
        segment and all files.
        """
        while len(self.segments) > 1:
            oldest = self.segments[0]
            excess = self._closed_bytes + self._segment_bytes - self.memory_bytes
            is_stored = oldest.end <= self.stored_until
            max_excess = 0 if is_stored else MAX_BACKLOG_BYTES
            if excess <= max_excess and not (is_stored and is_too_old(oldest)):
                break

            self.segments.popleft()
            self._thinned_count = max(self._thinned_count - 1, 0)
            self._closed_bytes -= max(oldest.memory, CHANGE_BYTES)
            if not is_stored:
                self._skip_storing(oldest.end)
        self.last_acls.forget_until(self.start.zxid)

    def forget_files(self, until: Position) -> None:
        """Remove the files that end at `until` or earlier."""
        while self.files and self.files[0].end <= until:
            self._obsolete.append(self.files.popleft())
        self._cache.clear()
        self.last_acls.forget_until(self.start.zxid)
        self.has_work = True

    def _skip_storing(self, until: Position) -> None:
        """Give up storing the changes before `until`. The older files are removed, because a hole would follow them."""
        self.stored_until = max(self.stored_until, until)
        self.forget_files(PRESENT)

    # Files

    def use_files(self, heads: Sequence[FileHead]) -> None:
        """Begin to store the history on a disk that has these files, the newest first."""
        self.stored_until = self.start
        for head in heads:
            self.add_oldest_file(head)

    def discard_files(self, heads: Iterable[FileHead]) -> None:
        """Let the archive remove files that are not part of the history."""
        self._obsolete += heads

    @property
    def obsolete_bytes(self) -> int:
        return sum(head.size for head in self._obsolete)

    def take_obsolete(self) -> list[FileHead]:
        """Return the files that the disk is to remove."""
        obsolete = self._obsolete
        self._obsolete = []
        return obsolete

    def on_archive_tick(self) -> None:
        self.has_work = False

    def wake_archive(self) -> None:
        self.has_work = True

    def on_written(self, head: FileHead, *, is_stored: bool) -> None:
        """Handle the result of a file write: add the file as the newest or the oldest file, whichever leaves no hole.

        The file is discarded if the write failed, or if the file fits at neither end: the history may have restarted
        while the disk wrote it.
        """
        self.failed_writes = 0 if is_stored else self.failed_writes + 1
        if is_stored and head.start == self.stored_until:
            self.files.append(head)
            self.stored_until = head.end
            self.forget_segments()
        elif is_stored and head.precedes(self.stored_from):
            self.add_oldest_file(head)
        else:
            self._obsolete.append(head)

    def on_thinned(self, old: Sequence[FileHead], new: FileHead) -> None:
        """Replace consecutive files. `new` has the first file's name, so it is obsolete if that file is obsolete."""
        if old[0] in self.files:
            files = [*self.files]
            first = self.files.index(old[0])
            self.files = deque([*files[:first], new, *files[first + len(old) :]])
            self._obsolete += old[1:]
            self._cache.clear()

    def is_stored_or_failing(self, zxid: int) -> bool:
        """Return whether a snapshot at `zxid` may be written. A disk that refuses the files does not stop snapshots."""
        return self.stored_until.zxid >= zxid or self.failed_writes >= MAX_ATTEMPTS

    @property
    def stored_from(self) -> Position:
        """Start of the oldest file, or of the next file if there are no files."""
        return self.files[0].start if self.files else self.stored_until

    def add_oldest_file(self, head: FileHead) -> None:
        assert head.precedes(self.stored_from), "the files have no hole"
        head = head.until(self.stored_from)
        self.last_acls.add_oldest(entry for entry in head.last_acls if entry.zxid <= self.start.zxid + 1)
        self.files.appendleft(head)

    def newest_rows(self, position: Position, limit: int) -> list[Row] | None:
        """Return the changes after `position` in any order; None if they exceed `limit`, or are not in memory."""
        rows: list[Row] = []
        for segment in reversed(self.segments):
            first = segment.index_of(position)
            if len(rows) + len(segment.rows) - first > limit:
                break
            rows += segment.rows[first:]
            if segment.start <= position:
                return rows
        return None

    def files_after(self, position: Position) -> Iterator[FileHead]:
        """Yield the files with the changes that follow `position`, the oldest first. Yields nothing if memory has these
        changes, or if the first of them are missing."""
        if self.stored_from <= position < self.segments[0].start:
            yield from islice(self.files, bisect_right(self.files, position, key=_START) - 1, None)

    def files_before(self, position: Position) -> Iterator[FileHead]:
        """Yield the files with the changes that precede `position`, the newest first. Yields nothing if the last of
        these changes are in no file."""
        if self.stored_from < position <= self.stored_until and self.files:
            later = len(self.files) - 1 - bisect_left(self.files, position, key=_END)
            yield from islice(reversed(self.files), later, None)

    def read(self, head: FileHead) -> FileRead:
        """Return a file's cached content, or else a pending `FileRead`, which the archive passes to the disk."""
        for read in self._cache:
            if read.head is head:
                return read
        self.has_work = True
        return self.reads.setdefault(head.name, FileRead(head))

    def on_read(self, read: FileRead, body: bytes | None, segments: Sequence[HistorySegment]) -> None:
        """End a read. `body` is None if the disk could not read the file."""
        del self.reads[read.head.name]
        if body is not None and read.head.start >= self.stored_from:  # the file may have been erased meanwhile
            read.body = body
            read.segments = segments
            self._cache.append(read)
            while len(self._cache) > MAX_CACHED_FILES:
                self._cache.popleft()
