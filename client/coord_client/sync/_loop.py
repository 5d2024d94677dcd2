"""The event loop behind a portal: its interface, and the default implementation.

The default is a daemon thread with an asyncio loop, so that trio is not required. A simulator can provide a loop that
runs the threads in lock-step with its own tasks.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from coord_client._runtime.logs import log
from coord_client.sync._threads import ThreadLatch, start_native_thread

OnDeath = Callable[[BaseException], object]
"""Function that wakes the threads that wait for a task or a loop, after an exception has ended that task or loop."""


class Latch(Protocol):
    """Signal from the loop to one thread. A latch is closed at first, and is released once."""

    def acquire(self) -> object:
        """Block the calling thread until the latch is released."""

    def release(self) -> object:
        """Let the thread continue. The loop calls this, possibly before the thread calls `acquire`."""


class Loop(Protocol):
    """Event loop of asyncio or trio that runs the calls of threads."""

    cancelled_class: type[BaseException]
    """Class of the loop's cancellations. anyio knows it only in a task that works."""

    def post(self, function: Callable[[], object]) -> None:
        """Run `function` soon in a task of the loop, after all functions posted earlier. Thread-safe."""

    def spawn(
        self, function: Callable[..., Coroutine[Any, Any, None]], *args: Any, on_death: OnDeath | None = None
    ) -> None:
        """Start a top-level task. Only code in the loop may call this.

        `on_death` gets the exception that ends the task, also before its first statement. A loop that itself ends with
        that exception need not call it.
        """

    def new_latch(self) -> Latch:
        """Return a closed latch for the calling thread. Threads wait for the loop in no other way."""

    def is_current(self) -> bool:
        """Return whether the calling thread runs the loop."""


class _RealTimeLoop(asyncio.SelectorEventLoop):
    """Event loop that keeps the real clock when a test replaces `time.monotonic`, as freezegun does."""

    time = staticmethod(time.monotonic)


class AsyncioLoop:
    """`Loop` in a daemon thread. Functions that are posted while the loop is busy share one wake-up."""

    cancelled_class: type[BaseException] = asyncio.CancelledError

    def __init__(self, on_death: OnDeath) -> None:
        """`on_death` is called in the loop's thread if the loop ends without `stop`."""
        self._on_death = on_death
        self._posted: deque[Callable[[], object]] = deque()
        self._tasks: dict[asyncio.Task[None], OnDeath | None] = {}
        """References to the running tasks, as asyncio keeps only weak references."""
        self._last: Callable[[], Coroutine[Any, Any, None]] | None = None
        """Function that runs before the loop ends; None until `stop` is called."""
        self._ended: ThreadLatch | None = None
        """Latch of the thread that waits in `stop`."""
        self._turn = 0
        """Number of times that the loop has begun to read the queue."""
        self._woken_after = -1
        """A turn after which a thread has woken the loop."""
        self._wake = asyncio.Event()
        created: Future[asyncio.AbstractEventLoop] = Future()
        start_native_thread(partial(self._run, created), "coord_client.sync")
        self._loop = created.result()

    def post(self, function: Callable[[], object]) -> None:
        self._posted.append(function)
        turn = self._turn  # the next turn will see this function
        if self._woken_after != turn:
            self._loop.call_soon_threadsafe(self._wake.set)
            # Not before the wake-up: a signal handler may interrupt this thread, and wait for a call of its own.
            self._woken_after = turn

    def spawn(
        self, function: Callable[..., Coroutine[Any, Any, None]], *args: Any, on_death: OnDeath | None = None
    ) -> None:
        task = self._loop.create_task(function(*args))
        self._tasks[task] = on_death
        task.add_done_callback(self._on_done)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        if (on_death := self._tasks.pop(task)) is not None:
            try:
                task.result()
            except BaseException as error:
                on_death(error)

    def new_latch(self) -> Latch:
        return ThreadLatch()

    def is_current(self) -> bool:
        return threading.get_native_id() == self._thread  # under gevent, `get_ident` identifies a greenlet

    def stop(self, last: Callable[[], Coroutine[Any, Any, None]], timeout: float) -> None:
        """Run `last` in the loop, and then cancel all tasks. Wait at most `timeout` seconds for the loop's end."""
        self._ended = ThreadLatch()
        self.post(lambda: setattr(self, "_last", last))
        self._ended.acquire(timeout)

    def _run(self, created: Future[asyncio.AbstractEventLoop], report_start: Callable[[], None]) -> None:
        self._thread = threading.get_native_id()
        runner = asyncio.Runner(loop_factory=_RealTimeLoop)  # in this thread, to which gevent binds its selector
        try:
            created.set_result(runner.get_loop())
        except Exception as error:  # for example, the process has too many open files
            created.set_exception(error)
            return
        finally:
            report_start()
        with runner:
            try:
                self._run_until_stopped(runner.get_loop())
            except BaseException as error:
                self._on_death(error)  # first, because the runner's exit waits for tasks that may wait for threads
        if self._ended is not None:
            self._ended.release()

    def _run_until_stopped(self, loop: asyncio.AbstractEventLoop) -> None:
        serving = loop.create_task(self._serve())
        while not serving.done():
            # asyncio stores these two exceptions in their task like any other, but also leaves the loop. This
            # thread gets no signals, so they come from a function of the application, and concern only its client.
            with suppress(SystemExit, KeyboardInterrupt):
                loop.run_until_complete(serving)
        serving.result()

    async def _serve(self) -> None:
        """Run posted functions. This is a task, not a callback, as anyio needs a task to detect the loop."""
        while self._last is None:
            await self._wake.wait()
            self._wake.clear()
            self._turn += 1
            while self._posted:
                try:
                    self._posted.popleft()()
                except Exception:
                    log.exception("a function has failed in the event loop of coord_client.sync")
        await self._last()
