"""Subtrees with the policy `reads=linearizable`."""

from coord.core.frontend.subtrees.backend import Backend, ReadPlan
from coord.core.frontend.subtrees.view import TreeView
from coord.core.state.machine import Machine


class LinearizableBackend(Backend):
    """Answers each read after a quorum round, so that it shows every write that was acknowledged before it began."""

    has_own_data = False

    def __init__(self, machine: Machine) -> None:
        self.view = TreeView(machine)

    def plan_read(self) -> ReadPlan:
        return ReadPlan.AFTER_QUORUM_ROUND
