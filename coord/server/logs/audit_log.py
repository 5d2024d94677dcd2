"""The file of the audit log: one line of JSON for each change.

The main loop encodes the records, and a thread writes them, so the main loop never waits for this file. The thread does
not encode: while a thread computes, each system call of the main loop waits 5 ms for the interpreter's lock.

While the disk is slow, `coord.core.features.audit.audit` makes further audited requests wait. No client waits
for a disk that has failed or stalled. Records are then dropped above `MAX_UNWRITTEN_BYTES`, and a later record says
how many.

The path is checked before each write, so the file can be renamed, deleted or truncated without a signal.
"""

import json
import logging
import os
import threading
import time
from collections import deque
from contextlib import suppress
from functools import lru_cache
from math import inf
from pathlib import Path
from typing import Final

from coord.core.features.audit.records import Fields, record_of_end
from coord.core.replica.reporting.events import Audited
from coord.core.state.sessions.leases import EndedLease
from coord.platform.files import check_writable
from coord.server.configuration.settings import ConfigError
from coord.server.logs.log_lines import timestamp

log = logging.getLogger("coord.server")

MAX_UNWRITTEN_BYTES: Final = 32 * 1024 * 1024  # 100,000 small records; twice the auditor's `FULL_BYTES`
# Length of one write. Even a slow disk completes it within `STALL_TIMEOUT`, and then the waiting clients get new room.
WRITE_BYTES: Final = 64 * 1024
WRITE_PAUSE: Final = 0.05  # seconds for which the thread collects records
STALL_TIMEOUT: Final = 5.0  # seconds after which the disk counts as failed if one write has not returned

# All records of a turn have the same time. With the cache, an audited write takes 47 instead of 55 µs (measured).
_timestamp = lru_cache(maxsize=1)(timestamp)


class AuditLog:
    """An audit log, which is written for the duration of a `with` block."""

    def __init__(self, path: Path, member: int) -> None:
        """Raises `ConfigError` if the file cannot be opened."""
        self._path = path
        self._member = member
        try:
            self._file = _open(path)
        except OSError as error:
            raise _build_config_error(path, error) from error
        self._queue: deque[bytes] = deque()
        """Lines that wait for the thread."""
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="audit log", daemon=True)

        # Only the main loop changes these:
        self._added_bytes = 0
        self.lost = 0
        """Number of dropped records."""

        # Only the thread changes these:
        self._taken_bytes = 0
        self._lost_recorded = 0
        self._lines = b"\n" if _ends_within_line(path) else b""
        self._written = 0
        """Number of bytes of `_lines` that are in the file."""
        self._has_error = False
        """Whether the last write failed."""
        self._stalls_at = inf
        """Monotonic time at which the present write has taken too long; infinity between writes."""

    def __enter__(self) -> AuditLog:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        """Wait until the thread has written the remaining records, unless its write stalls."""
        self._closing.set()
        while self._thread.is_alive() and time.monotonic() < self._stalls_at:
            self._thread.join(WRITE_PAUSE)
        if self._thread.is_alive() or self._has_error:
            log.error("the audit log %s lacks its last records: check its disk", self._path)

    @property
    def is_failing(self) -> bool:
        """Whether the last write has failed, or the present write has stalled."""
        return self._has_error or time.monotonic() >= self._stalls_at

    def unwritten_bytes(self) -> int:
        """Return the size of the queued lines, for back-pressure; 0 while the disk fails, so that no client waits."""
        waiting = self._added_bytes - self._taken_bytes
        return 0 if not waiting or self.is_failing else waiting

    def add(self, record: Audited) -> None:
        """Queue the record of a request. It is dropped only if the queue is full and the disk is failing."""
        if self._is_full() and self.is_failing:
            self.lost += 1
        else:
            self._append(self._encode_line(record.at_ms / 1000, record.fields))

    def add_end(self, ended: EndedLease) -> None:
        """Queue the record of an ended session or lease. It is dropped if the queue is full, because this server cannot
        slow down the clients of other servers."""
        if self._is_full():
            self.lost += 1
        else:
            self._append(self._encode_line(time.time(), record_of_end(ended)))

    def _is_full(self) -> bool:
        return self._added_bytes - self._taken_bytes > MAX_UNWRITTEN_BYTES

    def _append(self, line: bytes) -> None:
        self._added_bytes += len(line)
        self._queue.append(line)

    def _run(self) -> None:
        """Main function of the writer thread. After `_closing` is set, it writes once more and closes the file."""
        is_last = False
        while not is_last:
            is_last = self._closing.wait(WRITE_PAUSE)
            try:
                self._write_queued()
            except OSError as error:
                log.error("cannot write the audit log %s: %s; check its disk", self._path, error.strerror)
                self._has_error = True
            self._stalls_at = inf
        os.close(self._file)

    def _write_queued(self) -> None:
        """Write all queued lines. After an `OSError`, the next call resumes where this call stopped."""
        while lines := self._lines or self._take_lines():
            self._lines = lines
            self._stalls_at = time.monotonic() + STALL_TIMEOUT
            self._follow_rotation()
            while self._written < len(lines):
                self._written += os.write(self._file, lines[self._written : self._written + WRITE_BYTES])
                self._stalls_at = time.monotonic() + STALL_TIMEOUT
                self._has_error = False
            self._lines = b""
            self._written = 0

    def _follow_rotation(self) -> None:
        """Open the path again if the file was renamed, deleted or truncated. A partly written line is written again
        from its beginning."""
        with suppress(FileNotFoundError):
            found = self._path.stat()
            is_same_file = os.path.samestat(found, os.fstat(self._file))
            was_truncated = found.st_size == 0 and self._written > 0
            if is_same_file and not was_truncated:
                return

        old = self._file
        self._file = _open(self._path)
        self._written = self._lines.rfind(b"\n", 0, self._written) + 1
        os.close(old)

    def _take_lines(self) -> bytes:
        """Dequeue about `WRITE_BYTES` of lines. If records were dropped, log that and append a line that counts
        them."""
        lines = bytearray()
        while self._queue and len(lines) < WRITE_BYTES:
            lines += self._queue.popleft()
        self._taken_bytes += len(lines)

        if count := self.lost - self._lost_recorded:
            self._lost_recorded += count
            log.error("the audit log %s has lost %d records: its disk was full, or has stalled", self._path, count)
            lines += self._encode_line(time.time(), {"operation": "records_lost", "count": count})
        return bytes(lines)

    def _encode_line(self, at: float, fields: Fields) -> bytes:
        # `json` escapes everything but printable ASCII, so a client's text cannot begin a line or control a terminal.
        return json.dumps({"time": _timestamp(at), "member": self._member, **fields}).encode() + b"\n"


def check_audit_log(path: Path) -> None:
    """Raise `ConfigError` if `AuditLog` could not open `path`. Does not create the file."""
    try:
        if path.is_fifo():
            check_writable(path)  # closing the pipe would end its reader
            return
        try:
            os.close(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_NONBLOCK))
        except FileNotFoundError:
            check_writable(path.resolve().parent)
    except OSError as error:
        raise _build_config_error(path, error) from error


def _build_config_error(path: Path, error: OSError) -> ConfigError:
    return ConfigError(f"audit_log = {str(path)!r}: {error.strerror}; give a writable file")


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
