"""Finds the calls that run on in anyio's threads after their callers were cancelled.

`anyio.to_thread`, which Starlette and FastAPI use, has no executor and no hook. Only the variables of its threads tell
what they run. This is the only module that uses anyio's private names.
"""

import asyncio
import sys
import threading
from collections.abc import Callable, Iterable
from contextvars import Context
from types import FrameType
from typing import Any

import anyio.lowlevel

from coord_client._backends.on_asyncio.checks import ANYIO_THREADS
from coord_client._backends.on_asyncio.internals import find_waiters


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
            if not workers:
                return []
            ANYIO_THREADS.require("item" in type(workers[0]).run.__code__.co_varnames)
            busy = [worker for worker in workers if worker.queue.unfinished_tasks]
        except (KeyError, AttributeError, TypeError):
            # A program that has made no call in these threads lacks nothing.
            ANYIO_THREADS.require(not any(type(each).__module__.startswith("anyio.") for each in threading.enumerate()))
            return []
        if not self._main_frames.keys() >= set(busy):
            self._find_main_frames(workers)

        functions = []
        for frame in filter(None, map(self._main_frames.get, busy)):
            match frame.f_locals.get("item"):
                case (Context() as context, function, _, future, _) if asyncio.isfuture(future):
                    if is_wanted(context) and (future.cancelled() or not (future.done() or find_waiters(future))):
                        functions.append(function)
                case item:
                    ANYIO_THREADS.require(item is None)  # the thread is between two calls
        return functions

    def _list_workers(self) -> list[Any]:
        backend = vars(sys.modules["anyio._backends._asyncio"])
        if "_threadpool" in backend:  # since anyio 4.17, all loops share their threads
            return list(backend["_threadpool"].workers)
        # Each exit of a block asks this, and `RunVar.get` takes five times as long. Its first call adds the loop.
        variable, variables = backend["_threadpool_workers"], anyio.lowlevel._run_vars.get(self._loop)
        return list(variable.get(()) if variables is None else variables.get(variable, ()))

    def _find_main_frames(self, workers: Iterable[Any]) -> None:
        self._main_frames = {}
        frames = sys._current_frames()
        for worker in workers:
            frame = frames.get(worker.ident)
            while frame is not None and frame.f_code is not type(worker).run.__code__:
                frame = frame.f_back
            if frame is not None:
                self._main_frames[worker] = frame
