"""Copies the older history from other members (`coord.core.replica.archive`).

A member that has received a snapshot, or has found a damaged file, lacks the older history. It copies the missing files
from the other members, the newest file first. So replacing the members one by one loses no history.
"""

from functools import partial
from math import inf
from typing import Final

from coord.core.raft import MalformedMessage, MemberId
from coord.core.replica.context import ReplicaContext
from coord.core.replica.disk_requests import HistoryFile
from coord.core.replica.messages import MAX_COPIED_BYTES, FetchHistory, HistoryCopy
from coord.core.state.history.change_history import FileRead
from coord.core.state.history.changes import Position
from coord.core.state.history.files import decode_body, decode_head, encode_head

FETCH_TIMEOUT: Final = 1.0
"""Seconds after which the next member is asked for a missing file."""

MAX_COPY_WAIT: Final = 5.0
"""Seconds without a copied file after which clients are told of the gap. The members with the files may be down."""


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
