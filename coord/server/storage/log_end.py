"""A record, outside the log, of how far the log has come. Without it, a log that has lost its end looks complete.

The record is the name of an empty file, such as `log-reaches-0000000002-4711`. The store renames that file at a start,
at a clean stop, and after the first write to each segment. It records only what is already durable, so a crash never
leaves a record that is ahead of the log.

No write waits for the new name to be durable: on a slow disk, one more sync would end sessions. A power failure
can therefore undo the latest rename, until the file system has committed it by itself.
"""

import errno
import re
from typing import Final, NamedTuple

from coord.server.storage.errors import DamagedDirectory
from coord.server.storage.files import Files, ReadableFiles
from coord.server.storage.records import segment_name
from coord.server.storage.recovery import Recovered

LOG_END_NAME: Final = re.compile(r"log-reaches-(\d{10})-(\d+)")


class LogEnd(NamedTuple):
    """A place in the files of the log. Unlike an index, it only advances: a truncation is a write too."""

    sequence: int
    """Number of the newest segment."""

    next_number: int
    """Number of the next write batch."""


def read_log_end(files: ReadableFiles) -> LogEnd:
    """Return the place that the log is known to have reached, or the beginning if the directory has no record.

    A copy that was laid over the directory brings its own record, which is the one that fits its log.
    """
    matches = filter(None, map(LOG_END_NAME.fullmatch, files.names()))
    return min((LogEnd(int(match[1]), int(match[2])) for match in matches), default=LogEnd(0, 0))


def require_log_end(files: ReadableFiles, found: Recovered) -> None:
    """Raise `DamagedDirectory` if the recovered log ends before the recorded place."""
    recorded = read_log_end(files)
    if LogEnd(found.sequence, found.next_number) >= recorded:
        return
    name = segment_name(recorded.sequence)
    problem = "has lost its end" if name in files.names() else "is missing"
    raise DamagedDirectory(files.directory, f"{files.directory}/{name}, the newest file of the log, {problem}")


def record_log_end(files: Files, end: LogEnd) -> None:
    """Replace the record, unless the disk is full. The log must be durable up to `end`."""
    name = f"log-reaches-{end.sequence:010d}-{end.next_number}"
    names = files.names()
    outdated = [other for other in names if LOG_END_NAME.fullmatch(other) and other != name]
    try:
        if name not in names:
            if outdated:
                files.rename(outdated.pop(), name)
            else:
                files.create(name, 0)
        for other in outdated:
            files.remove(other)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):  # an earlier record is still true
            raise
