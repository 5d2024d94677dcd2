"""Make the leader's setting `limits.max_state_bytes` the limit of the state.

All members must refuse the same writes, so a member cannot apply its own setting. The limit is part of the replicated
state (`Tree.max_bytes`), and each leader changes it to its setting.
"""

from coord.tree import commands
from coord.tree.levels import LIMITS_STATE
from coord.tree.machine import Machine


class StateLimit:
    """Changes of the limit during one leadership."""

    def __init__(self, machine: Machine, max_bytes: int) -> None:
        self._machine = machine
        self._max_bytes = max_bytes
        self._seen = max_bytes
        """The limit at the latest `tick`. A late command of the previous leader may change it again."""

    def tick(self) -> bytes | None:
        """Return the command that sets the limit, once for each other value that it has. Called in each turn."""
        limit = self._machine.tree.max_bytes
        if limit == self._seen or self._machine.levels.in_force < LIMITS_STATE:
            return None
        self._seen = limit
        return None if limit == self._max_bytes else commands.limit_state(self._max_bytes)
