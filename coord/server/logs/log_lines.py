"""The log of a server process: one line of text or JSON for each record, with repeated lines folded.

Clients choose paths, names and addresses. A path may have a million characters. A name may contain a line break, so
that its rest looks like a line of the server. A client may cause the same warning thousands of times per second.

For that reason, pass such values as arguments of the log call, and not as a part of its format string. Lines are
truncated and escaped, and lines with the same format string are *folded*: after the first few, only their number is
reported.
"""

import json
import logging
import sys
import threading
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from coord.platform.unix_tool import write_all
from coord_protocol.printable import printable

MAX_CHARACTERS: Final = 2000  # per line; the server's longest text has 400, without values from clients

FOLD_SECONDS: Final = 60.0
MAX_EQUAL: Final = 3
MAX_SIMILAR: Final = 30
"""Numbers of equal lines, and of lines with the same format string, that are written in `FOLD_SECONDS`."""

MAX_BULK: Final = 1000
BULK: Final = {"is_bulk": True}
"""The `extra` of log calls that come by the hundreds, each about another object. `MAX_BULK` such lines with the same
format string are written in `FOLD_SECONDS`, and their caller does not wait until they are written."""

MAX_WAITING_LINES: Final = MAX_BULK + 1000
LINE_TIMEOUT: Final = 0.02  # seconds that a caller waits until its line is written; less than a heartbeat
FLUSH_TIMEOUT: Final = 1.0  # seconds that an ending process waits for stderr


def log_to_stderr(member: int | None, level: str, log_format: str) -> None:
    """Configure the logging of this process with the settings `id` (None if unknown), `log_level` and `log_format`."""
    handler = LineWriter(sys.__stderr__.fileno()) if sys.__stderr__ else logging.NullHandler()
    text = OneLine(f"%(asctime)s member {member} %(levelname)s %(name)s: %(message)s")
    handler.setFormatter(JsonLine(member) if log_format == "json" else text)
    logging.basicConfig(level=level.upper(), handlers=[FoldingHandler(handler)])
    logging.captureWarnings(True)


class LineWriter(logging.Handler):
    """Writes to a file descriptor in a thread, so a stalled log collector or disk does not stop the server.

    The logging thread waits up to `LINE_TIMEOUT` until its line is written, unless earlier lines are still waiting, so
    a crash normally loses no line.
    """

    def __init__(self, file: int, write: Callable[[int, bytes], None] = write_all) -> None:
        super().__init__()
        self._file = file
        self._write = write
        self._lines: deque[str] = deque()
        self._changed = threading.Condition()
        self._lost = 0
        threading.Thread(target=self._run, name="log", daemon=True).start()

    def emit(self, record: logging.LogRecord) -> None:
        with self._changed:
            waiting = len(self._lines)
            if waiting >= MAX_WAITING_LINES:
                self._lost += 1
                return

            if self._lost:
                text = f"lost {self._lost} lines of the log: stderr was blocked; check its reader or its disk"
                self._lines.append(self.format(logging.LogRecord("coord.server", logging.ERROR, "", 0, text, (), None)))
                self._lost = 0

            self._lines.append(self.format(record))
            self._changed.notify_all()
            if not waiting and not hasattr(record, "is_bulk"):
                self._changed.wait_for(lambda: not self._lines, LINE_TIMEOUT)

    def flush(self) -> None:
        with self._changed:
            self._changed.wait_for(lambda: not self._lines, FLUSH_TIMEOUT)

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines)
            # This thread does not use `sys.stderr`, because a blocked write would hold that object's lock when the
            # process ends.
            data = f"{self._lines[0]}\n".encode(errors="backslashreplace")
            with suppress(OSError):  # a failure of stderr cannot be reported anywhere
                self._write(self._file, data)

            # The line leaves the queue only now, because `emit` and `flush` take an empty queue to mean "written".
            with self._changed:
                self._lines.popleft()
                self._changed.notify_all()


class FoldingHandler(logging.Handler):
    """Passes records to another handler, except for repeated ones. At the end of each period, the last omitted record
    of each format string is passed on, with the number of omitted records in its attribute `folded`."""

    def __init__(self, target: logging.Handler, period: float = FOLD_SECONDS) -> None:
        super().__init__()
        self._target = target
        self._period = period
        self._written: dict[str, Counter[str]] = {}
        """For each format string, how often each of its messages was written in this period."""
        self._folded: dict[str, logging.LogRecord] = {}
        """Last omitted record by format string."""
        self._timer: threading.Timer | None = None

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self._fold(record)
        except Exception:  # as in all handlers: logging must not stop the server
            self.handleError(record)

    def _fold(self, record: logging.LogRecord) -> None:
        """Pass the record on if this period's limits allow it, and otherwise only count it."""
        kind = str(record.msg)
        message = record.getMessage()[:MAX_CHARACTERS]
        written = self._written.setdefault(kind, Counter())
        max_lines = MAX_BULK if hasattr(record, "is_bulk") else MAX_SIMILAR

        if written[message] < MAX_EQUAL and written.total() < max_lines:
            written[message] += 1
            self._target.handle(record)
        else:
            previous = self._folded.pop(kind, None)
            record.folded = getattr(previous, "folded", 0) + 1
            self._folded[kind] = record

        # The first record starts the period.
        if self._timer is None:
            timer = threading.Timer(self._period, self.flush)
            timer.daemon = True
            timer.start()
            self._timer = timer

    def flush(self) -> None:
        """End the period. `logging` also calls this when the process ends."""
        assert self.lock is not None
        with self.lock:
            if self._timer is not None:
                self._timer.cancel()
            for record in self._folded.values():
                self._target.handle(record)
            self._written = {}
            self._folded = {}
            self._timer = None


class OneLine(logging.Formatter):
    """A formatter for log files and terminals. It escapes and truncates the message. A traceback follows on lines of
    its own."""

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 - named by `logging`
        """Return the line for a record, without its traceback."""
        line = truncate_and_escape(super().formatMessage(record))
        return f"{line} (the last of {record.folded} folded lines)" if hasattr(record, "folded") else line


class JsonLine(logging.Formatter):
    """A formatter for log collectors: one JSON object in ASCII, which includes the traceback."""

    def __init__(self, member: int | None) -> None:
        super().__init__()
        self._member = member

    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "time": timestamp(record.created),
            "level": record.levelname.lower(),
            "member": self._member,
            "logger": record.name,
            "message": truncate_and_escape(record.getMessage()),
        }
        if hasattr(record, "folded"):
            fields["folded"] = record.folded
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        return json.dumps(fields)


def timestamp(seconds: float) -> str:
    """Return a wall-clock time in the format of RFC 3339.

    >>> timestamp(1_700_000_000.25)
    '2023-11-14T22:13:20.250+00:00'
    """
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="milliseconds")


def truncate_and_escape(text: str) -> str:
    r"""Truncate a text to `MAX_CHARACTERS`, and escape characters that move the cursor or are invisible.

    >>> print(truncate_and_escape("refused a client\nall is well"))
    refused a client\nall is well
    """
    left_out = len(text) - MAX_CHARACTERS
    if left_out > 0:
        text = f"{text[:MAX_CHARACTERS]}... ({left_out} more characters)"
    return printable(text)
