"""Virtual time: one heap of scheduled actions, and the clocks of the simulated machines.

There is one true time, `Timeline.now`, that no simulated server can see. Each server has a `MachineClock`, which runs
slightly faster or slower than true time, and a wall clock that a fault may set. Nothing sleeps: the timeline jumps to
the next action, so an idle cluster only costs its heartbeats.
"""

from collections.abc import Callable, Sized
from heapq import heappop, heappush
from random import Random
from typing import Any


class Timeline:
    """Schedule of actions. Actions due at the same time run in the order in which they were scheduled."""

    def __init__(self, now: float = 0.0) -> None:
        self.now = now
        """True time in seconds since the start of the run."""

        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._sequence = 0

    def at(self, time: float, action: Callable[..., None], *arguments: Any) -> None:
        """Call `action` at `time`, or as soon as possible if `time` is in the past.

        Actions cannot be cancelled: an action must check whether it still applies.
        """
        self._sequence += 1
        heappush(self._heap, (max(time, self.now), self._sequence, action, arguments))

    def after(self, delay: float, action: Callable[..., None], *arguments: Any) -> None:
        """Call `action` in `delay` seconds."""
        self.at(self.now + delay, action, *arguments)

    def run(self, until: float, woken: Sized = ()) -> None:
        """Run all actions that are due up to and including `until`, and set `now` to `until`.

        `woken` holds the tasks that can run. If it is not empty after an action, return at the time of that action.
        """
        heap = self._heap
        while heap and heap[0][0] <= until:
            self.now, _, action, arguments = heappop(heap)
            action(*arguments)
            if woken:
                return
        self.now = until


class RandomStopwatch:
    """Stopwatch for `coord.core.frontend.turn.budget` that advances by a random time with each reading.

    The time budget of a turn is therefore spent at a random point, which may be the turn's first request.
    """

    def __init__(self, seed: int) -> None:
        self._rng = Random(seed)
        self._now = 0.0

    def __call__(self) -> float:
        self.spend()
        return self._now

    def spend(self) -> float:
        """Let a random time pass, and return it in seconds."""
        seconds = self._rng.choice((0.0, 0.0, 0.001, 0.1))
        self._now += seconds
        return seconds


class MachineClock:
    """Clocks of one machine: a monotonic clock with its own rate, and a wall clock.

    Implements the driver's `Clock`. The monotonic clock never jumps, not even when its rate changes.
    """

    def __init__(self, timeline: Timeline, rate: float = 1.0, origin: float = 0.0, wall_ms: int = 0) -> None:
        """`origin`: present reading of the monotonic clock. `wall_ms`: reading of the wall clock at true time 0."""
        self._timeline = timeline
        self._since = timeline.now
        self._origin = origin
        self._wall_offset_ms = wall_ms
        self.rate = rate
        """Seconds by which the monotonic clock advances in one second of true time."""

    def now(self) -> float:
        return self._origin + (self._timeline.now - self._since) * self.rate

    def wall_ms(self) -> int:
        return self._wall_offset_ms + int(self._timeline.now * 1000)

    def true_time_of(self, reading: float) -> float:
        """Return the true time at which this clock shows `reading`, if its rate does not change."""
        return self._since + (reading - self._origin) / self.rate

    def change_rate(self, rate: float) -> None:
        self._origin = self.now()
        self._since = self._timeline.now
        self.rate = rate

    def set_wall(self, by_ms: int) -> None:
        """Move the wall clock forward or back by `by_ms` milliseconds."""
        self._wall_offset_ms += by_ms
