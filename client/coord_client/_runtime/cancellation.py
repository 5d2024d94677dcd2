"""The cancellation of a block on asyncio, where code can swallow a cancellation by accident.

An error in a `finally` clause replaces a cancellation, and `asyncio.wait_for` of Python 3.11 drops a cancellation that
arrives together with a result. So a block is stopped in up to three steps:

1. Its task is cancelled once, as by `asyncio.timeout`. A clean-up, such as a rollback, can still wait for I/O.
2. When the time for the clean-up is over, the task is cancelled again and again.
3. If the block still runs, it is *overdue*, and the tasks that it has started are cancelled too. This is necessary
   because an `asyncio.TaskGroup` passes only one cancellation on to its tasks.

A *survivor* is a task of the block that was cancelled, but still runs after the end of the block. `asyncio.gather` and
`wait_for` can leave such tasks behind. The steps continue for the survivors, and for no other task.

anyio's cancel scope lacks the first step, and only the task that has entered it can leave it.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import Context, copy_context
from typing import Any, Final, Protocol, cast

REPEAT_PAUSE: Final = 0.01  # seconds between two cancellations; each may end only one `finally` clause
OVERDUE_AFTER: Final = 0.1  # seconds from step 2 to step 3, and between two cancellations in step 3

IsInside = Callable[[Context], bool]
"""Returns whether a task with these context variables belongs to the block."""


class Grant(Protocol):
    """The part of `ValidityScope` that this module uses."""

    def on_deadline(self) -> None: ...

    def end_of_clean_up(self) -> float: ...

    def report_overdue(self) -> None: ...


class AsyncioScope:
    """Cancel scope for the block of `grant` in the current task; see the module's docstring."""

    def __init__(self, grant: Grant, is_inside: IsInside) -> None:
        self._task = cast("asyncio.Task[object]", asyncio.current_task())
        self._loop = self._task.get_loop()
        self._grant = grant
        self._is_inside = is_inside
        self._earlier_cancellations = self._task.cancelling()
        self._own_cancellations = 0
        self._deadline = 0.0
        self._timer: asyncio.Handle | None = None
        self._is_cancel_called = False
        self._survivors: set[asyncio.Task[Any]] | None = None
        """None until the block has ended."""
        self._factory: _TaskFactory | None = None
        self._at_end = ExitStack()

    @property
    def deadline(self) -> float:
        """Time at which the grant's `on_deadline` is called."""
        return self._deadline

    @deadline.setter
    def deadline(self, deadline: float) -> None:
        self._deadline = deadline
        if not self._is_cancel_called:
            self._replace_timer(self._loop.call_at(deadline, self._grant.on_deadline))

    def cancel(self) -> None:
        """Begin to stop the block. Later calls do nothing."""
        if self._is_cancel_called:
            return
        self._is_cancel_called = True
        if asyncio.current_task() is self._task:
            # The task may leave the scope before its next `await`. Before Python 3.13, a cancellation that was
            # requested cannot be withdrawn, and would hit the code after the scope.
            self._replace_timer(self._loop.call_soon(self._cancel_first))
        else:
            self._cancel_first()

    def _cancel_first(self) -> None:
        self._own_cancellations += self._task.cancel()
        repeats = round(OVERDUE_AFTER / REPEAT_PAUSE)
        self._replace_timer(self._loop.call_at(self._grant.end_of_clean_up(), self._cancel_again, repeats))

    def _cancel_again(self, repeats: int) -> None:
        if not self._cancel_remaining():
            if self._survivors is None:  # the block is still open, and another task may run its code
                self._grant.report_overdue()
            self._at_end.close()
        elif repeats:
            self._replace_timer(self._loop.call_later(REPEAT_PAUSE, self._cancel_again, repeats - 1))
        else:
            self._grant.report_overdue()
            if self._factory is not None:
                self._factory.overdue.add(self)
            if self._survivors is None:
                for task in self._started_tasks():
                    task.cancel()
            self._replace_timer(self._loop.call_later(OVERDUE_AFTER, self._cancel_again, 0))

    def _cancel_remaining(self) -> bool:
        """Cancel the block's task, or the survivors if the block has ended. Return False if no such task runs."""
        if self._survivors is None:
            self._own_cancellations += self._task.cancel()
            return not self._task.done()  # as after a cell of a notebook; a later task must be able to leave the block
        earlier, self._survivors = self._survivors, self._cancelled_tasks()
        for task in earlier & self._survivors:  # a task that is seen only once may be handling its own timeout
            task.cancel()
        return bool(self._survivors)

    def _started_tasks(self) -> set[asyncio.Task[Any]]:
        if sys.version_info >= (3, 12):
            contexts = {task: task.get_context() for task in asyncio.all_tasks(self._loop)}
        else:
            contexts = self._factory.contexts if self._factory else {}
        return {task for task, context in contexts.items() if self._is_inside(context)} - {self._task}

    def _cancelled_tasks(self) -> set[asyncio.Task[Any]]:
        return {task for task in self._started_tasks() if task.cancelling() and not task.done()}

    def owns_new_task(self, context: Context) -> bool:
        """Return whether the block or one of its survivors is starting the task with these context variables."""
        return self._is_inside(context) and (self._survivors is None or asyncio.current_task() in self._survivors)

    def _replace_timer(self, timer: asyncio.Handle | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = timer

    def __enter__(self) -> None:
        if sys.version_info < (3, 12):
            self._factory = self._at_end.enter_context(_task_factory(self._loop, self))

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        self._survivors = self._cancelled_tasks() if self._own_cancellations else set()
        if not self._survivors:
            self._replace_timer(None)
            self._at_end.close()
        for _ in range(self._own_cancellations):
            self._task.uncancel()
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
        self.contexts: dict[asyncio.Task[Any], Context] = {}
        """Context variables of the running tasks. If the previous factory made a task, their values at its start."""

    def __call__(self, loop: asyncio.AbstractEventLoop, coroutine: Any, /, **options: Any) -> asyncio.Task[Any]:
        context = copy_context() if options.get("context") is None else options["context"]
        if self.previous is None:
            task = asyncio.Task(coroutine, loop=loop, context=context)
        else:
            task = cast("asyncio.Task[Any]", self.previous(loop, coroutine, **options))
        self.contexts[task] = context
        task.add_done_callback(self.contexts.pop)
        if any(scope.owns_new_task(context) for scope in self.overdue):
            task.cancel()
        return task


@contextmanager
def _task_factory(loop: asyncio.AbstractEventLoop, scope: AsyncioScope) -> Iterator[_TaskFactory]:
    """Set a task factory that all scopes of the loop share. The last scope restores the previous factory."""
    current = loop.get_task_factory()
    factory = current if isinstance(current, _TaskFactory) else _TaskFactory(loop)
    factory.scopes.add(scope)
    loop.set_task_factory(factory)
    try:
        yield factory
    finally:
        factory.scopes.remove(scope)
        factory.overdue.discard(scope)
        if not factory.scopes and loop.get_task_factory() is factory:
            loop.set_task_factory(factory.previous)
