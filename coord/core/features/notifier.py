"""Fires watches for changes that a backend makes to its own data. The state machine fires the watches for the log."""

from coord.core.state.machine import Machine
from coord.core.state.znodes.acl import Acl
from coord_protocol.paths import parent_of
from coord_protocol.records import EventType


class Notifier:
    """Sends watch events to the clients of this server."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine

    @property
    def has_watchers(self) -> bool:
        """Whether any client has a watch. If not, the caller can save the work of finding a change's ACL."""
        return bool(self._machine.watches.connections)

    def fire(self, kind: EventType, path: str, acl: Acl | None = None) -> None:
        """Send the events for a change of a znode to the clients that may read it.

        Only a backend whose view `has_own_acls` gives `acl`: the ACL of the znode, and of its parent if it is new.
        """
        watches = self._machine.watches
        zxid = self._machine.applied_index
        nearest_acl = self._machine.tree.nearest_acl

        if kind is EventType.DATA_CHANGED:
            watches.fire_data_changed(path, zxid, acl or nearest_acl(path))
        else:
            fire = watches.fire_created if kind is EventType.CREATED else watches.fire_deleted
            fire(path, parent_of(path), zxid, acl or nearest_acl(path), acl or nearest_acl(parent_of(path)))

    def finish(self) -> None:
        """Send the events that still wait because there were many. Call this after a series of calls of `fire`."""
        self._machine.watches.deliver_waiting()
