"""Virtual time and a reproducible order for the tasks of a trio run.

Tasks take no time. When all of them wait, trio asks its clock how long to sleep. `Scheduler`, which is that clock,
does not sleep: it runs the timeline, and with it the servers and the network, until a task can continue.

Trio orders runnable tasks at random, and has no public way to change that, or to change the clock of a run. This
module therefore uses private attributes: `Task._counter`, and `clock`, `runq`, `waiting_for_idle` of
`GLOBAL_RUN_CONTEXT.runner`. Trio's own switch for hypothesis is not used, because it applies to all threads, and cannot
pause a task.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from math import inf
from operator import attrgetter
from random import Random
from typing import Any, Final

import trio
from trio.lowlevel import Task

from coord.testing.sim.timing.clock import Timeline
from coord.testing.sim.violation import Violation
from coord_protocol.exception_groups import first_leaf

MAX_ROUNDS: Final = 200_000
"""Number of rounds without a moment in which all tasks wait, after which a simulation fails: some real seconds."""

MAX_STEP: Final = 1.0
"""Virtual seconds after which trio gets control even if no task can continue, so that Ctrl-C works."""

TESTED_TRIO: Final = ">=0.32,<0.36"
"""Versions of trio that are known to have the private attributes."""

Pause = Callable[[Task], bool]
"""Returns whether a task is paused."""


def _current_runner() -> Any:
    """Return trio's private state of this run. Raises `RuntimeError` if trio lacks a name that this module uses."""
    task = trio.lowlevel.current_task()
    try:
        runner = attrgetter("_core._run.GLOBAL_RUN_CONTEXT.runner")(trio)
        attrgetter("clock", "runq", "waiting_for_idle")(runner)
        attrgetter("_counter")(task)
    except AttributeError as error:
        raise RuntimeError(
            f"the simulation cannot control trio {trio.__version__}: {error}; "
            f"install a tested version with `pip install 'trio{TESTED_TRIO}'`"
        ) from None
    return runner


class RunQueue:
    """Replacement for trio's queue of runnable tasks. Trio gets one task at a time, so its own shuffling has no effect.

    Tasks run in rounds, as in trio: each runnable task runs once before any task runs again.
    """

    def __init__(self, rng: Random, on_round: Callable[[], None]) -> None:
        self._rng = rng
        self._on_round = on_round
        self._round: list[Task] = []
        """Tasks of the present round that have not run yet."""
        self.woken: list[Task] = []
        """Tasks of the next round."""
        self._pauses: list[Pause] = []
        self._paused: list[Task] = []
        """Runnable tasks that one of `_pauses` has held back."""

    def __len__(self) -> int:
        return len(self._round) + len(self.woken)

    def __iter__(self) -> Iterator[Task]:
        """Remove and yield the task that runs next, if there is one."""
        if not self._round and self.woken:
            self._on_round()
            # Sorted by creation first, because trio wakes tasks in the order of sets, which differs between runs.
            self._round = sorted(self.woken, key=attrgetter("_counter"))
            self.woken.clear()
            self._rng.shuffle(self._round)
        if self._round:
            task = self._round.pop()
            if self._pauses and any(is_paused(task) for is_paused in self._pauses):
                self._paused.append(task)
            else:
                yield task

    def append(self, task: Task) -> None:
        """Add a task that trio has woken to the next round."""
        self.woken.append(task)

    def clear(self) -> None:
        """Do nothing. Trio calls this after iterating, and `__iter__` has already removed the task that it yielded."""

    def pause(self, pause: Pause) -> None:
        """Hold back each task for which `pause` returns True, until `resume`."""
        self._pauses.append(pause)

    def resume(self, pause: Pause | None = None) -> None:
        """End this pause, or all pauses if `pause` is None."""
        if pause is None:
            self._pauses = []
        else:
            self._pauses = [other for other in self._pauses if other != pause]
        self.requeue_paused()

    def requeue_paused(self) -> None:
        """Return the paused tasks to the queue. The next round holds back those tasks that are still paused."""
        self.woken += self._paused
        self._paused = []

    def remaining(self) -> list[Task]:
        """Return all runnable tasks, including paused ones."""
        return [*self._round, *self.woken, *self._paused]


