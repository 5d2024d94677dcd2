"""Statistics of repeated durations: totals since the start, and quantiles of recent values.

Adding a value takes constant time. Recent values are sorted only when quantiles are requested, which is exact and
cheaper than sorting every value into histogram buckets.
"""

from collections import deque
from math import ceil, inf
from typing import Annotated, Final

from coord.core.limits import Limit
from coord.core.status import DurationStatistics

NEWEST_KEPT: Final[Annotated[int, Limit(smallest=2)]] = 512
"""Number of recent values: enough for a 99th percentile, and sorted in 40 µs."""


class Durations:
    """Statistics of durations in seconds. One thread adds values; any thread may read."""

    __slots__ = ("_newest", "count", "max_seconds", "min_seconds", "total")

    def __init__(self) -> None:
        self.min_seconds = inf
        self.max_seconds = 0.0
        self.total = 0.0
        self.count = 0
        self._newest: deque[float] = deque(maxlen=NEWEST_KEPT)

    def add(self, seconds: float) -> None:
        self.min_seconds = min(self.min_seconds, seconds)
        self.max_seconds = max(self.max_seconds, seconds)
        self.total += seconds
        self.count += 1
        self._newest.append(seconds)

    def forget_extremes(self) -> None:
        """Reset `min_seconds` and `max_seconds`. The totals continue, because rates are computed from them."""
        self.min_seconds = inf
        self.max_seconds = 0.0

    def statistics(self) -> DurationStatistics:
        """Return the totals and the recent quantiles in milliseconds, for the status."""
        quantiles = self.quantiles(0.5, 0.95, 0.99, 0.999)
        p50, p95, p99, p999 = (None if seconds is None else _ms(seconds) for seconds in quantiles)
        return DurationStatistics(
            samples=self.count,
            total_ms=_ms(self.total),
            min_ms=_ms(self.min_seconds) if self.min_seconds < inf else 0.0,
            max_ms=_ms(self.max_seconds),
            p50_ms=p50,
            p95_ms=p95,
            p99_ms=p99,
            p999_ms=p999,
        )

    def quantiles(self, *fractions: float) -> list[float | None]:
        """Return quantiles of the newest `NEWEST_KEPT` values, or None for each if there are no values.

        >>> durations = Durations()
        >>> for seconds in (0.3, 0.1, 0.2, 0.4):
        ...     durations.add(seconds)
        >>> durations.quantiles(0.5, 0.99)
        [0.2, 0.4]
        """
        newest = sorted(self._newest.copy())  # atomic copy, so that the adding thread cannot interfere
        if not newest:
            return [None for _ in fractions]
        return [newest[max(ceil(fraction * len(newest)) - 1, 0)] for fraction in fractions]


def _ms(seconds: float) -> float:
    return round(seconds * 1000, 3)
