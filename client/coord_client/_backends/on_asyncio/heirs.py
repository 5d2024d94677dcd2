"""The task that runs the code of a block on asyncio, after the task that has entered the block has ended.

`asyncio.gather` and `create_task` run a call in a task of its own. If that call is a step of an async generator, or
`AsyncExitStack.enter_async_context`, the block stays open after the end of that task. Its *heir* is the task that is
running the generator, or else the nearest living task that had waited for the entry.

The second is a guess. A supervisor may have started the block for a task that looks after the grant by itself. So the
waiters are spared once another task or thread asks the grant whether it is still held.
"""

import asyncio
from collections.abc import Collection, Iterable
from types import FrameType
from typing import Any

from coord_client._backends.on_asyncio.internals import (
    Task,
    find_outermost_generator,
    find_running_generators,
    find_waiters,
)

lasting_tasks: set[object] = set()
"""The tasks of `run` and `running`. They leave each block that they enter, so they need no heirs, and are none."""

_running_generators: dict[asyncio.AbstractEventLoop, dict[FrameType, Task]] = {}
"""The result of `find_running_generators` until the loop's next iteration, because a session loses all its grants."""


class Heirs:
    """The possible heirs of a block that `task`, the current task, is entering."""

    def __init__(self, task: Task) -> None:
        self._task = task
        self._generator = find_outermost_generator()
        self._waiters: dict[Task, int] = {}
        for waiter in find_waiters(task):
            if waiter in lasting_tasks:
                break
            self._waiters[waiter] = waiter.cancelling()
        self._are_waiters_spared = False

    def find(self, cancelled: Collection[Task]) -> Task | None:
        """Return the heir, or None. Once the block has `cancelled` a task, it does not climb to that task's waiters."""
        loop = self._task.get_loop()
        if loop not in _running_generators:
            _running_generators[loop] = find_running_generators()
            loop.call_soon(_running_generators.pop, loop)

        candidates = [_running_generators[loop].get(self._generator)] if self._generator is not None else []
        if not self._are_waiters_spared:
            candidates += [waiter for waiter in self._waiters if not cancelled or waiter in cancelled]
        return next((task for task in candidates if task is not None and not task.done()), None)

    def count_earlier_cancellations(self, heir: Task) -> int:
        """Return the `cancelling()` of a task at the time of the entry."""
        return self._waiters.get(heir, 0)

    def on_watched(self) -> None:
        """Record that the caller looks after the grant. Any thread may call this."""
        if self._waiters and not self._are_waiters_spared:
            try:
                caller = asyncio.current_task()
            except RuntimeError:  # a thread
                caller = None
            self._are_waiters_spared = caller is not self._task and caller not in self._waiters

    def spare(self, tasks: Iterable[Any]) -> None:
        """Spare the waiters if one of `tasks` is among them."""
        if not self._waiters.keys().isdisjoint(tasks):
            self._are_waiters_spared = True
