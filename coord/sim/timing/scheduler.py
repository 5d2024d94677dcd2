"""Virtual time and a reproducible order for the tasks of a trio run.

Tasks take no time. When all of them wait, trio asks its clock how long to sleep. This clock does not sleep: it runs the
timeline, and with it the servers and the network, until a task can continue.

Trio orders runnable tasks at random, and has no public way to change that, or to change the clock of a run. So this
module uses private attributes: `Task._counter`, and `clock`, `runq`, `waiting_for_idle` of `GLOBAL_RUN_CONTEXT.runner`.
Trio's own switch for hypothesis is not used, because all threads share it, and it cannot pause a task.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from math import inf
from operator import attrgetter
from random import Random
from typing import Any, Final

import trio
from trio._core._run import GLOBAL_RUN_CONTEXT
from trio.lowlevel import Task

from coord.sim.timing.clock import Timeline
from coord.sim.verdict import Violation

MAX_ROUNDS: Final = 200_000
"""Number of times that tasks may run without a moment in which all of them wait: a few seconds of real time."""

LONGEST_STEP: Final = 1.0
"""Virtual seconds after which trio gets control even if no task can continue, so that Ctrl-C works."""

Pause = Callable[[Task], bool]
"""Returns whether a task is paused."""


class RunQueue:
    """Replacement for trio's queue of runnable tasks. Trio gets one task at a time, so its own shuffling has no effect.

    Tasks run in rounds, as in trio: each runnable one runs once before any runs again.
    """

    def __init__(self, rng: Random, on_round: Callable[[], None]) -> None:
        self._rng = rng
        self._on_round = on_round
        self._round: list[Task] = []
        self.woken: list[Task] = []
        """Tasks of the next round."""
        self.append = self.woken.append
        self._pauses: list[Pause] = []
        self._paused: list[Task] = []

    def __len__(self) -> int:
        return len(self._round) + len(self.woken)

    def __iter__(self) -> Iterator[Task]:
        """Remove and yield the task that runs next, if there is one."""
        if not self._round and self.woken:
            self._on_round()
            self._round = sorted(self.woken, key=attrgetter("_counter"))  # they are woken in the order of sets
            self.woken.clear()
            self._rng.shuffle(self._round)
        if self._round:
            task = self._round.pop()
            if self._pauses and any(is_paused(task) for is_paused in self._pauses):
                self._paused.append(task)
            else:
                yield task

    def clear(self) -> None:
        """Do nothing: the iteration has removed the task."""

    def pause(self, pause: Pause) -> None:
        self._pauses.append(pause)

    def resume(self, pause: Pause | None = None) -> None:
        """End one pause, or all."""
        self._pauses = [other for other in self._pauses if pause not in (None, other)]
        self.check_paused()

    def check_paused(self) -> None:
        """Ask again for each paused task whether it is paused."""
        self.woken += self._paused
        self._paused = []

    def remaining(self) -> list[Task]:
        return [*self._round, *self.woken, *self._paused]


class Scheduler(trio.abc.Clock):
    """Clock and background tasks of a simulation. `virtual_time` creates it."""

    def __init__(self, timeline: Timeline, seed: int, time_limit: float, nursery: trio.Nursery) -> None:
        self.timeline = timeline
        self.queue = RunQueue(Random(seed), self._on_round)
        self.failure: BaseException | None = None
        """First error of a task, a server or a check. It ends the simulation."""
        self.nursery = nursery
        self._time_limit = time_limit
        self._rounds = 0
        self._check_at = 0.0
        self._overtime = 0.0
        """Seconds since the end of the simulation. The servers have stopped, and tasks wait for their timeouts."""

    def start_soon(self, function: Callable[..., Awaitable[object]], *arguments: object) -> None:
        """Call `attempt` in a task, which is cancelled when the simulation ends."""
        self.nursery.start_soon(self.attempt, function, *arguments, name=function)

    async def attempt(self, function: Callable[..., Awaitable[object]], *arguments: object) -> None:
        """Call a function. Its error ends the simulation."""
        try:
            await function(*arguments)
        except Exception as error:
            first = error
            while isinstance(first, ExceptionGroup):
                first = first.exceptions[0]
            self.fail(first)

    def fail(self, error: BaseException) -> None:
        """End the simulation. `virtual_time` raises the first error."""
        if not self.nursery.cancel_scope.cancel_called:
            self.failure = error
        self.stop()

    def stop(self) -> None:
        self.queue.resume()
        self.nursery.cancel_scope.cancel()

    def _on_round(self) -> None:
        self._rounds += 1
        if self._rounds == MAX_ROUNDS:
            names = [task.name for task in self.queue.woken]
            self.fail(Violation("time passes only while all tasks wait", f"{names} never wait: add a sleep"))

    # -- called by trio

    def start_clock(self) -> None:
        """Do nothing: the run has started with another clock."""

    def current_time(self) -> float:
        return self.timeline.now + self._overtime

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Advance to `deadline`, or to the first event that wakes a task. Return the real seconds to sleep."""
        self._rounds = 0
        timeline = self.timeline
        if GLOBAL_RUN_CONTEXT.runner.waiting_for_idle:
            return inf  # `trio.testing.wait_all_tasks_blocked` continues first
        if self.nursery.cancel_scope.cancel_called:
            self._overtime += LONGEST_STEP
            return 0.0
        try:
            timeline.run(max(timeline.now, min(deadline, timeline.now + LONGEST_STEP)), self.queue.woken)
            if timeline.now >= self._check_at:
                self._check_at = timeline.now + LONGEST_STEP
                self.queue.check_paused()
            if timeline.now > self._time_limit:
                text = f"still running after time_limit={self._time_limit:g} virtual seconds"
                raise Violation("every wait ends", f"{text}: does it wait for a paused or isolated client?")
        except BaseException as error:  # trio would take it for an internal error
            self.fail(error)
        return 0.0


@asynccontextmanager
async def virtual_time(timeline: Timeline, seed: int, time_limit: float = inf) -> AsyncIterator[Scheduler]:
    """Run all tasks of this trio run on `timeline`, in an order that `seed` determines, until the scope ends."""
    runner: Any = GLOBAL_RUN_CONTEXT.runner
    clock, queue = runner.clock, runner.runq
    if isinstance(clock, Scheduler):
        raise RuntimeError("this trio run has a simulation already: end it first, or use another `trio.run`")
    try:
        async with trio.open_nursery() as nursery:
            scheduler = Scheduler(timeline, seed, time_limit, nursery)
            scheduler.queue.woken += queue
            queue.clear()
            runner.clock, runner.runq = scheduler, scheduler.queue
            try:
                yield scheduler
            except trio.Cancelled:
                raise
            except BaseException as error:  # the nursery would wrap it in a group
                scheduler.fail(error)
            finally:
                scheduler.stop()
    finally:
        queue += scheduler.queue.remaining()
        runner.clock, runner.runq = clock, queue
    if scheduler.failure is not None:
        raise scheduler.failure
