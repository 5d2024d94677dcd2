"""Tells the index of each block on asyncio which tasks and executor calls the block starts.

`create_task` and `run_in_executor` are wrapped on the loop object, for the rest of its life.
"""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextvars import Context
from typing import Any, Final

from coord_client._backends.on_asyncio.anyio_threads import AnyioThreads
from coord_client._backends.on_asyncio.checks import EXECUTOR_CALLS, HOOKS
from coord_client._backends.on_asyncio.internals import Future, Task, find_executor_call
from coord_client._backends.on_asyncio.work import WorkIndex
from coord_client._grants.context import find_blocks_of_task

_LOOK_UPS: Final = ("getaddrinfo", "getnameinfo", "_getaddrinfo_debug")
"""Functions that asyncio itself runs in threads. They change nothing, and hang while a name server is down."""


def get_hooks(loop: Any) -> LoopHooks:
    """Return the hooks of an event loop. The first call installs them."""
    hooks: LoopHooks | None = getattr(loop, "coord_hooks", None)
    if hooks is None:
        hooks = LoopHooks(loop)
        with HOOKS.checking():  # a loop that is written in C may take no attributes
            loop.create_task = hooks.create_task
            loop.run_in_executor = hooks.run_in_executor
            loop.coord_hooks = hooks
    return hooks


def _find_indexes(context: Context | None) -> list[WorkIndex]:
    """Return the indexes to which a new step belongs, the outermost first. None stands for the running code."""
    all_leftovers = [grant.work.leftovers for grant in find_blocks_of_task(context)]
    return [index for index in all_leftovers if isinstance(index, WorkIndex) and index.takes_steps]


class LoopHooks:
    """The wrappers of one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._anyio_threads = AnyioThreads()
        self._starters: list[Task | None] = []
        """The tasks that are inside `create_task`. An eager task takes its first step there."""
        self._create_task: Callable[..., Task] = loop.create_task
        self._run_in_executor: Callable[..., Future] = loop.run_in_executor

    def find_anyio_calls(self, index: WorkIndex) -> list[object]:
        """Return the functions that a block has left running in `anyio.to_thread`, which uses no executor."""
        return self._anyio_threads.find_abandoned_calls(lambda context: index in _find_indexes(context))

    def create_task(self, *arguments: Any, **options: Any) -> Task:
        return self._start_task(_find_indexes(options.get("context")), arguments, options)

    def create_task_for_block(self, coroutine: Coroutine[Any, Any, None]) -> Task:
        """Start the task that runs the innermost block's own code. It is a step only of the blocks around that one."""
        return self._start_task(_find_indexes(None)[:-1], [coroutine], {})

    def _start_task(self, indexes: Sequence[WorkIndex], arguments: Sequence[Any], options: dict[str, Any]) -> Task:
        if not indexes:
            return self._create_task(*arguments, **options)

        indexes = [index for index in indexes if index.loop is self._loop]  # a context can reach another thread's loop
        starter = self._find_starter(indexes)
        started = self._inspect_soon(indexes)
        may_be_eager = options.get("eager_start") or self._loop.get_task_factory() is not None
        if may_be_eager and any(index.cancels_new_tasks for index in indexes):
            options["eager_start"] = False  # or the task could finish before it is cancelled
        self._starters.append(starter)
        try:
            task = self._create_task(*arguments, **options)
        finally:
            self._starters.pop()

        started.append(task)
        for index in indexes:
            index.add_task(task, starter)
        return task

    def run_in_executor(self, executor: Any, func: Any, *arguments: Any) -> Future:
        future = self._run_in_executor(executor, func, *arguments)
        indexes = [index for index in _find_indexes(None) if index.loop is self._loop]
        if not indexes or future.done() or getattr(func, "__name__", "") in _LOOK_UPS:
            return future

        call = find_executor_call(future)
        EXECUTOR_CALLS.require(call is not None)
        if call is not None:
            starter = self._find_starter(indexes)
            self._inspect_soon(indexes).append(future)
            for index in indexes:
                index.add_call(future, starter, call, func)
        return future

    def _find_starter(self, indexes: Sequence[WorkIndex]) -> Task | None:
        """Return the running task. If it is an eager task in its first step, the indexes learn of it only now."""
        task = asyncio.current_task(self._loop)
        if self._starters and task is not None and task is not self._starters[-1]:
            for index in indexes:
                index.add_task(task, self._starters[-1])
        return task

    def _inspect_soon(self, indexes: Sequence[WorkIndex]) -> list[Future]:
        """Return a list for a new step. It is inspected when its starter waits, and before a new task begins."""
        started: list[Future] = []

        def inspect() -> None:
            for future in started:
                for index in indexes:
                    index.inspect(future)

        self._loop.call_soon(inspect)
        return started
