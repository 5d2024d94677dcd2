"""Describes the changes of the state machine for the history."""

from msgspec.structs import replace

from coord.core.state.history.changes import RecordedChange
from coord.core.state.leases import EndReason, Lease, Leases, Session
from coord.core.state.tree import Tree
from coord.core.state.znode import Znode
from coord_protocol.extensions import DeletionReason
from coord_protocol.records import EventType

_REASONS = {
    EndReason.EXPIRED: DeletionReason.EXPIRED,
    EndReason.CLOSED: DeletionReason.SESSION_CLOSED,
    EndReason.RELEASED: DeletionReason.RELEASED,
    EndReason.REVOKED: DeletionReason.REVOKED,
}


class Recorder:
    """Makes a `RecordedChange` directly after each change of the tree. `author` is None if no client has made it."""

    def __init__(self, tree: Tree, leases: Leases) -> None:
        self._tree = tree
        self._leases = leases
        self.time_ms = 0
        """The leader's wall clock when it created the current entry batch."""

    def written(self, path: str, zxid: int, znode: Znode, old: Znode | None, author: Session | None) -> RecordedChange:
        """Describe a write of data, or a creation if `old` is None."""
        return RecordedChange(
            zxid,
            self.time_ms,
            _CREATED if old is None else _DATA_CHANGED,
            path,
            znode,
            old,
            self._tree.ancestor_acls(path),
            None if author is None else author.identification or author.describe(),
            self._leases.table[znode.owner].describe() if znode.owner else None,
        )

    def acl_replaced(self, path: str, zxid: int, old: Znode, author: Session) -> RecordedChange:
        """Describe a new ACL. Without the data, a short command cannot cause a long record."""
        change = self.written(path, zxid, replace(old, data=None, body=None, siblings=None), None, author)
        return replace(change, type=EventType.NONE)

    def deleted(self, path: str, zxid: int, old: Znode, author: Session) -> RecordedChange:
        """Describe a client's delete."""
        reason = DeletionReason.RELEASED if old.owner == author.id else DeletionReason.DELETED
        return replace(self.written(path, zxid, old, None, author), type=EventType.DELETED, reason=reason)

    def ended(
        self, path: str, zxid: int, old: Znode, author: Session | None, owner: Lease | None, how: EndReason
    ) -> RecordedChange:
        """Describe the deletion of a znode whose `owner` has ended, or which has expired by itself."""
        by, of = (None if one is None else one.describe() for one in (author, owner))
        acls = self._tree.ancestor_acls(path)
        return RecordedChange(zxid, self.time_ms, EventType.DELETED, path, old, None, acls, by, of, _REASONS[how])


# In Python 3.11, each access to a member of an Enum takes as long as a function call.
_CREATED = EventType.CREATED
_DATA_CHANGED = EventType.DATA_CHANGED
