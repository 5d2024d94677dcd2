"""Runs the periodic tasks of the leader's proposer."""

from math import inf

from coord.core.replica.core import Core
from coord.core.replica.leadership.membership_changes import ChangeGuard
from coord.core.replica.subsystem import Subsystem


class LeaderTasks(Subsystem):
    """Proposes the commands that the leader needs without any client, for example to end a lease on time."""

    def __init__(self, core: Core, guard: ChangeGuard) -> None:
        self._core = core
        self._guard = guard

    def tick(self, now: float) -> None:
        proposer = self._core.sender.proposer
        if proposer is not None:
            for command in proposer.commands_due(now, self._guard):
                self._core.command_queue.add(command)

    def next_deadline(self) -> float:
        proposer = self._core.sender.proposer
        if proposer is None or not self._core.raft.can_propose:
            return inf
        return proposer.next_deadline(self._core.clock.now)
