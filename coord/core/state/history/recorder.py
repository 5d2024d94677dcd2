"""Describes the changes of the state machine for the history."""

from typing import Any, Final

from msgspec.structs import astuple, replace

from coord.core.state.history.changes import Access, RecordedChange, TimedChange
from coord.core.state.log.feature_levels import TIMERS_LEVEL, FeatureLevels
from coord.core.state.queues.due_times import find_due_time
from coord.core.state.sessions.leases import EndReason, Lease, Leases, Session
from coord.core.state.znodes.acl import OPEN
from coord.core.state.znodes.tree import Tree
from coord.core.state.znodes.znode import Znode
from coord_protocol.extensions.history import DeletionReason
from coord_protocol.records import EventType

MAX_REPEATED_DATA_BYTES: Final = 4096
"""Longest data that the history records for a raiseSequence, which does not change the data. Without this limit, a
short command could add megabytes to the history."""

_REASONS: Final = {
    EndReason.EXPIRED: DeletionReason.EXPIRED,
    EndReason.CLOSED: DeletionReason.SESSION_CLOSED,
    EndReason.RELEASED: DeletionReason.RELEASED,
    EndReason.REVOKED: DeletionReason.REVOKED,
}


class Recorder:
    """Makes a `RecordedChange` directly after each change of the tree. `author` is None if no client has made it."""

    def __init__(self, tree: Tree, leases: Leases, feature_levels: FeatureLevels) -> None:
        self._tree = tree
        self._leases = leases
        self._feature_levels = feature_levels
        self.time_ms = 0
        """The cluster's time in the current entry batch."""
        self.jump_zxid = 0
        """Last zxid before the latest jump of that time."""

    def written(self, path: str, zxid: int, znode: Znode, old: Znode | None, author: Session | None) -> RecordedChange:
        """Describe a write of data, or a creation if `old` is None."""
        ancestor_acls = self._tree.indexes.ancestor_acls(path)
        return RecordedChange(
            zxid,
            self.time_ms,
            EventType.CREATED if old is None else EventType.DATA_CHANGED,
            path,
            0,  # the reason, which only deletions have
            None if author is None else author.identification or author.describe(),
            self._leases.table[znode.owner].describe() if znode.owner else None,
            Access(znode.acl, ancestor_acls) if ancestor_acls or znode.acl is not OPEN else None,
            znode.data,
            znode.czxid,
            znode.mzxid,
            znode.pzxid,
            znode.ctime_ms,
            znode.mtime_ms,
            znode.version,
            znode.aversion,
            znode.creates,
            znode.child_count,
            None if old is None else (old.data, old.mzxid, old.mtime_ms, old.version, old.creates, old.owner),
        )

    def acl_replaced(self, path: str, zxid: int, old: Znode, author: Session) -> RecordedChange:
        """Describe a new ACL. Without the data, a short command cannot cause a long record."""
        return replace(self.written(path, zxid, old, None, author), type=EventType.NONE, data=None)

    def sequence_raised(self, path: str, zxid: int, znode: Znode, old: Znode, author: Session) -> RecordedChange:
        """Describe a raiseSequence as a write of the same data. Long data is left out, as for a new ACL."""
        if len(old.data or b"") > MAX_REPEATED_DATA_BYTES:
            return self.acl_replaced(path, zxid, old, author)
        return self.written(path, zxid, znode, old, author)

    def deleted(self, path: str, zxid: int, old: Znode, author: Session) -> RecordedChange:
        """Describe a client's delete."""
        reason = DeletionReason.RELEASED if old.owner == author.id else DeletionReason.DELETED
        return self._as_deletion(self.written(path, zxid, old, None, author), old, reason)

    def ended(
        self, path: str, zxid: int, old: Znode, author: Session | None, owner: Lease | None, how: EndReason
    ) -> RecordedChange:
        """Describe the deletion of a znode whose `owner` has ended, or which has expired by itself."""
        change = self.written(path, zxid, replace(old, owner=0), None, author)  # the owner has left the table
        change.owner = None if owner is None else owner.describe()
        return self._as_deletion(change, old, _REASONS[how])

    def _as_deletion(self, change: RecordedChange, old: Znode, reason: DeletionReason) -> RecordedChange:
        change.type = EventType.DELETED
        change.reason = reason
        return self.with_timers(change, old)

    def with_timers(self, change: RecordedChange, old: Znode) -> RecordedChange:
        """Add the timers that the znode had before the change."""
        if self._feature_levels.active < TIMERS_LEVEL:
            return change
        due_ms = find_due_time(old, self._tree.clock_ms, self.time_ms, self.jump_zxid)
        fields: tuple[Any, ...] = (*astuple(change), old.ttl_ms, due_ms)
        return TimedChange(*fields)
