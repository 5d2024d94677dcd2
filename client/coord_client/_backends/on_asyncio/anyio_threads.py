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

from coord_client._backends.on_asyncio.checks import ANYIO_THREADS
from coord_client._backends.on_asyncio.internals import find_waiters


class AnyioThreads:
    """The threads in which `anyio.to_thread` runs the calls of all event loops."""

    def __init__(self) -> None:
        self._main_frames: dict[object, FrameType] = {}
        """The frame of each thread's main function. Finding it takes a walk through the thread's stack."""

    def find_abandoned_calls(self, is_wanted: Callable[[Context], bool]) -> list[object]:
        """Return the functions that run on without their callers, if their context variables are wanted."""
        try:
            workers = self._list_workers()
            if not workers:
                return []
            ANYIO_THREADS.require("item" in type(workers[0]).run.__code__.co_varnames)
            # A call moves from the queue into the thread's variable, so read the queue first.
            busy = {worker: list(worker.queue.queue.copy()) for worker in workers if worker.queue.unfinished_tasks}
        except KeyError, AttributeError, TypeError:
            # A program that has made no call in these threads lacks nothing.
            ANYIO_THREADS.require(not any(type(each).__module__.startswith("anyio.") for each in threading.enumerate()))
            return []
        if not self._main_frames.keys() >= busy.keys():
            self._find_main_frames(workers)

        functions: list[object] = []
        for worker, calls in busy.items():
            if worker in self._main_frames and (running := self._main_frames[worker].f_locals.get("item")) is not None:
                calls.append(running)
            if not calls and not ANYIO_THREADS.is_broken and worker.queue.unfinished_tasks and worker.is_alive():
                functions.append(worker.run)  # a call is on its way, so only the next search can tell whose it is
            for call in filter(None, calls):
                match call:
                    case (Context() as context, function, _, future, _) if asyncio.isfuture(future):
                        if is_wanted(context) and (future.cancelled() or not (future.done() or find_waiters(future))):
                            functions.append(function)
                    case _:
                        ANYIO_THREADS.require(False)
        return functions

    def _list_workers(self) -> list[Any]:
        return list(vars(sys.modules["anyio._backends._asyncio"])["_threadpool"].workers)

    def _find_main_frames(self, workers: Iterable[Any]) -> None:
        self._main_frames = {}
        frames = sys._current_frames()
        for worker in workers:
            frame = frames.get(worker.ident)
            while frame is not None and frame.f_code is not type(worker).run.__code__:
                frame = frame.f_back
            if frame is not None:
                self._main_frames[worker] = frame
