"""The file of the audit log: one line of JSON for each change.

The main loop queues events. A thread encodes and writes them, so the server never waits for this file. While the
disk is slow or full, events wait in memory. Above `MAX_UNWRITTEN_BYTES`, events are dropped, and a later record states
their number.

Clients can send requests faster than the thread encodes them, and could hide a change among the dropped records in this
way. So the main loop encodes events itself while the thread is behind, which slows the clients down.

The path is checked before each write, so the file can be renamed, deleted or truncated without a signal.
"""

import json
import logging
import os
import threading
import time
from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import Final

from coord.core.replica.events import Audited
from coord.core.state.leases import EndedLease
from coord.server.configuration.settings import ConfigError
from coord.server.logs.audit_records import Fields, record_of_end, record_of_request
from coord.server.logs.log_lines import timestamp

log = logging.getLogger("coord.server")

MAX_UNWRITTEN_BYTES: Final = 32 * 1024 * 1024  # 40,000 small writes
BEHIND_BYTES: Final = 1024 * 1024  # above this size of the queue, the main loop encodes events itself
EVENT_BYTES: Final = 512  # memory of an event without its request and reply
WRITE_BYTES: Final = 8 * 1024 * 1024  # total length of encoded lines at which the thread starts a write
WRITE_PAUSE: Final = 0.05  # seconds for which the thread collects events between two writes
CLOSE_TIMEOUT: Final = 5.0  # seconds that a stopping server waits for the disk


class AuditLog:
    """An audit log, which is written for the duration of a `with` block."""

    def __init__(self, path: Path, member: int) -> None:
        """Raises `ConfigError` if the file cannot be opened."""
        self._path = path
        self._member = member
        try:
            self._file = _open(path)
        except OSError as error:
            raise ConfigError(f"audit_log = {str(path)!r}: {error.strerror}; give a writable file") from error
        self._queue: deque[tuple[float, int, Audited | EndedLease | bytes]] = deque()
        """For each waiting event: its wall-clock time, its memory in bytes, and the event or its encoded line."""
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="audit log", daemon=True)

        # Only the main loop changes these:
        self._added_bytes = 0
        self.lost = 0
        """Number of dropped events."""

        # Only the thread changes these:
        self._taken_bytes = 0
        self._lost_recorded = 0
        self._lines = b"\n" if _ends_within_line(path) else b""
        self._written = 0
        """Number of bytes of `_lines` that are in the file."""
        self.is_failing = False
        """Whether the last write failed."""

    def __enter__(self) -> "AuditLog":
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._closing.set()
        self._thread.join(CLOSE_TIMEOUT)
        if self._thread.is_alive() or self.is_failing:
            log.error("the audit log %s lacks its last records: check its disk", self._path)

    def add(self, event: Audited | EndedLease) -> None:
        """Queue an event, or drop it if the queue is full."""
        queued = self._added_bytes - self._taken_bytes
        if queued > MAX_UNWRITTEN_BYTES:
            self.lost += 1
            return
        size = EVENT_BYTES + (len(event.request) + len(event.reply or b"") if isinstance(event, Audited) else 0)
        at, line = time.time(), None
        # The main loop does not encode requests without a reply: they are given up all at once, outside of the time
        # budget of a turn.
        if queued > BEHIND_BYTES and not (isinstance(event, Audited) and event.reply is None):
            line = self._encode(at, event)
            size = EVENT_BYTES + len(line)
        self._added_bytes += size
        self._queue.append((at, size, event if line is None else line))

    def _run(self) -> None:
        is_last = False
        while not is_last:
            is_last = self._closing.wait(WRITE_PAUSE)
            try:
                self._write_queued()
            except OSError as error:
                log.error("cannot write the audit log %s: %s; check its disk", self._path, error.strerror)
                self.is_failing = True
            else:
                self.is_failing = False
        os.close(self._file)

    def _write_queued(self) -> None:
        while lines := self._lines or self._take_lines():
            self._lines = lines
            self._follow_rotation()
            while self._written < len(lines):
                self._written += os.write(self._file, memoryview(lines)[self._written :])
            self._lines, self._written = b"", 0

    def _follow_rotation(self) -> None:
        """Open the path again if the file was renamed, deleted or truncated. A partly written line is written again
        from its beginning."""
        with suppress(FileNotFoundError):
            found = self._path.stat()
            if os.path.samestat(found, os.fstat(self._file)) and (found.st_size or not self._written):
                return
        old, self._file = self._file, _open(self._path)
        self._written = self._lines.rfind(b"\n", 0, self._written) + 1
        os.close(old)

    def _take_lines(self) -> bytes:
        lines = bytearray()
        while self._queue and len(lines) < WRITE_BYTES:
            at, size, event = self._queue.popleft()
            self._taken_bytes += size
            lines += event if isinstance(event, bytes) else self._encode(at, event)
        if count := self.lost - self._lost_recorded:
            self._lost_recorded += count
            log.error("the audit log %s has lost %d records: its disk was too slow or full", self._path, count)
            lines += self._line(time.time(), {"operation": "records_lost", "count": count})
        return bytes(lines)

    def _encode(self, at: float, event: Audited | EndedLease) -> bytes:
        try:
            fields = record_of_request(event) if isinstance(event, Audited) else record_of_end(event)
            return b"" if fields is None else self._line(at, fields)
        except Exception:  # a request that cannot be encoded must not end the audit log
            log.exception("cannot encode a record of the audit log; please report this")
            return self._line(at, {"operation": "records_lost", "count": 1})

    def _line(self, at: float, fields: Fields) -> bytes:
        # `json` escapes everything but printable ASCII, so a client's text cannot begin a line or control a terminal.
        return json.dumps({"time": timestamp(at), "member": self._member, **fields}).encode() + b"\n"


def _open(path: Path) -> int:
    # Without O_NONBLOCK, opening a pipe would wait for a reader.
    file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, 0o640)
    os.set_blocking(file, True)
    return file


def _ends_within_line(path: Path) -> bool:
    """Return whether the file ends with an unfinished line, which an earlier process has left."""
    if path.is_file():
        with suppress(OSError), path.open("rb") as file:  # the file may be empty, or not readable
            file.seek(-1, os.SEEK_END)
            return file.read(1) != b"\n"
    return False
