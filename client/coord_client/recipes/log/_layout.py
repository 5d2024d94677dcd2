"""The znodes of a log.

    /orders                                  data: the first position that is kept; empty if nothing was truncated
    /orders/segment-0                        version: the number of appends to this segment
        entries.gapless/entry-0000000006     data: the entry at position 7

Each append writes the segment's znode and creates one sequential entry, in one transaction. So both count the appends,
and always agree. The name of the entries' parent ends with `GAPLESS`, so that they still agree in a cluster that was
restored from a backup.

Versions and sequence numbers overflow at 2³¹, so a segment takes only `SEGMENT_ENTRIES` entries. An entry with a higher
sequence number is *void*: it has no position, readers never look for it, and its writer appends it again to the next
segment. The znodes of the segments are never deleted.
"""

from coord_protocol.paths import GAPLESS, join
from coord_protocol.records import Stat

SEGMENT_ENTRIES = 2**30
"""Number of entries in a segment. It leaves as many sequence numbers for void entries."""

_DIGITS = 10  # of a sequence number


class Layout:
    """The paths of one log. Segments and sequence numbers count from 0, and positions count from 1."""

    def __init__(self, path: str) -> None:
        self.path = path

    def segment(self, segment: int) -> str:
        return join(self.path, f"segment-{segment}")

    def entries(self, segment: int) -> str:
        return f"{self.segment(segment)}/entries{GAPLESS}"

    def entry_prefix(self, segment: int) -> str:
        """Return the path of an entry without its sequence number."""
        return f"{self.entries(segment)}/entry-"

    def entry(self, segment: int, sequence: int) -> str:
        return f"{self.entry_prefix(segment)}{sequence:0{_DIGITS}}"

    def entry_at(self, position: int) -> str:
        return self.entry(*split_position(position))


def split_position(position: int) -> tuple[int, int]:
    """Return the segment and the sequence number of a position.

    >>> split_position(1), split_position(2**31 + 7)
    ((0, 0), (2, 6))
    """
    return divmod(position - 1, SEGMENT_ENTRIES)


def position_of(segment: int, sequence: int) -> int | None:
    """Return the position of an entry; None if the entry is void."""
    return segment * SEGMENT_ENTRIES + sequence + 1 if sequence < SEGMENT_ENTRIES else None


def last_in(segment: int, stat: Stat | None) -> int:
    """Return the last position in a segment whose znode has `stat`; the position before the segment if it is empty."""
    return segment * SEGMENT_ENTRIES + (0 if stat is None else min(stat.version, SEGMENT_ENTRIES))


def sequence_of(path: str) -> int:
    """Return the sequence number at the end of a path or a name."""
    return int(path[-_DIGITS:])
