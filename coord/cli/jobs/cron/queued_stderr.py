"""A stderr that never blocks the event loop of `coord cron`.

The lines of all runs go to that stream too, and can fill its pipe. A write that waits for the reader would cost all
other runs their locks.
"""

import io
import logging
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr
from typing import Any

from coord.cli.guard.run_output import write_whole
from coord.server.logs.log_lines import LineWriter


class _Lines(io.RawIOBase):
    """Passes whole lines to a `LineWriter`."""

    def __init__(self, writer: LineWriter) -> None:
        self._writer = writer

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        for line in bytes(data).decode().splitlines():
            self._writer.handle(logging.makeLogRecord({"msg": line}))
        return len(data)


@contextmanager
def queuing_stderr() -> Iterator[None]:
    """Let a thread write the lines of `sys.stderr`. If too many lines wait, further ones are only counted."""
    writer = LineWriter(2, write_whole)
    stream: Any = _Lines(writer)
    try:
        with redirect_stderr(io.TextIOWrapper(stream, "utf-8", "backslashreplace", line_buffering=True)):
            yield
    finally:
        writer.flush()
