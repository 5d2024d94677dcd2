"""Deletion of empty containers and of znodes whose TTL has passed.

The leader looks for such znodes and proposes a command that deletes them. When members apply the command, they check
each znode again (`Znode.is_expired`), at the lease clock of the entry batch: a znode that was written or got a child in
the meantime stays. ZooKeeper does the same once a minute, but by the wall clock.
"""

from itertools import islice
from math import inf
from typing import Annotated, Final

from coord.core.limits import Limit
from coord.core.state import commands
from coord.core.state.machine import Machine

MAX_CHECKED_ZNODES: Final[Annotated[int, Limit(smallest=1)]] = 100
"""Number of znodes checked in one turn. With paths of the maximum length they make a command of 1.6 MB."""

TURN_INTERVAL: Final = 0.001
"""Seconds between two turns of one search."""


class LeaseExpiry:
    """Search for expired znodes during one leadership."""

    def __init__(self, machine: Machine, now: float, interval: float) -> None:
        """`interval`: seconds from the end of one search to the start of the next search."""
        self._machine = machine
        self._interval = interval
        self._check_at = now + interval
        self._unchecked = 0
        """Number of znodes that the current search has not checked yet. They come first in `Tree.expirable`."""

    def next_deadline(self) -> float:
        return self._check_at if self._unchecked or self._machine.tree.expirable else inf

    def tick(self, now: float, clock_ms: int) -> bytes | None:
        """Return the command that deletes the znodes that have expired, or None if no znode has expired.
        `clock_ms` is the lease clock in milliseconds.
        """
        if now < self._check_at:
            return None
        # The search rotates the table instead of copying it: a copy of a million paths would take too long for one
        # turn.
        expirable = self._machine.tree.expirable
        rest = min(self._unchecked or len(expirable), len(expirable))
        paths = list(islice(expirable, min(rest, MAX_CHECKED_ZNODES)))
        for path in paths:
            expirable.move_to_end(path)
        self._unchecked = rest - len(paths)
        self._check_at = now + (TURN_INTERVAL if self._unchecked else self._interval)
        znodes = self._machine.znodes
        expired = [path for path in paths if znodes[path].is_expired(clock_ms)]
        return commands.prune(expired) if expired else None
