"""Keeps the leadership away from the members that avoid it (`Config.avoids_leadership`).

Such a member stands for election only after the other members have tried, so it wins only if no other member can,
for example because it alone has the newest log. It then leads until another voter has caught up, and hands over.

Each member announces its setting in the log. A leader that stops, is removed, or has a stalled disk therefore knows
which successors to prefer.

All constants are multiples of the election timeout.
"""

from math import inf
from typing import Final

from coord.core.raft import MemberId
from coord.core.raft.leader import Leader
from coord.core.replica.context import ReplicaContext
from coord.core.replica.subsystem import Subsystem

MAX_DELAY: Final = 0.5
"""Longest delay of a preferred successor's answers and log. A transfer must end within one election timeout."""

RETRY_PAUSE: Final = 20
"""Shortest time between two attempts to hand over: 10 s by default. Each failed attempt interrupts the writes."""


class Successors(Subsystem):
    """Marks the leader's preferred successors, and hands over if the leader avoids the leadership."""

    def __init__(self, context: ReplicaContext) -> None:
        self._raft = context.raft
        self._machine = context.machine
        self._timeout = context.raft.config.election_timeout
        self._due_index = self._next_due_index = context.raft.commit_index
        """A preferred successor has stored `_due_index`, the commit index of at least `MAX_DELAY` ago.
        `_next_due_index` replaces it at `_next_due_at`."""
        self._next_due_at = -inf
        self._hand_over_at = -inf
        """Earliest time of the next attempt to hand over."""

    def tick(self, now: float) -> None:
        raft = self._raft
        if isinstance(raft.role, Leader):
            self._mark_preferred(raft.role, now)
        if not raft.config.avoids_leadership:
            return

        successors = self._find_ready_successors()
        if not successors:
            # A successor must stay ready for an election timeout. It may be the previous leader, which is stopping.
            self._hand_over_at = max(self._hand_over_at, now + self._timeout)
        elif now >= self._hand_over_at:
            self._hand_over_at = now + RETRY_PAUSE * self._timeout
            raft.transfer_leadership(now, successors[0], successors[1:])

    def _mark_preferred(self, leader: Leader, now: float) -> None:
        """Prefer the members that do not avoid the leadership, that answer, and that keep up with the log."""
        max_delay = MAX_DELAY * self._timeout
        if now >= self._next_due_at:
            self._due_index = self._next_due_index
            self._next_due_index = self._raft.commit_index
            self._next_due_at = now + max_delay

        for member, peer in leader.progress.items():
            announced = self._machine.members.announced.get(member)
            peer.is_preferred = (
                announced is not None
                and not announced.avoids_leadership
                and peer.is_reachable
                and now - peer.contact < max_delay
                and peer.match_index >= max(self._due_index, leader.term_start)
            )

    def _find_ready_successors(self) -> list[MemberId]:
        """Return the preferred voters to which this member could hand over now, the best successor first.

        No voter is ready during a change of the members, because the change may remove that voter.
        """
        raft = self._raft
        leader = raft.role
        if not isinstance(leader, Leader) or not raft.can_propose or self._machine.members.target is not None:
            return []
        return [member for member in leader.rank_successors(raft) if leader.progress[member].is_preferred]
