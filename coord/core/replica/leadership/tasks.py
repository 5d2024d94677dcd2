"""Runs the periodic tasks of the leader's proposer."""

from math import inf

from coord.core.replica.context import ReplicaContext
from coord.core.replica.leadership.membership_changes import ChangeGuard
from coord.core.replica.subsystem import Subsystem


class LeaderTasks(Subsystem):
    """Proposes the commands that the leader needs without any client, for example to end a lease on time."""

    def __init__(self, context: ReplicaContext, guard: ChangeGuard) -> None:
        self._context = context
        self._guard = guard

    def tick(self, now: float) -> None:
        proposer = self._context.sender.proposer
        if proposer is not None:
            for command in proposer.commands_due(now, self._guard):
                self._context.command_queue.add(command)

    def next_deadline(self) -> float:
        proposer = self._context.sender.proposer
        if proposer is None or not self._context.raft.can_propose:
            return inf
        return proposer.next_deadline(self._context.clock.now)
