"""Time budget of a turn. The leader sends heartbeats between turns, so a turn that takes too long causes an
election."""

from collections.abc import Callable


class Budget:
    """Time that one phase of a turn may take: serving client requests, applying the log, or answering the reads that
    have waited for a quorum round."""

    def __init__(self, stopwatch: Callable[[], float], seconds: float) -> None:
        """`stopwatch` returns seconds since a fixed moment and never goes back."""
        self._stopwatch = stopwatch
        self._seconds = seconds
        self._ends_at = stopwatch() + seconds

    def begin(self) -> None:
        """Start the budget again. This is called at the beginning of each phase."""
        self._ends_at = self._stopwatch() + self._seconds

    @property
    def is_spent(self) -> bool:
        """Whether the rest of the work should wait for the next turn. Reads the stopwatch."""
        return self._stopwatch() > self._ends_at

    @property
    def is_overspent(self) -> bool:
        """Whether the phase has used twice its budget. Then even work that normally runs in one piece is interrupted.
        Reads the stopwatch."""
        return self._stopwatch() > self._ends_at + self._seconds
