"""Raise the feature level (`coord.tree.feature_levels`) when all members support it.

Members announce their highest feature level to every new leader. The feature level that a member supports can only fall
with a restart, after which the member announces itself again.
"""

from coord.raft import MemberId, Raft
from coord.tree import commands
from coord.tree.machine import Machine


class Upgrades:
    """Upgrades of the feature level during one leadership."""

    def __init__(self, raft: Raft, machine: Machine) -> None:
        self._raft = raft
        self._machine = machine
        self._asked: tuple[int, tuple[MemberId, ...]] | None = None
        """The feature level that was proposed last, and the members at that time."""

    def tick(self) -> bytes | None:
        """Return the command that raises the feature level, if all members support a higher feature level; otherwise
        None."""
        levels = self._machine.feature_levels
        if levels.in_force >= levels.known:
            return None
        members = self._raft.configuration.members
        asked = levels.highest_for(members), members
        if asked[0] <= levels.in_force:
            self._asked = None
        elif asked != self._asked:
            self._asked = asked
            return commands.raise_feature_level(*asked)
        return None
