"""Keeps the history of changes on the disk (`coord.core.state.history`).

Segments are encoded in the turns after they were recorded, and are collected until they fill a file. No write waits for
this. After a crash, applying the log again records the changes after the newest snapshot again. So the files must be
complete only up to that snapshot, and the snapshot writer waits for them.

The disk gets one write and one read at a time. It executes them between the pieces of snapshots, and not in the log's
thread. Any failure only shortens the history.

A member that has received a snapshot, or has found a damaged file, lacks the older history. It copies the missing files
from the other members, the newest file first. So replacing the members one by one loses no history.
"""

from dataclasses import replace
from functools import partial
from itertools import chain
from math import inf
from typing import Annotated, Final

from coord.core.frontend.budget import Budget
from coord.core.limits import Limit
from coord.core.raft import MalformedMessage, MemberId
from coord.core.replica.context import ReplicaContext
from coord.core.replica.disk_requests import HistoryFile, HistoryRead, HistoryWritten, ReadHistory, WriteHistory
from coord.core.replica.events import HistoryShortened
from coord.core.replica.inputs import DiskSpaceChanged
from coord.core.replica.messages import MAX_COPIED_BYTES, FetchHistory, HistoryCopy
from coord.core.replica.subsystem import Subsystem
from coord.core.state.history.change_history import FileRead, last_acl_of
from coord.core.state.history.changes import Position, Segment
from coord.core.state.history.files import FileHead, decode_body, decode_head, encode_body, encode_head, encode_segment
from coord.core.state.history.path_filter import SECRET_BYTES, filter_of
from coord_protocol.status import HistoryStatus, ServerStatus

FILE_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 1024 * 1024
"""Size at which a file ends. Reading and searching a file takes about five milliseconds."""

MAX_LAST_ACL_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 32 * 1024 * 1024
"""Memory limit for `LastAcls`: about 50,000 deleted znodes whose ACLs were replaced."""

RESERVED_DISK_BYTES: Final = 256 * 1024 * 1024
"""Free space that the history leaves to the log: four of its segments. It also leaves room for a snapshot."""

CHECK_INTERVAL: Final = 5.0
"""Seconds between two checks of the files' age, and of the disk's free space."""

AGE_PRECISION: Final = 0.01
"""Fraction of `history.max_age` after which a file ends, even if it is small. Changes are removed with their file."""

MAX_READ_WAIT: Final = 0.2
"""Seconds after which a client that waits for a file gets an empty page, so that its other requests are served."""

MAX_ATTEMPTS: Final = 3
RETRY_PAUSE: Final = 0.2
"""Number of attempts to write a file, and the seconds between them. A snapshot waits meanwhile."""

FETCH_TIMEOUT: Final = 1.0
"""Seconds after which the next member is asked for a missing file."""

MAX_COPY_WAIT: Final = 5.0
"""Seconds without a copied file after which clients are told of the gap. The members with the files may be down."""


