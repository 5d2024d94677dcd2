"""uvloop with a virtual clock."""

import asyncio
import heapq
from collections.abc import Callable
from contextvars import Context
from typing import Final

import uvloop

IDLE_ITERATIONS: Final = 2
"""Iterations without a new callback before a jump. A signal needs one for the poll, and one for its handler."""


class JumpingUvloop(uvloop.Loop):
    """A uvloop whose clock jumps to the next timer when no task can run.

    libuv's clock cannot be replaced, so this class keeps the timers itself. uvloop runs the callbacks and the I/O.
    """

    def __init__(self) -> None:
        super().__init__()
        self._now = 0.0
        self._virtual_timers: list[asyncio.TimerHandle] = []
        self._idle_iterations = 0
        super().call_soon(self._run_timers)

    def time(self) -> float:
        """Virtual time in seconds."""
        return self._now

    def jump(self, seconds: float) -> None:
        """Advance the clock by `seconds` while no task runs."""
        self._now += seconds + 1e-9

    def call_soon(self, callback: Callable[..., object], *args: object, context: Context | None = None) -> object:
        self._idle_iterations = 0
        return super().call_soon(callback, *args, context=context)

    def call_later(
        self, delay: float, callback: Callable[..., object], *args: object, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self._now + delay, callback, *args, context=context)

    def call_at(
        self, when: float, callback: Callable[..., object], *args: object, context: Context | None = None
    ) -> asyncio.TimerHandle:
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        heapq.heappush(self._virtual_timers, timer)
        return timer

    def _timer_handle_cancelled(self, timer: asyncio.TimerHandle) -> None:
        """Called by `TimerHandle.cancel`. The timer stays in the heap until it is the first one."""

    def _run_timers(self) -> None:
        """Schedule the timers that are due, after a jump if the loop is idle. Runs once in each iteration."""
        timers = self._virtual_timers
        while timers and timers[0].cancelled():
            heapq.heappop(timers)
        if timers and self._idle_iterations > IDLE_ITERATIONS and timers[0].when() > self._now:
            self.jump(timers[0].when() - self._now)

        self._idle_iterations += 1
        while timers and timers[0].when() <= self._now:
            self.call_soon(_fire, heapq.heappop(timers))
        super().call_soon(self._run_timers)


def _fire(timer: asyncio.TimerHandle) -> None:
    if not timer.cancelled():
        timer._run()
