"""The latest changes of znodes, from which watches resume. Not replicated.

Each member records the changes that its state machine applies. All members apply the same log, so they record the same
changes in the same order, and a client can continue at any of them. Only the beginning differs: the history begins at
the snapshot from which the process has started, and loses its oldest changes at a memory limit.

A recorded change refers to the immutable `Znode` that the tree had, so nothing is copied or encoded until a client asks
(`coord.core.frontend.handlers.changes`).

The memory of the creates and writes of clients is estimated once for each entry batch, from the batch's length: their
paths and data all come from that batch. Adding up each change instead makes a pipelined write 10 % slower (measured).
All other changes can refer to memory that the batch does not contain, and are counted one by one.
"""

from bisect import bisect_right
from collections import deque
from operator import attrgetter
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from coord.core.limits import Limit
from coord.core.raft.types import EntryBatch
from coord.core.state.sizes import ZNODE_BYTES, overhead_of
from coord.core.state.znode import Znode
from coord_protocol.records import EventType

WATCH_HISTORY_BYTES: Final[Annotated[int, Limit(smallest=5000)]] = 64 * 1024 * 1024
"""Default memory limit of the history: about 100,000 changes of small znodes."""

SEGMENT_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 512 * 1024
"""Memory of the changes that the history forgets at once. One change at a time would move the whole list each time."""

_DATA_COPIES: Final = 2
"""A znode may cache a reply with a copy of its data."""

_ZXID: Final = attrgetter("zxid")


class RecordedChange(msgspec.Struct, frozen=True, gc=False):
    """The creation, the write of data, the deletion, or the replacement of the ACL of one znode."""

    zxid: int

    type: EventType
    """NONE for the replacement of an ACL, which is no event for clients."""

    path: str

    znode: Znode
    """The znode after a creation or a write. For other changes, the znode before the change, without its data."""


class _Segment(NamedTuple):
    """Consecutive changes that are forgotten together."""

    changes: int
    memory: int


class ChangeHistory:
    """All changes after the zxid `start`, in the order in which they were applied."""

    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self.changes: list[RecordedChange] = []
        """The machine appends the creates and writes of clients here, and then calls `on_batch`."""
        self.start = 0
        """The lowest zxid from which a watch can resume. `changes` may begin with some of the changes of this zxid."""
        self._segments: deque[_Segment] = deque()
        self._closed = _Segment(0, 0)
        """Sum of `_segments`. The later changes form the open segment."""
        self._open_bytes = 0
        """Memory of the open segment, without the `ZNODE_BYTES` of each change."""

    def on_batch(self, batch: EntryBatch) -> None:
        """Count the memory of the changes that were appended for an entry batch."""
        if self.changes and self.changes[-1].zxid >= batch.first:
            self._count(_DATA_COPIES * len(batch.data))

    def record(self, event_type: EventType, path: str, zxid: int, znode: Znode) -> None:
        """Add a change whose znode can be larger than its command, and count its memory."""
        self.changes.append(RecordedChange(zxid, event_type, path, znode))
        self._count(overhead_of(path, znode.acl) - ZNODE_BYTES + _DATA_COPIES * len(znode.data or b""))

    def record_without_data(self, event_type: EventType, path: str, zxid: int, old: Znode) -> None:
        """Add a deletion or the replacement of an ACL. With their data, a few large znodes would fill the history."""
        self.record(event_type, path, zxid, replace(old, data=None, body=None, siblings=None))

    def restart(self, zxid: int) -> None:
        """Forget all changes, because the machine has skipped to the state at `zxid`."""
        self.changes.clear()
        self._segments.clear()
        self.start, self._closed, self._open_bytes = zxid, _Segment(0, 0), 0

    def index_after(self, zxid: int) -> int:
        """Return the index in `changes` of the first change with a higher zxid, or the length of `changes`."""
        return bisect_right(self.changes, zxid, key=_ZXID)

    def _count(self, size: int) -> None:
        """Add to the memory of the open segment. Close that segment if it is full, and forget the oldest segments."""
        self._open_bytes += size
        count = len(self.changes) - self._closed.changes
        memory = self._open_bytes + count * ZNODE_BYTES
        if memory < SEGMENT_BYTES and memory < self.max_bytes // 8:
            return
        self._segments.append(_Segment(count, memory))
        kept = self._closed.memory + memory
        while self._segments and kept > self.max_bytes - min(SEGMENT_BYTES, self.max_bytes // 8):
            oldest = self._segments.popleft()
            kept -= oldest.memory
            if oldest.changes:
                assert self.changes[oldest.changes - 1].zxid >= self.start, "changes are in the order of their zxids"
                self.start = self.changes[oldest.changes - 1].zxid
                del self.changes[: oldest.changes]
        self._closed, self._open_bytes = _Segment(len(self.changes), kept), 0
