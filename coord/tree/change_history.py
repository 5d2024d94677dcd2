"""The latest changes of znodes, from which watches resume. Not replicated.

Each process records the changes that its state machine applies. All members apply the same log, so they record the same
changes in the same order, and a client can continue at any of them. Only the beginning differs: the history begins at
the snapshot from which the process has started, and loses its oldest changes at a memory limit.

A recorded change refers to the immutable `Znode` that the tree had, so nothing is copied or encoded until a client asks
(`coord.frontend.handlers.changes`).
"""

from bisect import bisect_left, bisect_right
from operator import attrgetter
from typing import Final

import msgspec
from msgspec.structs import replace

from coord.tree.sizes import overhead_of
from coord.tree.znode import MAX_CACHED_DATA_BYTES, Znode
from coord_protocol.records import EventType

WATCH_HISTORY_BYTES: Final = 64 * 1024 * 1024
"""Default memory limit of the history: about 100,000 changes of small znodes."""

MAX_FORGOTTEN_BYTES: Final = 512 * 1024
"""Memory that the history frees at once when it is full. One change at a time would move the whole list for each
write."""

_ZXID: Final = attrgetter("zxid")
_END: Final = attrgetter("end")


class RecordedChange(msgspec.Struct, frozen=True, gc=False):
    """The creation, the write of data, the deletion, or the new ACL of one znode."""

    zxid: int

    type: EventType
    """NONE for a new ACL, which is no event for clients."""

    path: str

    znode: Znode
    """The znode after the change, or before its deletion. For a deletion and a new ACL, it has no data."""

    end: int
    """Memory of this change and of all changes that were recorded before it, in bytes."""


class ChangeHistory:
    """All changes after the zxid `start`, in the order in which they were applied."""

    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self.changes: list[RecordedChange] = []
        self.start = 0
        """The lowest zxid from which a watch can resume. `changes` may begin with some of the changes of this zxid."""
        self._recorded_bytes = 0
        self._forgotten_bytes = 0

    def record(self, event_type: EventType, path: str, zxid: int, znode: Znode) -> None:
        """Add a change, and forget the oldest changes if the history is full."""
        data_bytes = len(znode.data or b"")
        if data_bytes <= MAX_CACHED_DATA_BYTES:
            data_bytes *= 2  # the znode may cache a reply with a copy of its data
        self._recorded_bytes = end = self._recorded_bytes + overhead_of(path, znode.acl) + data_bytes
        self.changes.append(RecordedChange(zxid, event_type, path, znode, end))
        if end - self._forgotten_bytes > self.max_bytes:
            self._forget_oldest()

    def record_without_data(self, event_type: EventType, path: str, zxid: int, znode: Znode) -> None:
        """Add a deletion or a new ACL. With their data, a few deletions of large znodes would fill the history."""
        self.record(event_type, path, zxid, replace(znode, data=None, body=None, siblings=None))

    def restart(self, zxid: int) -> None:
        """Forget all changes, because the machine has skipped to the state at `zxid`."""
        self.changes = []
        self.start = zxid
        self._forgotten_bytes = self._recorded_bytes

    def index_after(self, zxid: int) -> int:
        """Return the index in `changes` of the first change with a higher zxid, or the length of `changes`."""
        return bisect_right(self.changes, zxid, key=_ZXID)

    def _forget_oldest(self) -> None:
        kept_bytes = self.max_bytes - min(MAX_FORGOTTEN_BYTES, self.max_bytes // 8)
        last = bisect_left(self.changes, self._recorded_bytes - kept_bytes, key=_END)
        assert self.changes[last].zxid >= self.start, "changes are recorded in the order of their zxids"
        self.start, self._forgotten_bytes = self.changes[last].zxid, self.changes[last].end
        del self.changes[: last + 1]
