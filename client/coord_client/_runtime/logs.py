"""The client's only logger, `coord_client`.

INFO     a connection is established or lost; the client is closed
WARNING  a server is unreachable at the start, or in an outage; a session expires; a recipe ignores invalid data;
         a function delays a graceful shutdown; a heartbeat is late
ERROR    a function of the application has failed; the block of a lost lock has not ended in time

The logger has no handler, so unless the application configures `logging`, Python prints the warnings and errors to
stderr, as it does for an exception in a thread. A `NullHandler` would hide a function that keeps failing in the
background. For the same reason, errors are logged even if the logger is disabled: by default, `dictConfig` and
`fileConfig` disable all loggers that exist already.
"""

import logging
import time
from collections import Counter
from typing import Any, Final

MAX_SIMILAR: Final = 5
PERIOD: Final = 60.0
"""Without a configuration, at most `MAX_SIMILAR` similar messages are printed in this many seconds."""

_logger: Final = logging.getLogger("coord_client")


class _Log(logging.LoggerAdapter[logging.Logger]):
    """Passes errors on to the handlers of a disabled logger. The logger's level and filters still apply."""

    def log(self, level: int, msg: object, *args: object, **options: Any) -> None:
        if isinstance(error := options.get("exc_info"), BaseException):  # `logging` drops an error that is falsy
            options["exc_info"] = type(error), error, error.__traceback__
        logger = self.logger
        if logger.disabled and level >= logging.ERROR:
            logger = logging.Logger(self.logger.name)  # not registered, so no configuration has disabled it
            logger.parent = self.logger
            logger.filters = self.logger.filters
        logger.log(level, msg, *args, stacklevel=2, **options)


class _ForStderr(logging.Filter):
    """Names the client in its messages, and limits their number, unless the application has its own handlers."""

    def __init__(self) -> None:
        super().__init__()
        self._counts: Counter[tuple[str, object]] = Counter()
        """Number of messages in this period, by their format string and the class of their exception."""
        self._period_end = 0.0

    def filter(self, record: logging.LogRecord) -> bool:
        if _logger.hasHandlers():
            return True

        now = time.monotonic()
        if now >= self._period_end:
            self._counts = Counter()
            self._period_end = now + PERIOD

        exception_class = record.exc_info[0] if record.exc_info else None
        kind = (str(record.msg), exception_class)
        self._counts[kind] += 1

        record.msg = f"coord_client: {record.msg}"
        if self._counts[kind] == MAX_SIMILAR:
            record.msg += " (omitting similar messages for up to a minute; configure logging to see all)"
        return self._counts[kind] <= MAX_SIMILAR


_logger.addFilter(_ForStderr())

log: Final = _Log(_logger)
