"""The output of one run of `coord cron`: pipes of its own, whose lines are copied to coord's streams behind a label.

Threads of the run's guard do the copying. A flood or a stalled reader therefore delays neither the session nor a stop,
and a daemon can still write after the run and `coord cron` have ended, because the guard stays until its pipes close.
"""

import errno
import fcntl
import os
import re
import select
import stat
import threading
import time
from contextlib import suppress
from typing import Final

READ_BYTES: Final = 64 * 1024  # the capacity of a pipe
MAX_LINE_BYTES: Final = 1024 * 1024  # a line is broken once this much of it waits for its end
LOCK_RETRY_DELAY: Final = 0.01  # seconds; the kernel takes two guards that each wait in one thread for a deadlock
_PIECE: Final = re.compile(rb"(?s).{0,%d}\n|[^\n]*\n" % (select.PIPE_BUF - 1))
"""As many lines as a pipe takes in one piece, so that no line of coord's own log splits one; or one longer line."""


class Relay(threading.Thread):
    """Replaces the descriptors `streams`, which are the same file, by a pipe. The thread copies that pipe's lines."""

    def __init__(self, label: bytes, *streams: int) -> None:
        super().__init__()
        self.streams = streams
        self._label = label
        self._output = os.dup(streams[0])
        self._written = self._waiting = self._lost = 0
        """Numbers of lines: written, read but not written yet, and refused by the output."""
        self._rest = b""
        """Beginning of a line whose end has not arrived."""
        self._input, writer = os.pipe()
        for stream in streams:
            os.dup2(writer, stream)
        os.close(writer)

    def restore(self) -> None:
        """Give this process its streams back, so that only the command's processes keep the pipe open."""
        for stream in self.streams:
            os.dup2(self._output, stream)

    def has_writer(self) -> bool:
        """Return whether a process keeps the pipe open. After the run and `restore`, that is a daemon."""
        hangups = select.poll()
        hangups.register(self._input, select.POLLHUP)
        return not hangups.poll(0)

    def drain(self, stall_timeout: float) -> None:
        """Wait until all lines are written, or until the reader takes none in this time. Never wait for a daemon."""
        written = None
        while self.is_alive() and written != self._written and not self.has_writer():
            written = self._written
            self.join(stall_timeout)

    def give_up(self) -> int:
        """Discard what `drain` has left, and return the number of lost lines. The lines of a daemon keep waiting."""
        if self.has_writer():
            return self._lost
        rest = self._rest + b"".join(iter(lambda: os.read(self._input, READ_BYTES), b""))
        return self._lost + self._waiting + rest.count(b"\n") + (rest[-1:] not in (b"", b"\n"))

    def run(self) -> None:
        # A line break takes the place of the pipe's end, and of the rest of a line that is too long.
        while (data := os.read(self._input, READ_BYTES)) or self._rest:
            if not data or (len(self._rest) >= MAX_LINE_BYTES and not data.startswith(b"\n")):
                data = b"\n" + data
            lines, end, self._rest = (self._rest + data).rpartition(b"\n")
            if end:
                self._waiting = lines.count(end) + 1
                self._lock(fcntl.LOCK_EX)
                with suppress(OSError):  # a broken log must not fail the job
                    self._write(self._label + lines.replace(end, end + self._label) + end)
                self._lock(fcntl.LOCK_UN)
                self._lost, self._waiting = self._lost + self._waiting, 0

    def _lock(self, operation: int) -> None:
        """Keep other runs from writing into a long line. Only a pipe or a socket splits a write."""
        while stat.S_IFMT(os.fstat(self._output).st_mode) in (stat.S_IFIFO, stat.S_IFSOCK):
            try:
                fcntl.lockf(self._output, operation)
                return
            except OSError as error:
                if error.errno != errno.EDEADLK:  # only Linux can lock these files
                    return
                time.sleep(LOCK_RETRY_DELAY)

    def _write(self, lines: bytes) -> None:
        for piece in _PIECE.findall(lines):
            rest, count = piece, piece.count(b"\n")
            while rest:
                try:
                    rest = rest[os.write(self._output, rest) :]
                except BlockingIOError:  # another process that shares the file has made it non-blocking
                    select.select((), [self._output], ())
            self._written += count
            self._waiting -= count
