"""The clock of one client, with timers that share a single alarm of the event loop.

Each lock needs two timers, and almost all of them are cancelled long before they are due. A timer of the event loop
costs several times as much as an entry in this heap, and on trio it needs a task.
"""

from collections.abc import Callable
from dataclasses import dataclass
from heapq import heapify, heappop, heappush
from itertools import count
from math import inf
from typing import Final

from coord_client._runtime.event_loop import OwnLoop, current_clock

MIN_COMPACTED: Final = 64  # timers; a smaller heap keeps its cancelled ones until the next alarm


@dataclass(slots=True)
class Timer:
    """A call of `callback` at `time`. The callback is None once the timer is cancelled."""

    time: float
    callback: Callable[[], object] | None

    def cancel(self) -> None:
        self.callback = None


class Clock:
    """The time of the running event loop, and the timers of one client. They outlive its close, as a block may."""

    def __init__(self, set_alarm: Callable[[float], None]) -> None:
        """`set_alarm` lets the event loop call `on_alarm` at a time, in place of any earlier alarm; inf is never."""
        self.now = current_clock()
        """Returns the time of `anyio.current_time`. Any thread may call it."""
        self.loop = OwnLoop()
        self._set_alarm = set_alarm
        self._alarm_at = inf
        self._heap: list[tuple[float, int, Timer]] = []
        self._numbers = count()
        self._compact_at = MIN_COMPACTED

    def call_at(self, time: float, callback: Callable[[], object]) -> Timer:
        """Call `callback` at `time`, outside any task of the application. asyncio may call it a little early."""
        heap = self._heap
        if len(heap) > self._compact_at:
            heap[:] = [entry for entry in heap if entry[2].callback is not None]
            heapify(heap)
            self._compact_at = 2 * len(heap) + MIN_COMPACTED

        timer = Timer(time, callback)
        heappush(heap, (time, next(self._numbers), timer))
        if time < self._alarm_at:
            self._alarm_at = time
            self._set_alarm(time)
        return timer

    def on_alarm(self) -> None:
        """Run the timers that are due."""
        now = max(self.now(), self._alarm_at)
        try:
            while self._heap and self._heap[0][0] <= now:
                _, _, timer = heappop(self._heap)
                if timer.callback is not None:
                    timer.callback()
        finally:  # the error of one callback must not stop the other timers
            self.reset_alarm()

    def reset_alarm(self) -> None:
        """Set the alarm for the first timer that is not cancelled, or remove it."""
        heap = self._heap
        while heap and heap[0][2].callback is None:
            heappop(heap)
        self._alarm_at = heap[0][0] if heap else inf
        self._set_alarm(self._alarm_at)
