"""The client's only logger, `coord_client`.

INFO     a connection is established or lost; the client is closed
WARNING  a server is unreachable at the start, or in an outage; a session expires; a recipe ignores invalid data;
         a function delays a planned stop
ERROR    a function of the application has failed; the block of a lost lock has not ended in time

The logger has no handler. So without a configuration of `logging`, Python prints the warnings and errors to stderr, as
it prints the error of a thread. A `NullHandler` would hide a function that fails again and again in the background.
"""

import logging
import time
from collections import Counter
from typing import Final

MAX_SIMILAR: Final = 5
PERIOD: Final = 60.0
"""Without a configuration, at most `MAX_SIMILAR` similar messages are printed in this many seconds."""

log: Final = logging.getLogger("coord_client")


class _ForStderr(logging.Filter):
    """Names the client in its messages, and limits their number, unless the application has its own handlers."""

    def __init__(self) -> None:
        super().__init__()
        self._counts: Counter[tuple[str, object]] = Counter()
        """Number of messages in this period, by their format string and the class of their exception."""
        self._period_end = 0.0

    def filter(self, record: logging.LogRecord) -> bool:
        if log.hasHandlers():
            return True
        if (now := time.monotonic()) >= self._period_end:
            self._counts, self._period_end = Counter(), now + PERIOD
        kind = str(record.msg), record.exc_info and record.exc_info[0]
        self._counts[kind] += 1
        record.msg = f"coord_client: {record.msg}"
        if self._counts[kind] == MAX_SIMILAR:
            record.msg += " (omitting similar messages for up to a minute; configure logging to see all)"
        return self._counts[kind] <= MAX_SIMILAR


log.addFilter(_ForStderr())
