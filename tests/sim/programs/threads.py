"""A real thread that uses `coord_client.sync` in virtual time. Either it or the event loop runs, never both."""

import threading
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple

import trio

from coord.testing.sim.timing.clock import Timeline
from coord.testing.sim.violation import Violation


class _Latch(NamedTuple):
    acquire: Callable[[], None]
    release: Callable[[], None]


class LockStepLoop:
    """`coord_client.sync._loop.Loop` for one thread."""

    cancelled_class: type[BaseException] = trio.Cancelled

    def __init__(self, timeline: Timeline, nursery: trio.Nursery) -> None:
        self._timeline = timeline
        self._nursery = nursery
        self._loop_thread = threading.get_ident()
        self._posted: deque[Callable[[], object]] = deque()
        self._thread_may_run = threading.Semaphore(0)
        self._loop_may_run = threading.Semaphore(0)
        self._awaited: trio.Event | None = None
        """Event that the thread waits for; None if it has ended."""
        self._is_cancelled = False
        self._error: BaseException | None = None

    async def run(self, function: Callable[[], None]) -> None:
        """Call `function` in the thread, and raise its error. If this is cancelled, its waits raise `SystemExit`."""
        threading.Thread(target=self._main, args=(function,), daemon=True).start()
        try:
            self._let_thread_run()
            while self._awaited is not None:
                await self._awaited.wait()
                self._let_thread_run()
        finally:
            if self._awaited is not None:
                self._is_cancelled = True
                self._let_thread_run()
        if self._error is not None:
            raise self._error

    def _let_thread_run(self) -> None:
        self._thread_may_run.release()
        self._loop_may_run.acquire()
        while self._posted:
            self._posted.popleft()()

    def spawn(self, function: Callable[..., Coroutine[Any, Any, None]], *args: Any, on_death: object = None) -> None:
        self._nursery.start_soon(function, *args)

    def is_current(self) -> bool:
        return threading.get_ident() == self._loop_thread

    # -- in the thread

    def post(self, function: Callable[[], object]) -> None:
        self._posted.append(function)

    def new_latch(self) -> _Latch:
        released = trio.Event()
        return _Latch(lambda: self._wait(released), released.set)

    def sleep(self, seconds: float) -> None:
        """Block the thread, as `time.sleep` does. The client library cannot interrupt it."""
        latch = self.new_latch()
        self._timeline.after(seconds, latch.release)
        latch.acquire()

    def _wait(self, event: trio.Event) -> None:
        if not self._is_cancelled:
            self._awaited = event
            self._loop_may_run.release()
            self._thread_may_run.acquire()
        if self._is_cancelled:
            raise SystemExit

    def _main(self, function: Callable[[], None]) -> None:
        self._thread_may_run.acquire()
        try:
            function()
        except Exception as error:
            self._error = error
        except BaseException as error:
            self._error = Violation("cancellations stay inside of their scopes", f"a thread ended with {error!r}")
        self._awaited = None
        self._loop_may_run.release()
