"""A recorded change, its position in the history, and a segment of consecutive changes."""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from coord.core.raft.types import Number
from coord.core.state.leases import Identification
from coord.core.state.tree import AncestorAcls
from coord.core.state.znode import Znode
from coord_protocol.extensions import DeletionReason
from coord_protocol.records import EventType


class Position(NamedTuple):
    """A place between two changes, which is the same on all members. It may be within a transaction."""

    zxid: Number
    """All changes up to this zxid are before the position."""

    skip: Number = 0
    """Number of the changes of the next zxid that are before the position too."""

    @property
    def complete_after(self) -> int:
        """Lowest zxid whose successors have all their changes after the position."""
        return self.zxid + bool(self.skip)


class RecordedChange(msgspec.Struct, gc=False):
    """The creation, the write of data, the deletion, or the replacement of the ACL of one znode.

    It refers to the immutable znodes that the tree had, so recording a change copies no data.
    """

    zxid: int

    time_ms: int
    """The leader's wall clock."""

    type: EventType
    """NONE for the replacement of an ACL, which is no event for clients."""

    path: str

    znode: Znode
    """The znode after a creation or a write, or before a deletion. For a new ACL, the old znode without its data."""

    replaced: Znode | None
    """The znode before a write of data; None for other changes."""

    ancestor_acls: AncestorAcls

    author: Identification | None
    """The session that has sent the command; None if the cluster has made the change."""

    owner: Identification | None = None
    """The session or lease that owns the znode."""

    reason: DeletionReason = DeletionReason.NONE


@dataclass(slots=True)
class Segment:
    """All changes between two positions. `zxids` and `paths` allow a search that decodes no change of a file."""

    start: Position

    start_ms: int
    """The leader's wall clock at `start`; 0 at the beginning of a cluster."""

    end: Position
    end_ms: int
    zxids: Sequence[int]
    paths: Sequence[str]
    changes: Sequence[RecordedChange]

    memory: int = 0
    """Estimated memory of the changes in bytes; 0 in a file."""

    def index_of(self, position: Position) -> int:
        """Return the number of the segment's changes that are before `position`."""
        if position <= self.start:
            return 0
        first = bisect_right(self.zxids, position.zxid)
        skip = position.skip - (self.start.skip if position.zxid == self.start.zxid else 0)
        return min(first + skip, bisect_right(self.zxids, position.zxid + 1))

    def position_before(self, index: int) -> Position:
        """Return the position directly before the change at `index`."""
        zxid = self.zxids[index] - 1
        earlier = self.start.skip if zxid == self.start.zxid else 0
        return Position(zxid, earlier + index - bisect_left(self.zxids, zxid + 1))

    def position_after(self, index: int) -> Position:
        """Return the position directly after the change at `index`."""
        zxid, skip = self.position_before(index)
        return Position(zxid, skip + 1)
