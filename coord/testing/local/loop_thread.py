"""An event loop in a separate thread. It lets synchronous code, or another event loop, use a server or a cluster."""

from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from threading import Thread

import trio


class LoopThread[T]:
    """A thread that runs `main` on trio.

    `main` receives this object, sets up a server or cluster, and then passes it to `offer`. Other threads get it from
    `started`.

    anyio's blocking portal cannot be used: it refuses calls from a thread in which trio runs, as in a test on trio.
    """

    def __init__(self, main: Callable[[LoopThread[T]], Awaitable[object]], name: str) -> None:
        self.started: Future[T] = Future()
        """Future for the object that `main` passes to `offer`. It has an exception if `main` ended before that."""

        self.ended: Future[None] = Future()
        """Future that is done when the event loop has ended. It has an exception if `main` failed after its `offer`."""

        self._main = main
        self._loop: Future[trio.lowlevel.TrioToken] = Future()
        self._scope = trio.CancelScope()
        self._thread = Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        self._thread.start()

    async def offer(self, result: T) -> None:
        """Publish `result` in `started`, and sleep until `stop` cancels `main`. Only `main` calls this."""
        self.started.set_result(result)
        await trio.sleep_forever()

    def run[R](self, function: Callable[..., Awaitable[R]], *arguments: object) -> R:
        """Run an async function in the event loop, and return its result or raise its exception. Call this from another
        thread."""
        done: Future[R] = Future()

        async def work() -> None:
            try:
                done.set_result(await function(*arguments))
            except Exception as error:
                done.set_exception(error)
            except trio.Cancelled:
                done.set_exception(RuntimeError("the event loop was closed before the call was done"))
                raise

        self._loop.result().run_sync_soon(trio.lowlevel.spawn_system_task, work)
        return done.result()

    def run_sync[R](self, function: Callable[..., R], *arguments: object) -> R:
        """Like `run`, for a synchronous function."""

        async def call() -> R:
            return function(*arguments)

        return self.run(call)

    def stop(self) -> None:
        """Cancel `main`. `ended` is done when it has cleaned up."""
        with suppress(trio.RunFinishedError):
            self._loop.result().run_sync_soon(self._scope.cancel)

    def join(self) -> None:
        """Wait for the thread, which ends after `ended` is done."""
        self._thread.join()

    def _run(self) -> None:
        failure: BaseException | None = None
        try:
            trio.run(self._start)
        except BaseException as error:  # any exception must reach the thread that waits for `started` or `ended`
            failure = _unwrap_group(error)

        # An error before `offer` is reported through `started`, and a later one through `ended`.
        if not self.started.done():
            self.started.set_exception(failure or RuntimeError("the event loop was stopped before it had started"))
            failure = None
        if failure is None:
            self.ended.set_result(None)
        else:
            self.ended.set_exception(failure)

    async def _start(self) -> None:
        self._loop.set_result(trio.lowlevel.current_trio_token())
        with self._scope:
            await self._main(self)


def _unwrap_group(error: BaseException) -> BaseException:
    """Return the only exception in nested exception groups, or `error` itself if it contains several.

    Equal exceptions of several tasks count as one, because a server's loop and its disk task may report the same error.
    """
    leaves = _leaves(error)
    distinct = {(type(leaf), str(leaf)) for leaf in leaves}
    return leaves[0] if len(distinct) == 1 else error


def _leaves(error: BaseException) -> list[BaseException]:
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [leaf for inner in error.exceptions for leaf in _leaves(inner)]
