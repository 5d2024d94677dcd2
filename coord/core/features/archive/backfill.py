"""Copies the older history from other members (`coord.core.features.archive.archive`).

A member that has received a snapshot, or has found a damaged file, lacks the older history. It copies the missing files
from the other members, the newest file first. `coord member` waits for this copy, so that replacing the members one by
one loses no history.

A file travels in parts (`coord.core.replica.snapshots.pacing`). The sender keeps no state, and its file may change
between two parts, so the last part has a checksum of the whole file, and the receiver begins again if that checksum
differs.
"""

from collections import defaultdict
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Final
from zlib import crc32

from coord.core.raft import MalformedMessage, MemberId
from coord.core.replica.context import ReplicaContext
from coord.core.replica.disk_requests import HistoryFile
from coord.core.replica.messages import MAX_COPIED_BYTES, FetchHistory, HistoryPart
from coord.core.replica.snapshots.pacing import Pace
from coord.core.state.history.change_history import FileRead
from coord.core.state.history.changes import Position
from coord.core.state.history.files import decode_body, decode_head, encode_head
from coord.core.status import HistoryCopy

FETCH_TIMEOUT: Final = 1.0
"""Seconds after which the next member is asked for a missing file."""

MAX_COPY_WAIT: Final = 5.0
"""Seconds without a copied file after which clients are told of the gap. The members with the files may be down."""

STALLED_AFTER: Final = 10.0
"""Seconds without a part of a file after which the status shows the copy as stalled."""


@dataclass(slots=True)
class _Fetching:
    """The member asks for the file before its oldest file."""

    ask_at: float
    """Time of the next request."""

    lacking: set[MemberId] = field(default_factory=set)
    """Members that do not have the file."""

    parts: defaultdict[MemberId, bytearray] = field(default_factory=lambda: defaultdict(bytearray))
    """The received beginning of the file, by sender. Each member has its own version of the file."""


class _Storing:
    """The file has arrived. The next file is fetched when the disk has written this file."""


@dataclass(frozen=True, slots=True)
class _Ended:
    """The history has reached a limit, or no member has an older file."""

    stored_from: Position
    """Start of this member's files when the copy ended. If the start changes later, a new copy may be needed."""


