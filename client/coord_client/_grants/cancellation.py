"""The cancellation of a block on asyncio, where code can swallow a cancellation by accident.

An error in a `finally` clause replaces a cancellation, and `asyncio.wait_for` of Python 3.11 drops a cancellation that
arrives together with a result. A block is therefore cancelled in several stages: see `Stage`.

A *survivor* is a task of the block that was cancelled, but still runs after the end of the block. `asyncio.gather` and
`wait_for` can leave such tasks behind. The stages continue for the survivors, and for no other task.

anyio's cancel scope is not used here, because it cannot cancel a task only once, and because only the task that has
entered it can leave it.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from contextvars import Context, copy_context
from enum import IntEnum, auto
from math import inf
from typing import Any, Final, cast

REPEAT_PAUSE: Final = 0.01  # seconds between two cancellations; each may end only one `finally` clause
OVERDUE_AFTER: Final = 0.1  # seconds from REPEATING to OVERDUE, and between two cancellations of an overdue block

IsInside = Callable[[Context], bool]
"""Returns whether a task with these context variables belongs to the block."""


class Stage(IntEnum):
    """Progress of the cancellation of a block. The stage only increases."""

    RUNNING = auto()

    STOPPED = auto()
    """A graceful shutdown has cancelled the task once. The grant is still valid."""

    CANCELLED = auto()
    """The grant has ended, and the task is cancelled once. A cleanup, such as a rollback, can still wait for I/O."""

    REPEATING = auto()
    """The cleanup time after the loss is over, and the task is cancelled again and again."""

    OVERDUE = auto()
    """The tasks that the block has started are cancelled too, since a `TaskGroup` passes on only one cancellation."""


class AsyncioScope:
    """Cancel scope for the block of a grant in the current task; see the module's docstring.

    `compute_cleanup_deadline` returns the time from which a cancellation is repeated. `on_overdue` reports a block that
    is still running after those repetitions.
    """

    def __init__(
        self, is_inside: IsInside, compute_cleanup_deadline: Callable[[], float], on_overdue: Callable[[], None]
    ) -> None:
        self.stage = Stage.RUNNING
        self._task = cast("asyncio.Task[object]", asyncio.current_task())
        self._loop = self._task.get_loop()
        self._compute_cleanup_deadline = compute_cleanup_deadline
        self._on_overdue = on_overdue
        self._is_inside = is_inside
        self._earlier_cancellations = self._task.cancelling()
        self._own_cancellations = 0
        self._timer: asyncio.Handle | None = None
        self._is_block_open = True
        self._survivors: set[asyncio.Task[Any]] = set()
        self._factory: _TaskFactory | None = None

    def call_at(self, time: float, callback: Callable[[float], None]) -> None:
        """Replace the grant's timer, which passes its `time` to `callback`. After `cancel`, there is no such timer."""
        if self.stage >= Stage.CANCELLED:
            return
        if time == inf:
            self._replace_timer(None)
        else:
            self._replace_timer(self._loop.call_at(time, callback, time))

    # A graceful shutdown.

    def cancel_once(self) -> None:
        """Cancel the task once. Later calls do nothing."""
        if self.stage is Stage.RUNNING:
            self.stage = Stage.STOPPED
            self._loop.call_soon(self._deliver_single_cancellation)  # deferred, as explained in `cancel`

    def _deliver_single_cancellation(self) -> None:
        if self.stage is Stage.STOPPED and self._is_block_open:
            self._cancel_task()

    async def wait_for_cancelled_tasks(self) -> None:
        """Wait for the tasks that `cancel_once` has reached, so that their cleanup has a valid grant too."""
        # A cancellation that is not delivered yet would hit this wait, and replace the outcome of the finished block.
        while self.stage is Stage.STOPPED and self._own_cancellations:
            tasks = self._find_cancelled_tasks()
            if not tasks:
                return
            await asyncio.wait(tasks)

    # The end of the grant.

    def cancel(self) -> None:
        """Begin to cancel the block. Later calls do nothing."""
        if self.stage >= Stage.CANCELLED:
            return
        self.stage = Stage.CANCELLED
        if asyncio.current_task() is self._task:
            # The task may leave the scope before its next `await`. Before Python 3.13, a cancellation that was
            # requested cannot be withdrawn, and would hit the code after the scope.
            self._replace_timer(self._loop.call_soon(self._cancel_first))
        else:
            self._cancel_first()

    def _cancel_first(self) -> None:
        """Cancel the task once, and schedule the repetitions for the end of its cleanup time."""
        self._cancel_task()
        repeats_left = round(OVERDUE_AFTER / REPEAT_PAUSE)
        cleanup_deadline = self._compute_cleanup_deadline()
        self._replace_timer(self._loop.call_at(cleanup_deadline, self._cancel_again, repeats_left))

    def _cancel_again(self, repeats_left: int) -> None:
        """Repeat the cancellation, and schedule the next repetition. With no `repeats_left`, the block is overdue."""
        self.stage = Stage.REPEATING if repeats_left else Stage.OVERDUE
        if self._factory is not None and self.stage is Stage.OVERDUE:
            self._factory.overdue.add(self)

        has_running_tasks = self._cancel_remaining()
        if not has_running_tasks:
            if self._is_block_open:  # its own task has ended, but another task may run its code
                self._on_overdue()
            self._leave_factory()
        elif self.stage is Stage.REPEATING:
            self._replace_timer(self._loop.call_later(REPEAT_PAUSE, self._cancel_again, repeats_left - 1))
        else:
            self._on_overdue()
            if self._is_block_open:
                for task in self._find_started_tasks():
                    task.cancel()
            self._replace_timer(self._loop.call_later(OVERDUE_AFTER, self._cancel_again, 0))

    def _cancel_task(self) -> None:
        """Cancel the block's task, and count the request so that `__exit__` can withdraw it."""
        if self._task.cancel():
            self._own_cancellations += 1

    def _cancel_remaining(self) -> bool:
        """Cancel the block's task, or the survivors if the block has ended. Return False if no such task runs."""
        if self._is_block_open:
            self._cancel_task()
            # The task can end inside the block, as a notebook cell does. A later task must be able to leave it.
            return not self._task.done()

        previous_survivors = self._survivors
        self._survivors = self._find_cancelled_tasks()
        for task in previous_survivors & self._survivors:  # a task seen only once may be handling its own timeout
            task.cancel()
        return bool(self._survivors)

    def _find_started_tasks(self) -> set[asyncio.Task[Any]]:
        """Return the other tasks that have inherited the block's context."""
        if sys.version_info >= (3, 12):
            contexts = {task: task.get_context() for task in asyncio.all_tasks(self._loop)}
        else:
            contexts = self._factory.contexts if self._factory else {}
        tasks_inside = {task for task, context in contexts.items() if self._is_inside(context)}
        return tasks_inside - {self._task}

    def _find_cancelled_tasks(self) -> set[asyncio.Task[Any]]:
        return {task for task in self._find_started_tasks() if task.cancelling() and not task.done()}

    def owns_new_task(self, context: Context) -> bool:
        """Return whether the block or one of its survivors is starting the task with these context variables."""
        return self._is_inside(context) and (self._is_block_open or asyncio.current_task() in self._survivors)

    def _replace_timer(self, timer: asyncio.Handle | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = timer

    def __enter__(self) -> None:
        """On Python 3.11, install the task factory that tracks which tasks the block starts."""
        if sys.version_info < (3, 12):
            current = self._loop.get_task_factory()
            self._factory = current if isinstance(current, _TaskFactory) else _TaskFactory(self._loop)
            self._factory.scopes.add(self)
            self._loop.set_task_factory(self._factory)

    def _leave_factory(self) -> None:
        """Stop using the task factory, which all scopes of the loop share. The last scope restores the previous one."""
        factory = self._factory
        if factory is None or self not in factory.scopes:
            return

        factory.scopes.remove(self)
        factory.overdue.discard(self)
        is_installed = self._loop.get_task_factory() is factory
        if is_installed and not factory.scopes:
            self._loop.set_task_factory(factory.previous)

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        # Keep the timer and the task factory only if there are survivors to cancel.
        self._is_block_open = False
        is_cancelled = self.stage >= Stage.CANCELLED and self._own_cancellations > 0
        self._survivors = self._find_cancelled_tasks() if is_cancelled else set()
        if not self._survivors:
            self._replace_timer(None)
            self._leave_factory()

        # Withdraw our cancellations, so that the code after the block does not count as cancelled.
        for _ in range(self._own_cancellations):
            self._task.uncancel()

        # Swallow a cancellation only if no other code has requested one too.
        is_only_ours = self._own_cancellations > 0 and self._task.cancelling() <= self._earlier_cancellations
        return is_only_ours and isinstance(error, asyncio.CancelledError) and asyncio.current_task() is self._task


class _TaskFactory:
    """Task factory for Python 3.11, which lacks `Task.get_context`. It calls the loop's previous factory.

    It also cancels the new tasks of overdue blocks. Nothing else stops a loop around `wait_for(queue.get(), …)` while
    the queue has items. The task of `get` always ends before its caller continues, so `wait_for` drops every
    cancellation of the caller.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.previous = loop.get_task_factory()
        self.scopes: set[AsyncioScope] = set()
        self.overdue: set[AsyncioScope] = set()
        """The `scopes` in the stage `OVERDUE`."""
        self.contexts: dict[asyncio.Task[Any], Context] = {}
        """Context variables of the running tasks. If the previous factory made a task, their values at its start."""

    def __call__(self, loop: asyncio.AbstractEventLoop, coroutine: Any, /, **options: Any) -> asyncio.Task[Any]:
        context = options.get("context")
        if context is None:
            context = copy_context()
        if self.previous is None:
            task = asyncio.Task(coroutine, loop=loop, context=context)
        else:
            task = cast("asyncio.Task[Any]", self.previous(loop, coroutine, **options))

        self.contexts[task] = context
        task.add_done_callback(self.contexts.pop)
        if any(scope.owns_new_task(context) for scope in self.overdue):
            task.cancel()
        return task
