"""Reports an open root at a member that has the setting `closed_root`.

The setting closes only the root of a new cluster, and only if the first leader has it. A restore, a rebuild and a
migration keep the ACLs of their source, and an operator can open the root later. The member does not close the root
then, because applications may rely on it.
"""

from coord.core.replica.context import ReplicaContext
from coord.core.replica.reporting.events import RootOpen
from coord.core.replica.subsystem import Subsystem
from coord.core.state.znodes.acl import Acl, open_entry
from coord.core.state.znodes.tree import CLOSED_ROOT


class ClosedRootCheck(Subsystem):
    """Emits `RootOpen` whenever the set of the open znodes changes."""

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        self._acls: list[Acl] = []
        """The ACLs of the root and of the system znodes at the latest check. Empty until the member has caught up,
        because an ACL that a later entry replaces needs no warning."""
        self._open_paths: tuple[str, ...] = ()

    def tick(self, now: float) -> None:
        machine = self._context.machine
        acls = [machine.znodes[path].acl for path in CLOSED_ROOT]
        if acls == self._acls:
            return
        is_first_check = not self._acls
        if is_first_check and not self._has_caught_up():
            return

        self._acls = acls
        paths = tuple(path for path, acl in zip(CLOSED_ROOT, acls, strict=True) if open_entry(acl))
        if paths != self._open_paths:
            self._open_paths = paths
            self._context.environment.on_event(RootOpen(paths))

    def _has_caught_up(self) -> bool:
        raft = self._context.raft
        machine = self._context.machine
        is_applied = machine.cluster is not None and machine.applied_index == raft.commit_index
        return is_applied and raft.leader is not None and raft.log.has(raft.commit_index, raft.term)
