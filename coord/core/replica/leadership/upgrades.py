"""Raise the feature level (`coord.core.state.feature_levels`) when all members support it.

Members announce their highest feature level to every new leader. The feature level that a member supports can only fall
with a restart, after which the member announces itself again. A member that has never run is not awaited.
"""

from collections.abc import Callable

from coord.core.raft import MemberId, Raft
from coord.core.state import commands
from coord.core.state.feature_levels import may_activate
from coord.core.state.machine import Machine


class Upgrades:
    """Upgrades of the feature level during one leadership."""

    def __init__(self, raft: Raft, machine: Machine, is_running: Callable[[MemberId], bool]) -> None:
        self._raft = raft
        self._machine = machine
        self._is_running = is_running
        self._answers_due_at = raft.now + raft.config.heartbeat_interval
        """Time by which the running members have answered this leader. The first configuration of a new cluster waits
        equally long, and the first clients wait for that configuration."""
        self._asked: tuple[int, tuple[MemberId, ...], int] | None = None
        """The feature level that was proposed last, the members that supported it, and the index of the applied
        configuration. The command may have no effect after a change of the configuration, so it is then repeated."""

    def tick(self, now: float) -> bytes | None:
        """Return the command that raises the feature level, if all members support a higher feature level; otherwise
        None."""
        levels = self._machine.feature_levels
        if levels.active >= levels.known:
            return None
        configuration, have_run = self._raft.configuration, self._machine.members.announced
        members = configuration.members
        if now >= self._answers_due_at:
            members = tuple(member for member in members if member in have_run or self._is_running(member))
        level = levels.highest_for(members)
        asked = level, members, self._machine.members.membership.index
        if level <= levels.active or not may_activate(members, have_run, configuration):
            self._asked = None
        elif asked != self._asked:
            self._asked = asked
            return commands.raise_feature_level(level, members)
        return None
