"""What the cluster does when disks are full.

A member reports to the leader, once per second, that its disk has no more room for new data. If fewer than a majority
of the voters have room, the leader refuses commands that need space. All others go on, in the space that is left:
heartbeats of sessions, closing sessions, releasing locks, deletions. The leader accepts all commands again when a
majority has room.

Members accept writes to CRDT subtrees without the leader. So the leader tells them, once per second, while it refuses
commands.
"""

from math import inf
from typing import Final

from coord.raft import MemberId, Raft
from coord.raft.quorum import is_majority

REPORT_INTERVAL: Final = 1.0
REPORT_LASTS: Final = 4.0
"""Seconds for which a report is valid: some may be lost."""

WARNING_LASTS: Final = 1.5
"""Seconds for which a follower refuses CRDT writes after the leader has said that most disks are full."""


class DiskSpace:
    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self.has_room = True
        """Whether this member's disk has room."""
        self._report_at = inf
        self._reports: dict[MemberId, float] = {}
        """Time of the latest report of each member without room."""
        self._warned_at = -inf
        """Time at which the leader, which may be this member, has last said that most disks are full."""

    def changed(self, now: float, *, has_room: bool) -> None:
        """Record that this member's disk has room, or no longer has."""
        self.has_room = has_room
        self._report_at = inf if has_room else now

    def next_deadline(self) -> float:
        """Return the time of the next report."""
        return self._report_at

    def take_report(self, now: float) -> bool:
        """Return whether to send a report to the leader now."""
        if now < self._report_at:
            return False
        self._report_at = now + REPORT_INTERVAL
        return not self._raft.is_leader

    def on_report(self, member: MemberId, now: float) -> None:
        if member == self._raft.leader:
            self._warned_at = now
        else:
            self._reports[member] = now

    def take_warning(self, now: float) -> bool:
        """Return whether to tell the followers now that most disks are full. The leader calls it while they are."""
        if now < self._warned_at + REPORT_INTERVAL:
            return False
        self._warned_at = now
        return True

    def is_cluster_full(self, now: float) -> bool:
        """Return whether the leader refuses commands that need space."""
        return now < self._warned_at + WARNING_LASTS

    def without_room(self, now: float) -> list[MemberId]:
        """Return the members whose disks have no room, if they leave no majority; otherwise an empty list."""
        if self.has_room and not self._reports:  # the usual case
            return []
        self._reports = {member: at for member, at in self._reports.items() if now - at < REPORT_LASTS}
        full = {*self._reports, *([] if self.has_room else [self._raft.member])}
        majorities = self._raft.configuration.majorities
        if all(is_majority(voters, set(voters) - full) for voters in majorities):
            return []
        return sorted(full)
