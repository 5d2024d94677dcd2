"""Checks the change sets of a watch that resumes (`coord_client._operations.changes`) against the committed changes.

The watch must deliver each change of its znodes after its position: once, in order, and with its whole transaction. It
must leave out a change if the znode's ACL did not let the client read at that time. It must also leave out the earlier
changes of a znode that is closed to the client when the server reads its history. The check does not know that moment,
so it accepts both results if the znode was closed for a while.
"""

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from operator import attrgetter

from coord.core.state.znodes.znode import Znode
from coord.testing.sim.violation import Violation
from coord_client._operations.changes import ChangeSet, ZnodeEvent
from coord_protocol.records import EventType, Permission
from tests.sim.checks.committed import Change, Committed

_ZXID = attrgetter("zxid")


@dataclass(slots=True)
class WatchModel:
    """The changes that one client has got of one znode or subtree."""

    committed: Committed
    address: str
    """IP address of the client, which ACLs may name."""
    path: str
    is_recursive: bool
    position: int
    """Zxid up to which the client has all changes."""

    def on_change_set(self, change_set: ChangeSet, known: int) -> None:
        """Check the next change set. Its server had applied at least the zxid `known`."""
        zxid, events = change_set.zxid, list(change_set.events)
        if zxid <= self.position or not events:
            raise Violation("a watch repeats no event", f"{self._name} has got {change_set}")
        self.on_position(zxid - 1)
        changes = self._changes_until(zxid)
        for change in changes:
            if events and events[0] == _event_of(change):
                if not self._may_read(change.znode) or all(self._closures(change.path, max(known, zxid))):
                    raise Violation("a watch shows only what the client may read", f"{self._name}: {events[0]}")
                del events[0]
            elif self._is_required(change):
                text = f"{self._name} has got {change_set}, and the transaction has {list(map(_event_of, changes))}"
                raise Violation("a change set equals its transaction", text)
        if events:
            raise Violation("a change set equals its transaction", f"{self._name}: {events} are not in {zxid}")
        self.position = zxid

    def on_position(self, position: int) -> None:
        """Check the claim that the client has all changes up to `position`."""
        if position < self.position:
            raise Violation("a watch repeats no event", f"{self._name} returns to {position}")
        # A watch that stays at its position claims nothing: its pages are empty while a member looks for older files.
        if self.position < min(position, self.committed.beginning):
            raise Violation("a watch misses no event", f"{self._name} continues in a restored cluster")
        if missed := self.missing(position):
            raise Violation("a watch misses no event", f"{self._name} continues at {position} without {missed}")
        self.position = position

    def missing(self, until: float = inf) -> list[tuple[int, ZnodeEvent]]:
        """Return the events up to the zxid `until` that the client must still get."""
        return [(one.zxid, _event_of(one)) for one in self._changes_until(until) if self._is_required(one)]

    @property
    def _name(self) -> str:
        return f"the watch of {self.address} on {self.path} after {self.position}"

    def _changes_until(self, zxid: float) -> Sequence[Change]:
        changes = self.committed.changes()
        start, end = (bisect_right(changes, one, key=_ZXID) for one in (self.position, zxid))
        return [change for change in changes[start:end] if self._covers(change)]

    def _covers(self, change: Change) -> bool:
        if change.type is EventType.NONE or not f"{change.path}/".startswith(f"{self.path}/"):
            return False
        if self.is_recursive or change.path == self.path:
            return True
        return change.path.rpartition("/")[0] == self.path and change.type is not EventType.DATA_CHANGED

    def _is_required(self, change: Change) -> bool:
        return self._may_read(change.znode) and not any(self._closures(change.path, change.zxid))

    def _closures(self, path: str, zxid: int) -> list[bool]:
        """Return for each state of a znode, from `zxid` until now, whether the znode was closed to the client."""
        changes = [change for change in self.committed.changes() if change.path == path]
        states = changes[bisect_right(changes, zxid, key=_ZXID) - 1 :]
        return [one.type is not EventType.DELETED and not self._may_read(one.znode) for one in states]

    def _may_read(self, znode: Znode) -> bool:
        return any(perms & Permission.READ and name in ("anyone", self.address) for perms, _, name in znode.acl)


def _event_of(change: Change) -> ZnodeEvent:
    if change.type is EventType.DELETED:
        return ZnodeEvent(change.type, change.path, None, None)
    return ZnodeEvent(change.type, change.path, change.znode.data or b"", change.znode.stat())
