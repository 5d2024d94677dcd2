"""The file of a traced server: a sequence of marks of equal size.

Times are nanoseconds of `time.perf_counter_ns`, which all processes of a machine share.
"""

from collections.abc import Iterator
from enum import IntEnum, auto
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

MARK: Final = Struct("=Bqq")  # kind, time, value


class Span(NamedTuple):
    """A period in nanoseconds."""

    begin: int
    end: int


class Phase(IntEnum):
    """Marks at which the main loop begins or resumes a phase. The value is the CPU time of its thread."""

    SELECT = auto()
    RECEIVE = auto()
    HANDLE = auto()
    PROPOSE = auto()
    SEND_TO_PEERS = auto()
    SUBMIT_TO_DISK = auto()
    FSYNC = auto()
    APPLY = auto()
    SEND_TO_CLIENTS = auto()
    SNAPSHOT = auto()


class Count(IntEnum):
    """Marks that are only counted. Time and value are 0."""

    TURN = max(Phase) + 1
    COMMIT = auto()
    HAND_OVER = auto()
    EPOLL = auto()
    READ = auto()
    WRITE = auto()
    DISK = auto()


class Event(IntEnum):
    """Marks on the way of a write. From APPEND_SENT on, the value is the highest log index concerned."""

    IDLE = max(Count) + 1
    WOKEN = auto()
    FSYNC_BEGUN = auto()
    FSYNC_ENDED = auto()
    REQUEST_RECEIVED = auto()
    FORWARD_SENT = auto()
    FORWARD_RECEIVED = auto()
    APPEND_SENT = auto()
    APPEND_RECEIVED = auto()
    ACK_SENT = auto()
    ACK_RECEIVED = auto()
    APPLY_BEGUN = auto()
    REPLY_SENT = auto()


def read_marks(file: Path) -> Iterator[tuple[int, int, int]]:
    """Return kind, time and value of all marks of a server that has stopped cleanly."""
    return MARK.iter_unpack(file.read_bytes())
