"""A recorded change, its position in the history, and a segment of consecutive changes."""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from coord.core.raft.types import Number
from coord.core.state.history.last_acls import LastAcl
from coord.core.state.sessions.leases import Identification
from coord.core.state.znodes.acl import OPEN, Acl
from coord.core.state.znodes.indexes import AncestorAcls
from coord.core.state.znodes.znode import NO_EXPIRY, Znode
from coord_protocol.extensions.history import ZnodeVersion

SEPARATOR: Final = "\0"
"""A character that no path contains."""

Data = bytes | int | None
"""A value of a znode, or the length of a value that was dropped (`coord.core.state.history.large_parts`)."""


class Position(NamedTuple):
    """A place between two changes, which is the same on all members. It may be within a transaction."""

    zxid: Number
    """All changes up to this zxid are before the position."""

    skip: Number = 0
    """Number of the changes of the next zxid that are before the position too."""

    @property
    def complete_after(self) -> int:
        """All transactions after this zxid are complete: none of their changes is before the position."""
        return self.zxid + 1 if self.skip else self.zxid


class Access:
    """The ACLs of a znode and of its ancestors at the time of a change.

    This is a plain class, so that msgspec leaves its encoding to a hook, which stores each ACL once in a segment.
    """

    __slots__ = ("acl", "ancestor_acls")

    def __init__(self, acl: Acl, ancestor_acls: AncestorAcls) -> None:
        self.acl = acl
        self.ancestor_acls = ancestor_acls


class RecordedChange(msgspec.Struct, array_like=True, gc=False, tag_field="row", tag=0):
    """The creation, the write of data, the deletion, or the replacement of the ACL of one znode.

    The record is flat, so that msgspec encodes a whole segment in one call. It shares its data with the tree.
    """

    zxid: int

    time_ms: int
    """The cluster's time."""

    type: int
    """An `EventType`. NONE stands for the replacement of an ACL, which clients do not see as an event."""

    path: str

    reason: int
    """A `DeletionReason`."""

    author: Identification | None
    """The session that has sent the command; None if the cluster has made the change."""

    owner: Identification | None
    """The session or lease that owns the znode."""

    access: Access | None
    """None if the znode has the open ACL, and every client may list its ancestors."""

    # The znode after a creation or a write, or before a deletion. For a new ACL, the old znode without its data.
    data: Data
    czxid: int
    mzxid: int
    pzxid: int
    ctime_ms: int
    mtime_ms: int
    version: int
    aversion: int
    creates: int
    child_count: int

    replaced: tuple[Data, int, int, int, int, int] | None
    """For a write: the previous `data`, `mzxid`, `mtime_ms`, `version`, `creates` and owner's id. Otherwise None."""

    @property
    def acl(self) -> Acl:
        return OPEN if self.access is None else self.access.acl

    @property
    def ancestor_acls(self) -> AncestorAcls:
        return () if self.access is None else self.access.ancestor_acls

    def znode(self) -> ZnodeVersion:
        """Return the znode that the fields from `data` on describe."""
        owner = 0 if self.owner is None else self.owner.id
        return self._znode_with(self.data, self.mzxid, self.mtime_ms, self.version, self.creates, owner)

    def old_znode(self) -> ZnodeVersion:
        """Return the znode before the change, which must not be a creation."""
        return self.znode() if self.replaced is None else self._znode_with(*self.replaced)

    def _znode_with(
        self, data: Data, mzxid: int, mtime_ms: int, version: int, creates: int, owner: int
    ) -> ZnodeVersion:
        zxids = (self.czxid, mzxid, self.pzxid)
        times = (self.ctime_ms, mtime_ms)
        counters = (version, self.aversion, creates)
        value = None if isinstance(data, int) else data
        stat = Znode(value, self.acl, *zxids, *times, *counters, owner, NO_EXPIRY, None, self.child_count).stat()
        return ZnodeVersion(value, stat._replace(data_length=data) if isinstance(data, int) else stat)