class Scheduler(trio.abc.Clock):
    """Clock and background tasks of a simulation. `virtual_time` creates it."""

    def __init__(self, timeline: Timeline, seed: int, time_limit: float, nursery: trio.Nursery) -> None:
        self.timeline = timeline
        self.queue = RunQueue(Random(seed), self._on_round)
        self.failure: BaseException | None = None
        """First error of a task, a server or a check. It ends the simulation."""
        self.nursery = nursery
        self._runner = _current_runner()
        self._time_limit = time_limit
        self._rounds = 0
        """Number of rounds since all tasks last waited."""
        self._check_at = 0.0
        """Time of the next check whether the paused tasks are still paused."""
        self._overtime = 0.0
        """Seconds since the end of the simulation. The servers have stopped, and tasks wait for their timeouts."""

    def start_soon(self, function: Callable[..., Awaitable[object]], *arguments: object) -> None:
        """Call `function` in a task that is cancelled when the simulation ends. Its error ends the simulation."""
        self.nursery.start_soon(self.run_guarded, function, *arguments, name=function)

    async def run_guarded(self, function: Callable[..., Awaitable[object]], *arguments: object) -> None:
        """Call `function`. If it raises an error, end the simulation with that error instead of raising it."""
        try:
            await function(*arguments)
        except Exception as error:
            self.fail(first_leaf(error))

    def fail(self, error: BaseException) -> None:
        """End the simulation. `virtual_time` raises the first error."""
        if not self.nursery.cancel_scope.cancel_called:
            self.failure = error
        self.stop()

    def stop(self) -> None:
        """End all pauses, and cancel all tasks of the simulation."""
        self.queue.resume()
        self.nursery.cancel_scope.cancel()

    def _on_round(self) -> None:
        """Count a round, and fail the simulation if the tasks keep running without ever letting time pass."""
        self._rounds += 1
        if self._rounds == MAX_ROUNDS:
            names = [task.name for task in self.queue.woken]
            self.fail(Violation("time passes only while all tasks wait", f"{names} never wait: add a sleep"))

    # -- called by trio

    def start_clock(self) -> None:
        """Do nothing: the trio run has already started, with another clock."""

    def current_time(self) -> float:
        return self.timeline.now + self._overtime

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Advance to `deadline`, or to the first event that wakes a task. Return the real seconds to sleep."""
        self._rounds = 0
        timeline = self.timeline
        if self._runner.waiting_for_idle:
            return inf  # `trio.testing.wait_all_tasks_blocked` continues first
        if self.nursery.cancel_scope.cancel_called:
            # The simulation has ended. Advance only trio's time, so that tasks in their cleanup can time out.
            self._overtime += MAX_STEP
            return 0.0
        try:
            until = min(deadline, timeline.now + MAX_STEP)
            timeline.run(max(timeline.now, until), self.queue.woken)
            if timeline.now >= self._check_at:
                self._check_at = timeline.now + MAX_STEP
                self.queue.requeue_paused()
            if timeline.now > self._time_limit:
                text = f"still running after time_limit={self._time_limit:g} virtual seconds"
                advice = (
                    "to reach the tick of a periodic job, call `jump_clock` with a datetime just before it; "
                    "for a long test, raise the limit; otherwise, look for a wait for a paused or isolated client"
                )
                raise Violation("every wait ends", f"{text}: {advice}")
        except BaseException as error:  # trio would report an error of its clock as an internal error
            self.fail(error)
        return 0.0


@asynccontextmanager
async def virtual_time(timeline: Timeline, seed: int, time_limit: float = inf) -> AsyncIterator[Scheduler]:
    """Run all tasks of this trio run on `timeline`, in an order that `seed` determines, until the scope ends."""
    runner = _current_runner()
    clock = runner.clock
    queue = runner.runq
    if isinstance(clock, Scheduler):
        raise RuntimeError("this trio run has a simulation already: end it first, or use another `trio.run`")
    try:
        async with trio.open_nursery() as nursery:
            # Replace trio's clock and run queue, and take over the tasks that are already runnable.
            scheduler = Scheduler(timeline, seed, time_limit, nursery)
            scheduler.queue.woken += queue
            queue.clear()
            runner.clock = scheduler
            runner.runq = scheduler.queue
            try:
                yield scheduler
            except trio.Cancelled:
                raise
            except BaseException as error:  # the nursery would wrap the error in a group
                scheduler.fail(error)
            finally:
                scheduler.stop()
    finally:
        # Give trio back its own clock and queue, with the tasks that are runnable now.
        queue += scheduler.queue.remaining()
        runner.clock = clock
        runner.runq = queue
    if scheduler.failure is not None:
        raise scheduler.failure
