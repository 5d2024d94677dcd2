"""The cancellation of a block on asyncio, where code can swallow a cancellation by accident.

An error in a `finally` clause replaces a cancellation, and `asyncio.wait_for` of Python 3.11 drops a cancellation that
arrives together with a result. So a block is stopped in up to three steps:

1. Its task is cancelled once, as by `asyncio.timeout`. A clean-up, such as a rollback, can still wait for I/O.
2. When the time for the clean-up is over, the task is cancelled again and again.
3. If the block still runs, it is *overdue*, and the tasks that it has started are cancelled too. This is necessary
   because an `asyncio.TaskGroup` passes only one cancellation on to its tasks.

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
        self._at_exit = ExitStack()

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
        if repeats:
            self._own_cancellations += self._task.cancel()
            self._replace_timer(self._loop.call_later(REPEAT_PAUSE, self._cancel_again, repeats - 1))
            return
        self._grant.report_overdue()
        if sys.version_info < (3, 12):
            self._at_exit.enter_context(_cancelling_new_tasks(self._loop, self._is_inside))
        self._cancel_all()

    def _cancel_all(self) -> None:
        if self._task.done():  # as after a cell of a notebook; a later task must be able to leave the block
            self._at_exit.close()
            return
        self._own_cancellations += self._task.cancel()
        if sys.version_info >= (3, 12):
            for task in asyncio.all_tasks() - {self._task}:
                if self._is_inside(task.get_context()):
                    task.cancel()
        self._replace_timer(self._loop.call_later(OVERDUE_AFTER, self._cancel_all))

    def _replace_timer(self, timer: asyncio.Handle | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = timer

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        self._replace_timer(None)
        self._at_exit.close()
        for _ in range(self._own_cancellations):
            self._task.uncancel()
        is_only_ours = self._own_cancellations > 0 and self._task.cancelling() <= self._earlier_cancellations
        return is_only_ours and isinstance(error, asyncio.CancelledError) and asyncio.current_task() is self._task


class _CancellingFactory:
    """Task factory that calls the loop's previous factory, and cancels the new tasks of overdue blocks."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.previous = loop.get_task_factory()
        self.blocks: list[IsInside] = []

    def __call__(self, loop: asyncio.AbstractEventLoop, coroutine: Any, /, **options: Any) -> asyncio.Future[Any]:
        create = self.previous
        task = create(loop, coroutine, **options) if create else asyncio.Task(coroutine, loop=loop, **options)
        context = options.get("context")
        if any(is_inside(copy_context() if context is None else context) for is_inside in self.blocks):
            task.cancel()
        return task


@contextmanager
def _cancelling_new_tasks(loop: asyncio.AbstractEventLoop, is_inside: IsInside) -> Iterator[None]:
    """Cancel each task that a block starts. Python 3.11 does not show the context of an existing task.

    Nothing else stops a loop around `wait_for(queue.get(), …)` while the queue has items. The task of `get` always
    ends before its caller continues, so `wait_for` drops every cancellation of the caller.
    """
    current = loop.get_task_factory()
    factory = current if isinstance(current, _CancellingFactory) else _CancellingFactory(loop)
    factory.blocks.append(is_inside)
    loop.set_task_factory(factory)
    try:
        yield
    finally:
        factory.blocks.remove(is_inside)
        if not factory.blocks and loop.get_task_factory() is factory:
            loop.set_task_factory(factory.previous)
