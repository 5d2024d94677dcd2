"""An event loop in a separate thread, for servers and clusters that are used from other code."""

from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from threading import Thread
from typing import Generic, TypeVar

import trio

T = TypeVar("T")
R = TypeVar("R")


class LoopThread(Generic[T]):
    """Runs `main` on trio in a new thread. `main` receives this object, and awaits `offer` with its result when it is
    ready.

    anyio's blocking portal cannot be used: it refuses calls from a thread in which trio runs, as in a test on trio.
    """

    def __init__(self, main: Callable[["LoopThread[T]"], Awaitable[object]], name: str) -> None:
        self.started: Future[T] = Future()
        """The object that `main` offers, or the exception that prevented it."""

        self.ended: Future[None] = Future()
        """Done when the thread's work has ended. Has an exception if `main` failed after its `offer`."""

        self._main = main
        self._loop: Future[trio.lowlevel.TrioToken] = Future()
        self._scope = trio.CancelScope()
        self._thread = Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        self._thread.start()

    async def offer(self, result: T) -> None:
        """Called by `main` when its result is ready. Sleeps until it is cancelled to end."""
        self.started.set_result(result)
        await trio.sleep_forever()

    def run(self, function: Callable[..., Awaitable[R]], *arguments: object) -> R:
        """Run an async function in the loop and wait for its result, from any thread. Raises what it raises."""
        done: Future[R] = Future()

        async def work() -> None:
            try:
                done.set_result(await function(*arguments))
            except Exception as error:
                done.set_exception(error)
            except trio.Cancelled:
                done.set_exception(RuntimeError("it was closed before this was done"))
                raise

        self._loop.result().run_sync_soon(trio.lowlevel.spawn_system_task, work)
        return done.result()

    def run_sync(self, function: Callable[..., R], *arguments: object) -> R:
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
        except BaseException as error:  # the waiting thread must be told of any exception
            failure = _single(error)
        if not self.started.done():
            self.started.set_exception(failure or RuntimeError("it was stopped before it had started"))
            failure = None
        if failure is None:
            self.ended.set_result(None)
        else:
            self.ended.set_exception(failure)

    async def _start(self) -> None:
        self._loop.set_result(trio.lowlevel.current_trio_token())
        with self._scope:
            await self._main(self)


def _single(error: BaseException) -> BaseException:
    """The exception inside of nested groups, if there is only one. Equal exceptions of several tasks count as one: a
    server's loop and its disk task may report the same error."""
    leaves = _leaves(error)
    return leaves[0] if len({(type(leaf), str(leaf)) for leaf in leaves}) == 1 else error


def _leaves(error: BaseException) -> list[BaseException]:
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [leaf for inner in error.exceptions for leaf in _leaves(inner)]