class Backfill:
    """Copies the files that precede this member's history from other members, and serves their requests for files."""

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        self._history = context.machine.history
        self._phase: _Fetching | _Storing | _Ended = _Ended(self._history.stored_from)
        self._sources: list[MemberId] = []
        """The members in the order in which they are asked. A member that does not answer moves to the end."""
        self._asked: MemberId | None = None
        """The member that has not answered the latest request yet."""
        self._pace = Pace(MAX_COPIED_BYTES // 4)  # on a fast link, a usual file takes one round trip
        self._file: HistoryFile | None = None
        """A completely received file, until the archive takes it for the disk."""
        self._began_at = 0.0
        """Time at which the search for the next older file began. Clients wait for the copy only until `MAX_COPY_WAIT`
        after this time."""
        self._progress_at = 0.0
        """Time of the copy's latest progress. The status shows the copy as stalled `STALLED_AFTER` later."""
        self.begin()

    @property
    def state(self) -> HistoryCopy:
        if isinstance(self._phase, _Ended):
            return HistoryCopy.DONE
        return (
            HistoryCopy.RUNNING if self._context.clock.now < self._progress_at + STALLED_AFTER else HistoryCopy.STALLED
        )

    def begin(self) -> None:
        """Ask for the file before the oldest file."""
        if self._context.config.history.max_bytes:
            self._phase = _Fetching(ask_at=self._context.clock.now)
            self._began_at = self._progress_at = self._context.clock.now
            self._history.is_being_copied = True
            self._history.wake_archive()

    def resume(self) -> None:
        """Begin again if the history has lost files since `end`, or if a received file was not written."""
        is_busy = isinstance(self._phase, _Fetching) or self._context.clock.now < self._progress_at + FETCH_TIMEOUT
        if not is_busy and self._phase != _Ended(self._history.stored_from):
            self.begin()

    def end(self) -> None:
        """Ask for no more files, because the history has reached a limit."""
        self._phase = _Ended(self._history.stored_from)
        self._file = None
        self._history.is_being_copied = False

    def tick(self, now: float) -> float:
        """Send the request that is due. Return the time of the next request."""
        if now >= self._began_at + MAX_COPY_WAIT:
            self._history.is_being_copied = False
        if isinstance(self._phase, _Fetching) and now >= self._phase.ask_at:
            self._ask(self._phase, now)
        return self._phase.ask_at if isinstance(self._phase, _Fetching) else inf

    def _ask(self, fetching: _Fetching, now: float) -> None:
        """Request the next part of the file, or end the copy if no member can have an older file."""
        before = self._history.stored_from
        is_history_complete = before <= Position(0)
        source = None if is_history_complete else self._choose_source(fetching.lacking)
        self._asked = source

        if source is None:
            self.end()
        else:
            self._context.outbox.send(source, FetchHistory(*before, len(fetching.parts[source]), self._pace.ask(now)))
            fetching.ask_at = now + FETCH_TIMEOUT

    def _choose_source(self, lacking: set[MemberId]) -> MemberId | None:
        """Return the member to ask; None if no member may have the wanted file."""
        raft = self._context.raft
        others = [member for member in raft.configuration.members if member != raft.member]
        if set(others) != set(self._sources):
            self._sources = sorted(others, key=lambda member: member == raft.leader)  # the leader's link has the log

        # A member that has not answered the last request moves to the end.
        self._sources.sort(key=lambda member: member == self._asked)

        for member in self._sources:
            if member not in lacking:
                return member
        return None

    def take_file(self) -> HistoryFile | None:
        """Remove and return the received file. Return None if there is none, or if it no longer adjoins the history."""
        file = self._file
        self._file = None
        return file if file is not None and file.head.precedes(self._history.stored_from) else None

    def on_part(self, sender: MemberId, part: HistoryPart) -> None:
        """Handle a part of the wanted file, also a late part. Raises `MalformedMessage`."""
        fetching = self._phase
        fetch = part.fetch
        now = self._context.clock.now

        # Ignore parts of other files, and parts that are repeated or out of order.
        if not isinstance(fetching, _Fetching) or Position(fetch.zxid, fetch.skip) != self._history.stored_from:
            return
        if fetch.offset != len(fetching.parts[sender]):
            return

        self._history.wake_archive()
        if sender == self._asked:
            self._pace.on_answer(len(part.data), now)
            self._asked = None
            fetching.ask_at = now
        if not part.size:
            fetching.lacking.add(sender)
            return

        # Collect the part. After a wrong checksum, the next request starts at offset 0 again.
        self._progress_at = now
        fetching.parts[sender] += part.data
        if len(fetching.parts[sender]) >= part.size:
            content = bytes(fetching.parts.pop(sender))
            if crc32(content) == part.checksum:
                self._file = _decode_file(content[: part.head_size], content[part.head_size :])
                self._phase = _Storing()

    # The sender

    def on_fetch(self, sender: MemberId, fetch: FetchHistory) -> None:
        """Send a part of a file, or say that the file is missing. If it does not exist yet, the sender asks again."""
        history = self._history
        before = Position(fetch.zxid, fetch.skip)

        if before <= history.stored_from:
            self._context.outbox.send(sender, HistoryPart(fetch))
        elif (head := next(history.files_before(before), None)) is None:
            # No file has these changes yet. Flush them, so that the repeated request finds one.
            machine = self._context.machine
            if before.zxid <= machine.applied_index:
                history.flush(machine.applied_index, machine.time_ms)
        else:
            read = history.read(head)
            if read.body is None:
                read.waiters.append(partial(self._send, sender, fetch, read))
            self._send(sender, fetch, read)

    def _send(self, receiver: MemberId, fetch: FetchHistory, read: FileRead) -> None:
        """Send a part of a file, if the disk has read the file."""
        if read.body is not None:
            self._context.outbox.send(receiver, _cut_part(encode_head(read.head), read.body, fetch))


def _cut_part(head: bytes, body: bytes, fetch: FetchHistory) -> HistoryPart:
    """Return the requested byte range of `head + body`. A file that is too large to copy is reported as missing."""
    size = len(head) + len(body)
    start = fetch.offset
    end = fetch.offset + fetch.length
    if size > MAX_COPIED_BYTES:
        return HistoryPart(fetch)
    data = head[start:end] + body[max(start - len(head), 0) : max(end - len(head), 0)]
    return HistoryPart(fetch, size, len(head), crc32(body, crc32(head)) if end >= size else 0, data)


def _decode_file(encoded_head: bytes, body: bytes) -> HistoryFile:
    """Validate and return a received file. Raises `MalformedMessage`."""
    try:
        head = decode_head(encoded_head)
        decode_body(head, body)
    except ValueError as error:
        raise MalformedMessage(f"a file of the history is invalid: {error}") from None
    return HistoryFile(head, body)
