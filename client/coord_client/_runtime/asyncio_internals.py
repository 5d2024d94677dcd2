"""What asyncio and anyio know about tasks and threads, but offer no public way to ask.

This is the only module that uses their private names. If a release changes one, the answer is "nothing found", and
`tests/client/runtime/test_asyncio_internals.py` fails on that release. Nothing here changes an object of asyncio.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import gc
import sys
from collections.abc import Callable, Iterable, Sequence
from contextvars import Context
from functools import partial
from inspect import CO_ASYNC_GENERATOR
from types import AsyncGeneratorType, CoroutineType, FrameType, FunctionType
from typing import Any, TypeAlias, TypeGuard

import anyio.lowlevel

Future: TypeAlias = "asyncio.Future[Any]"
Task: TypeAlias = "asyncio.Task[Any]"
Job: TypeAlias = "concurrent.futures.Future[Any]"


def is_task(value: object) -> TypeGuard[Task]:
    """Like `isinstance(value, asyncio.Task)`, but also after nest_asyncio has replaced that class."""
    return asyncio.isfuture(value) and hasattr(value, "get_coro")


# Who waits for a future.


def find_waiters(task: Task) -> list[Task]:
    """Return the task that waits for `task`, then the task that waits for that one, and so on.

    A task may wait with `await`, or through `wait_for`, `wait`, `gather` and `shield`.
    """
    chain = [task]
    while (waiter := _find_waiter(chain[-1])) is not None and waiter not in chain:
        chain.append(waiter)
    return chain[1:]


def _find_waiter(awaited: Future) -> Task | None:
    futures = [awaited]
    for future in futures:  # the list grows; a shield and its inner future refer to each other
        for callback, _ in _get_callbacks(future):
            owner = getattr(callback, "__self__", None)
            if is_task(owner):
                return owner
        futures += [relay for relay in _find_relays(future) if relay not in futures]
    return None


def is_abandoned_by_gather(future: Future) -> bool:
    """Return whether a `gather` of this unfinished future has already raised an error, or was itself abandoned."""
    return any(relay.done() or is_abandoned_by_gather(relay) for relay in _find_relays(future, "gather"))


def find_shield(future: Future) -> Future | None:
    """Return the result of `asyncio.shield` for a task or for its `gather`. It is found only until it is cancelled."""
    shields = _find_relays(future, "shield") or map(find_shield, _find_relays(future, "gather"))
    return next(filter(None, shields), None)


def _find_relays(future: Future, function_name: str = "") -> list[Future]:
    """Return the futures to which functions of `asyncio.tasks` are going to report the end of `future`."""
    relays = []
    for value in _find_captured(future, "asyncio.tasks", function_name):
        if asyncio.isfuture(value) and not is_task(value) and value is not future:
            relays.append(value)
    return relays


def _find_captured(future: Future, module: str, function_name: str) -> list[object]:
    """Return the variables of the callbacks that a function of asyncio has added to `future`."""
    values: list[object] = []
    for callback, _ in _get_callbacks(future):
        function, arguments = (callback.func, callback.args) if isinstance(callback, partial) else (callback, ())
        is_match = isinstance(function, FunctionType) and function.__module__ == module
        if is_match and function.__qualname__.startswith(function_name):
            values += arguments
            values += gc.get_referents(*function.__closure__ or ())
    return values


def _get_callbacks(future: Future) -> Sequence[tuple[Callable[..., object], Context]]:
    return getattr(future, "_callbacks", None) or ()


# Task groups.


def find_task_group(task: Future) -> asyncio.TaskGroup | None:
    """Return the group of an unfinished task."""
    owners = (getattr(callback, "__self__", None) for callback, _ in _get_callbacks(task))
    return next((owner for owner in owners if isinstance(owner, asyncio.TaskGroup)), None)


def find_task_left_cancelling(group: asyncio.TaskGroup, ended: Future) -> Task | None:
    """Return the task whose `cancelling()` the group will raise for good when it learns that `ended` has ended.

    Before Python 3.13, a group that is already in its exit cancels its parent for a failed task, and never withdraws
    that request (CPython's gh-116720).
    """
    if sys.version_info >= (3, 13) or ended.cancelled() or ended.exception() is None:
        return None
    state = vars(group)
    is_first_failure = not state["_aborting"] and not state["_parent_cancel_requested"]
    return state["_parent_task"] if state["_exiting"] and is_first_failure else None


# Threads.


def find_job(future: Future) -> Job | None:
    """Return the executor's own future behind an unfinished result of `run_in_executor`. Only it ends with the call."""
    values = _find_captured(future, "asyncio.futures", "_chain_future")
    return next((value for value in values if isinstance(value, concurrent.futures.Future)), None)


class AnyioThreads:
    """The threads in which `anyio.to_thread` runs the calls of one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._main_frames: dict[object, FrameType] = {}
        """The frame of each thread's main function. Finding it takes a walk through the thread's stack."""

    def find_abandoned_calls(self, is_wanted: Callable[[Context], bool]) -> list[object]:
        """Return the functions that run on without their callers, if their context variables are wanted."""
        try:
            workers = self._list_workers()
            busy = [worker for worker in workers if worker.queue.unfinished_tasks]
        except (KeyError, AttributeError):
            return []
        if not busy:
            return []
        if not self._main_frames.keys() >= set(busy):
            self._find_main_frames(workers)

        functions = []
        for frame in filter(None, map(self._main_frames.get, busy)):
            match frame.f_locals.get("item"):
                case (Context() as context, function, _, future, _) if asyncio.isfuture(future) and is_wanted(context):
                    if future.cancelled() or not (future.done() or _find_waiter(future)):
                        functions.append(function)
        return functions

    def _list_workers(self) -> list[Any]:
        backend = sys.modules["anyio._backends._asyncio"]
        if hasattr(backend, "_threadpool"):  # since anyio 4.17, all loops share their threads
            return list(backend._threadpool.workers)
        # Each exit of a block asks this, and `RunVar.get` takes five times as long.
        return list(anyio.lowlevel._run_vars[self._loop].get(backend._threadpool_workers, ()))

    def _find_main_frames(self, workers: Iterable[Any]) -> None:
        self._main_frames = {}
        frames = sys._current_frames()
        for worker in workers:
            frame = frames.get(worker.ident)
            while frame is not None and frame.f_code is not type(worker).run.__code__:
                frame = frame.f_back
            if frame is not None:
                self._main_frames[worker] = frame


# Async generators.


def find_outermost_generator() -> FrameType | None:
    """Return the frame of the outermost async generator around the running code."""
    outermost = None
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        if frame.f_code.co_flags & CO_ASYNC_GENERATOR:
            outermost = frame
        frame = frame.f_back
    return outermost


def find_running_generators() -> dict[FrameType, Task]:
    """Return the frames of the async generators in which tasks are waiting, with these tasks. This reads all tasks."""
    found = {}
    for task in asyncio.all_tasks():
        awaited: object = task.get_coro()
        while awaited is not None:
            if isinstance(awaited, CoroutineType):
                awaited = awaited.cr_await
            elif isinstance(awaited, AsyncGeneratorType):
                if awaited.ag_frame is not None:
                    found[awaited.ag_frame] = task
                awaited = awaited.ag_await
            else:  # the result of `anext` has no attribute for its generator
                awaited = next(filter(_is_step_or_generator, gc.get_referents(awaited)), None)
    return found


def _is_step_or_generator(value: object) -> bool:
    return type(value).__name__ in ("async_generator", "async_generator_asend")
