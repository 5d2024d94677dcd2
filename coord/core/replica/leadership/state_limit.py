"""Make the leader's setting `limits.max_state_bytes` the limit of the state.

All members must refuse the same writes, so a member cannot apply its own setting. The limit is part of the replicated
state (`Tree.max_bytes`), and each leader changes the limit to its own setting.
"""

from coord.core.state import commands
from coord.core.state.machine import Machine


class StateLimit:
    """Keeps the state's size limit equal to this leader's setting. Exists for one term."""

    def __init__(self, machine: Machine, max_bytes: int) -> None:
        self._machine = machine
        self._max_bytes = max_bytes
        self._replacing: int | None = None
        """The limit that a proposed command replaces; None if no command is under way."""

    def tick(self) -> bytes | None:
        """Return the command that sets the limit, if the limit differs from the setting. The limit is checked in each
        tick, because a late command of the previous leader may change the limit again."""
        limit = self._machine.tree.max_bytes
        if limit == self._max_bytes:
            self._replacing = None
        elif limit != self._replacing:
            self._replacing = limit
            return commands.limit_state(self._max_bytes)
        return None
