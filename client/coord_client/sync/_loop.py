"""The event loop behind a portal: its interface, and the default implementation.

The default is a daemon thread with an asyncio loop, so that trio is not required. A simulator can provide a loop that
runs the threads in lock-step with its own tasks.
"""

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

from coord_client._runtime.logs import log
from coord_client.sync._threads import ThreadLatch, start_native_thread

MAX_DRAIN_TIME: Final = 0.01
"""Seconds for which the loop runs posted functions before it lets other tasks run. Busy threads can post faster than
the loop drains, and the sessions still need their heartbeats."""

OnDeath = Callable[[BaseException], object]
"""Callback for an exception that has ended a task or a loop. It wakes the threads that were waiting for either."""


class Latch(Protocol):
    """A one-time signal from the loop to one thread. A latch starts closed."""

    def acquire(self) -> object:
        """Block the calling thread until the latch is released."""

    def release(self) -> object:
        """Let the thread continue. The loop calls this, possibly before the thread calls `acquire`."""


class Loop(Protocol):
    """Event loop of asyncio or trio that runs the calls of threads."""

    cancelled_class: type[BaseException]
    """The loop's cancellation exception. anyio can report it only from inside a running task."""

    def post(self, function: Callable[[], object]) -> None:
        """Run `function` soon in a task of the loop, after all functions posted earlier. Thread-safe."""

    def spawn(
        self, function: Callable[..., Coroutine[Any, Any, None]], *args: Any, on_death: OnDeath | None = None
    ) -> None:
        """Start a top-level task. Only code in the loop may call this.

        `on_death` is called with the exception that ends the task, even if the task had not started yet. A loop that
        itself ends with that exception need not call it.
        """

    def new_latch(self) -> Latch:
        """Return a closed latch for the calling thread. This is the only way in which threads wait for the loop."""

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
        self._finalizer: Callable[[], Coroutine[Any, Any, None]] | None = None
        """Function that runs just before the loop ends; None until `stop` is called."""
        self._ended: ThreadLatch | None = None
        """Latch of the thread that waits in `stop`."""
        self._iteration = 0
        """Number of times that the loop has started to drain the posted functions."""
        self._woken_after = -1
        """An iteration after which a thread has already woken the loop."""
        self._wake = asyncio.Event()
        created: Future[asyncio.AbstractEventLoop] = Future()
        start_native_thread(partial(self._run, created), "coord_client.sync")
        self._loop = created.result()

    def post(self, function: Callable[[], object]) -> None:
        self._posted.append(function)
        iteration = self._iteration  # the next iteration will see this function
        if self._woken_after != iteration:
            self._loop.call_soon_threadsafe(self._wake.set)
            # Set this only after the wake-up: a signal handler may interrupt this thread, and wait for its own call.
            self._woken_after = iteration

    def spawn(
        self, function: Callable[..., Coroutine[Any, Any, None]], *args: Any, on_death: OnDeath | None = None
    ) -> None:
        task = self._loop.create_task(function(*args))
        self._tasks[task] = on_death
        task.add_done_callback(self._on_done)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        on_death = self._tasks.pop(task)
        if on_death is not None:
            try:
                task.result()
            except BaseException as error:
                on_death(error)

    def new_latch(self) -> Latch:
        return ThreadLatch()

    def is_current(self) -> bool:
        return threading.get_native_id() == self._thread  # under gevent, `get_ident` identifies a greenlet

    def stop(self, finalizer: Callable[[], Coroutine[Any, Any, None]], timeout: float) -> None:
        """Run `finalizer` in the loop, and then cancel all tasks. Wait up to `timeout` seconds for the loop to end."""

        def set_finalizer() -> None:
            self._finalizer = finalizer

        self._ended = ThreadLatch()
        self.post(set_finalizer)
        self._ended.acquire(timeout)

    def _run(self, created: Future[asyncio.AbstractEventLoop], report_start: Callable[[], None]) -> None:
        """Create the event loop and run it. This is the main function of the loop's thread."""
        self._thread = threading.get_native_id()
        # The loop is created here, because gevent binds a selector to the thread that creates it.
        runner = asyncio.Runner(loop_factory=_RealTimeLoop)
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
            # asyncio stores these two exceptions in their task like any other, but also breaks out of the loop. This
            # thread gets no signals, so they come from one of the application's functions, and affect only its client.
            with suppress(SystemExit, KeyboardInterrupt):
                loop.run_until_complete(serving)
        serving.result()

    async def _serve(self) -> None:
        """Run the posted functions. This is a task rather than a callback, because anyio detects the loop by a task."""
        while self._finalizer is None:
            await self._wake.wait()
            self._wake.clear()
            self._iteration += 1
            pause_at = self._loop.time() + MAX_DRAIN_TIME
            while self._posted:
                if self._loop.time() > pause_at:
                    await asyncio.sleep(0)
                    pause_at = self._loop.time() + MAX_DRAIN_TIME
                try:
                    self._posted.popleft()()  # no variable: it would keep the call's objects alive in an idle loop
                except Exception:
                    log.exception("a function has failed in the event loop of coord_client.sync")
        await self._finalizer()