class Archive(Subsystem):
    """Writes, reads and removes the files of the history."""

    is_urgent = True  # a transaction with 100,000 changes is stored while it is applied

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        self._history = context.machine.history
        self._settings = context.config.history
        self._budget = Budget(context.environment.stopwatch, context.config.turn_budget)
        self._encoded: list[tuple[Segment, bytes]] = []
        """The segments of the next file."""
        self._writing: WriteHistory | None = None
        self._reading: FileRead | None = None
        self._has_room = True
        """Whether the disk has room for further files."""
        self._failures = 0
        """Number of failed writes since the last successful write."""
        self._retry_at = -inf
        """Time before which no file is written, because the last write has failed."""
        self._check_at = -inf
        self._flushed_at = context.clock.now
        self._wake_readers_at = inf
        self._backfill = Backfill(context)
        self.input_handlers = {
            HistoryWritten: self._on_written,
            HistoryRead: self._on_read,
            DiskSpaceChanged: self._on_disk_space_changed,
        }
        self.message_handlers = {FetchHistory: self._backfill.on_fetch, HistoryCopy: self._backfill.on_copy}

    @property
    def is_idle(self) -> bool:  # type: ignore[override]  # the replica only reads it
        return not self._history.has_work and self._reading is None and self._context.clock.now < self._check_at

    def next_deadline(self) -> float:
        return self._context.clock.now if self._history.has_work else self._wake_readers_at

    def tick(self, now: float) -> None:
        history = self._history
        history.has_work = False
        is_check_due = now >= self._check_at
        if is_check_due:
            self._check_at = self._retry_at if now < self._retry_at else now + CHECK_INTERVAL
            self._forget_by_age()
            if self._has_room and not self._failures:
                self._backfill.resume()
        self._check_at = min(self._check_at, self._backfill.tick(now))
        self._read(now)
        if self._writing is None:
            file = self._next_file(is_paused=now < self._retry_at) or self._backfill.take_file()
            if file is not None or history.obsolete or (is_check_due and self._settings.max_bytes):
                self._writing, history.obsolete = WriteHistory(history.obsolete, file), []
                self._context.outbox.disk_work.append(self._writing)

    def on_installed(self) -> None:
        self._backfill.begin()

    def report(self, status: ServerStatus) -> ServerStatus:
        history, unit = self._history, max(self._settings.max_bytes // 100, 1)
        reach = HistoryStatus(
            zxid=history.start.complete_after,
            since_ms=history.start_ms,
            now_ms=self._context.sender.cluster_time.now_ms,
            step_zxid=self._context.machine.step_zxid,
            step_ms=self._context.machine.step_ms,
            # The exact size would show whether a client's write was compressed together with an equal secret (CRIME).
            bytes=sum(head.size for head in history.files) // unit * unit,
            max_bytes=self._settings.max_bytes,
        )
        return replace(status, history=reach)

    # Writing

    def _next_file(self, *, is_paused: bool) -> HistoryFile | None:
        """Encode segments as far as the budget allows. Return a file if it is complete."""
        history, encoded = self._history, self._encoded
        if encoded and encoded[0][0].start != history.stored_until:
            encoded.clear()  # the history has begun anew
        if is_paused and self._failures < MAX_ATTEMPTS:
            return None
        position = encoded[-1][0].end if encoded else history.stored_until
        self._budget.begin()
        for segment in [*history.segments][:-1]:
            if segment.start < position:
                continue
            if is_paused or not self._has_room:
                history.skip_storing(segment.end)
                continue
            encoded.append((segment, encode_segment(segment)))
            if segment.end == history.flush_until or self._is_file_full():
                return self._take_file()
            if self._budget.is_spent:
                history.has_work = True
                break
        # The last segment before `flush_until` may have been encoded before the flush.
        return self._take_file() if encoded and encoded[-1][0].end == history.flush_until else None

    def _is_file_full(self) -> bool:
        size, memory = sum(len(raw) for _, raw in self._encoded), sum(one.memory for one, _ in self._encoded)
        return size >= min(FILE_BYTES, self._settings.max_bytes // 8) or memory >= self._settings.memory_bytes // 2

    def _take_file(self) -> HistoryFile:
        segments, body = [one for one, _ in self._encoded], encode_body(raw for _, raw in self._encoded)
        self._encoded.clear()
        first, last = segments[0], segments[-1]
        last_acls = []
        if self._history.last_acls.memory:
            last_acls = [entry for one in segments for row in one.rows if (entry := last_acl_of(row))]
        cluster = self._context.machine.cluster
        limits = first.start, first.start_ms, last.end, last.end_ms
        paths = filter_of(
            chain.from_iterable(one.paths for one in segments), self._context.environment.entropy(SECRET_BYTES)
        )
        return HistoryFile(FileHead(0 if cluster is None else cluster.id, *limits, len(body), last_acls, paths), body)

    def _on_written(self, written: HistoryWritten) -> None:
        history, request, self._writing = self._history, self._writing, None
        assert request is not None, "the disk answers each request once"
        history.has_work = True
        if request.file is not None and not written.is_stored:
            self._on_failed(request.file.head)
        elif request.file is not None:
            head, self._failures = request.file.head, 0
            if head.start == history.stored_until:
                history.add_newest_file(head)
            elif head.precedes(history.stored_from):
                history.add_oldest_file(head)
                self._backfill.begin()
            else:
                history.obsolete.append(head)
        if written.error:
            self._report(f"{written.error}; check the disk")
        self._forget_by_size(written.free_bytes)

    def _on_failed(self, head: FileHead) -> None:
        """Pause after a failed write. The file's segments are encoded again, unless too many attempts have failed."""
        self._history.obsolete.append(head)
        self._failures += 1
        is_given_up = self._failures >= MAX_ATTEMPTS
        self._retry_at = self._context.clock.now + (CHECK_INTERVAL if is_given_up else RETRY_PAUSE)
        self._check_at = min(self._check_at, self._retry_at)
        if is_given_up and head.start == self._history.stored_until:
            self._history.skip_storing(head.end)

    # Limits

    def _forget_by_age(self) -> None:
        history, machine = self._history, self._context.machine
        if self._context.clock.now >= self._flushed_at + self._settings.max_age * AGE_PRECISION:
            self._flushed_at = self._context.clock.now
            history.flush(machine.applied_index, machine.wall_ms)
        time = self._context.sender.cluster_time
        until_ms = time.now_ms - round(self._settings.max_age * 1000)
        # A clock may be wrong after a start. The age of the changes before a step is counted from that step.
        if not time.has_lasted(self._settings.max_age) or until_ms <= machine.step_ms:
            return

        def is_too_old(part: FileHead | Segment) -> bool:
            return part.end_ms < until_ms or part.end.zxid <= machine.step_zxid

        while history.files and is_too_old(history.files[0]):
            self._forget_oldest_file()
        history.forget_segments(is_too_old)

    def _forget_by_size(self, free_bytes: int) -> None:
        history = self._history
        missing = RESERVED_DISK_BYTES + self._context.machine.state_bytes - free_bytes
        size = sum(head.size for head in history.files)
        had_room, self._has_room = self._has_room, missing < size or missing <= 0
        excess = max(size - self._settings.max_bytes, missing - sum(head.size for head in history.obsolete))
        while history.files and excess > 0:
            excess -= history.files[0].size
            self._forget_oldest_file()
        if history.files and history.last_acls.memory > MAX_LAST_ACL_BYTES:
            while history.files and history.last_acls.memory > MAX_LAST_ACL_BYTES:
                self._forget_oldest_file()
            self._report(f"the ACLs of deleted znodes have reached MAX_LAST_ACL_BYTES = {MAX_LAST_ACL_BYTES}")
        if self._has_room and not had_room:
            self._backfill.begin()
        elif had_room and not self._has_room:
            self._backfill.end()
            self._report("the disk is nearly full; free some space")

    def _forget_oldest_file(self) -> None:
        self._history.forget_files(self._history.files[0].end)
        self._backfill.end()

    def _on_disk_space_changed(self, change: DiskSpaceChanged) -> None:
        self._check_at = -inf

    def _report(self, reason: str) -> None:
        self._context.environment.on_event(HistoryShortened(self._history.stored_from.complete_after, reason))

    # Reading

    def _read(self, now: float) -> None:
        """Give the oldest waiting read to the disk, and wake the clients that have waited too long."""
        reads = self._history.reads
        if now >= self._wake_readers_at:
            self._wake_readers_at = inf
            for read in reads.values():
                _wake(read)
        if reads:
            self._wake_readers_at = min(self._wake_readers_at, now + MAX_READ_WAIT)
            if self._reading is None:
                self._reading = next(iter(reads.values()))
                self._context.outbox.disk_work.append(ReadHistory(self._reading.head))

    def _on_read(self, answer: HistoryRead) -> None:
        history, read, self._reading = self._history, self._reading, None
        assert read is not None, "the disk answers each request once"
        del history.reads[read.head.name]
        history.has_work = True
        if not history.reads:
            self._wake_readers_at = inf
        if answer.body is not None and read.head.start >= history.stored_from:  # it may have been erased meanwhile
            read.body, read.segments = answer.body, answer.segments
            history.cache(read)
        elif answer.is_damaged and read.head in history.files:
            history.forget_files(read.head.end)
            self._report(f"the file {read.head.name} is damaged; check the disk")
            self._backfill.begin()
        _wake(read)


def _wake(read: FileRead) -> None:
    waiters, read.waiters = read.waiters, []
    for waiter in waiters:
        waiter()


class Backfill:
    """Copies the files that precede this member's history from other members, and serves their requests for files."""

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        self._history = context.machine.history
        self._ask_at = inf
        """Time of the next request; infinite if no older file is wanted."""
        self._ended_at: Position | None = None
        """Start of the files when a limit was reached, or when no member had an older file."""
        self._requests = 0
        """Number of requests without a result, by which the next member is chosen."""
        self._lacking: set[MemberId] = set()
        """Members that do not have the wanted file."""
        self._file: HistoryFile | None = None
        """A received file that the disk has not got yet."""
        self._began_at = 0.0
        """Time since which the present file is wanted."""
        self.begin()

    def begin(self) -> None:
        """Ask for the file before the oldest file."""
        if self._context.config.history.max_bytes:
            self._ask_at, self._history.has_work = -inf, True
            self._lacking.clear()
            self._began_at, self._history.is_being_copied = self._context.clock.now, True

    def resume(self) -> None:
        """Begin again if the history has lost files since `end`, or if a received file was not written."""
        if self._ask_at == inf and self._history.stored_from != self._ended_at:
            self.begin()

    def end(self) -> None:
        """Ask for no more files, because the history has reached a limit."""
        self._ask_at, self._file, self._ended_at = inf, None, self._history.stored_from
        self._history.is_being_copied = False

    def tick(self, now: float) -> float:
        """Send the request that is due. Return the time of the next request."""
        if now >= self._began_at + MAX_COPY_WAIT:
            self._history.is_being_copied = False
        if now >= self._ask_at:
            raft, before = self._context.raft, self._history.stored_from
            members = [one for one in raft.configuration.members if one != raft.member and one not in self._lacking]
            if members and before > Position(0):
                self._context.outbox.send(members[self._requests % len(members)], FetchHistory(*before))
                self._ask_at = now + FETCH_TIMEOUT
                self._requests += 1
            else:
                self.end()
        return self._ask_at

    def take_file(self) -> HistoryFile | None:
        file, self._file = self._file, None
        return file if file is not None and file.head.precedes(self._history.stored_from) else None

    def on_fetch(self, sender: MemberId, fetch: FetchHistory) -> None:
        """Send the wanted file, or say that it is missing. If it does not exist yet, the sender asks again."""
        history, before = self._history, Position(fetch.zxid, fetch.skip)
        if before <= history.stored_from:
            self._context.outbox.send(sender, HistoryCopy(fetch, b"", b""))
        elif (head := next(history.files_before(before), None)) is None:
            machine = self._context.machine
            if before.zxid <= machine.applied_index:
                history.flush(machine.applied_index, machine.wall_ms)
        else:
            read = history.read(head)
            if read.body is None:
                read.waiters.append(partial(self._send, sender, fetch, read))
            self._send(sender, fetch, read)

    def _send(self, receiver: MemberId, fetch: FetchHistory, read: FileRead) -> None:
        """Send a file, if the disk has read it."""
        if read.body is not None:
            head = encode_head(read.head)
            fits = len(head) + len(read.body) <= MAX_COPIED_BYTES
            copy = HistoryCopy(fetch, head, read.body) if fits else HistoryCopy(fetch, b"", b"")
            self._context.outbox.send(receiver, copy)

    def on_copy(self, sender: MemberId, copy: HistoryCopy) -> None:
        before = Position(copy.fetch.zxid, copy.fetch.skip)
        if self._ask_at == inf or before != self._history.stored_from:
            return
        self._history.has_work = True
        if not copy.head:
            self._lacking.add(sender)
            self._ask_at = -inf
            return
        try:
            head = decode_head(copy.head)
            decode_body(head, copy.body)
        except ValueError as error:
            raise MalformedMessage(f"a file of the history is invalid: {error}") from None
        self._file, self._ask_at = HistoryFile(head, copy.body), inf
        self._requests -= 1  # this member gets the next request too
