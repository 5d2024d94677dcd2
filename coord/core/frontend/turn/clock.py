"""The time of the current turn."""

from dataclasses import dataclass


@dataclass(slots=True)
class TurnClock:
    """The time at which the current turn began. All parts of a server share this object, and never read a real
    clock."""

    now: float
    """Seconds on the monotonic clock."""

    wall_ms: int = 0
    """Milliseconds since 1970, on this machine. It may jump; see `coord.core.replica.cluster_time`."""