class TimedChange(RecordedChange, tag=2):
    """A deletion, or a write that changes a TTL, with the znode's old timers (`coord_protocol.timers.Timers`).

    Below `TIMERS_LEVEL`, such a change is a plain `RecordedChange`, because those levels have no other record.
    """

    ttl_ms: int
    due_ms: int


class RepeatedWrite(msgspec.Struct, array_like=True, gc=False, tag_field="row", tag=1):
    """A write of data that follows another write of the same znode in the same segment, without other changes to that
    znode in between. With 100 bytes of data, it takes half the time and space of a `RecordedChange` (measured)."""

    zxid: int
    time_ms: int
    author: Identification
    data: Data
    version: int

    first: int
    """Index in the segment of the `RecordedChange` that has the znode's path and its other fields."""

    previous: int
    """Index in the segment of the write that this write has replaced."""

    replaced: ClassVar[None] = None
    """Always None: the row at `previous` has the values that this write has replaced."""


Row = RecordedChange | TimedChange | RepeatedWrite


@dataclass(slots=True)
class HistorySegment:
    """All changes between two positions. `zxids` and `paths` allow a search that decodes no change of a file."""

    start: Position

    start_ms: int
    """The cluster's time at `start`; 0 at the beginning of a cluster."""

    end: Position
    end_ms: int
    zxids: Sequence[int]

    paths: Sequence[str] | str
    """In a file, one text with `SEPARATOR` between the paths: decoding one text is faster than decoding many."""

    rows: Sequence[Row]

    memory: int = 0
    """Estimated memory of the changes in bytes; 0 in a file."""

    last_acls: Sequence[LastAcl] = ()
    """The entries that the changes have added to `LastAcls`; empty in a file, whose head has these entries."""

    max_data_bytes: int = 0
    """Most bytes that one row had in its value and its replaced value when it was recorded; 0 in a file."""

    def paths_of(self, indexes: range) -> Sequence[str]:
        """Return the paths of the changes at consecutive indexes."""
        paths = self.paths.split(SEPARATOR) if isinstance(self.paths, str) else self.paths
        return paths[indexes.start : indexes.stop]

    def change(self, index: int) -> RecordedChange:
        """Return the change at `index`. A `RepeatedWrite` is expanded to a complete record."""
        row = self.rows[index]
        if isinstance(row, RecordedChange):
            return row
        first = self.rows[row.first]
        old = self.rows[row.previous]
        assert isinstance(first, RecordedChange), "repeated writes begin with a complete record"
        return replace(
            first,
            zxid=row.zxid,
            time_ms=row.time_ms,
            author=row.author,
            data=row.data,
            mzxid=row.zxid,
            mtime_ms=row.time_ms,
            version=row.version,
            replaced=(old.data, old.zxid, old.time_ms, old.version, first.creates, 0),  # no owner: see `repeat_write`
        )

    def index_of(self, position: Position) -> int:
        """Return the number of the segment's changes that are before `position`."""
        if position <= self.start:
            return 0
        first = bisect_right(self.zxids, position.zxid)
        # If the segment begins within this transaction, some of the skipped changes are in earlier segments.
        skip = position.skip - (self.start.skip if position.zxid == self.start.zxid else 0)
        return min(first + skip, bisect_right(self.zxids, position.zxid + 1))

    def position_before(self, index: int) -> Position:
        """Return the position directly before the change at `index`."""
        zxid = self.zxids[index] - 1
        in_earlier_segments = self.start.skip if zxid == self.start.zxid else 0
        return Position(zxid, in_earlier_segments + index - bisect_left(self.zxids, zxid + 1))

    def position_after(self, index: int) -> Position:
        """Return the position directly after the change at `index`."""
        zxid, skip = self.position_before(index)
        return Position(zxid, skip + 1)
