"""Functions of the application that the client runs under a grant, and runs again after a failure."""

import inspect
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from math import inf
from typing import Any, Final, TypeVar

import anyio
import anyio.lowlevel

from coord_client._runtime.blocks import ended_block
from coord_client._runtime.event_loop import is_cancelled_by_asyncio
from coord_client._runtime.logs import log
from coord_client._runtime.retry import RETRY_PAUSE, TEMPORARY
from coord_protocol.arguments import wrong_type
from coord_protocol.errors import LockLost, OperationTimeout

F = TypeVar("F", bound=Callable[..., Any])
G = TypeVar("G")
T = TypeVar("T")

FIRST_PAUSE: Final = 1.0
LONGEST_PAUSE: Final = 30.0
"""Seconds before a failed function is called again. The pause doubles as long as the function fails soon."""

_METHODS_WITH_WORK: Final[set[object]] = set()


def takes_work(method: F) -> F:
    """Mark a method whose only argument, `work`, is called with a grant. `coord_client.sync` runs that function in a
    thread."""
    _METHODS_WITH_WORK.add(method)
    return method


def has_work(method: object) -> bool:
    """Return whether a method is marked with `takes_work`."""
    return method in _METHODS_WITH_WORK


def require_async(path: str, work: object) -> None:
    """Raise an error unless `work` is an async function, so that a mistake shows before the grant is won."""
    if not (inspect.iscoroutinefunction(work) or inspect.iscoroutinefunction(type(work).__call__)):
        raise wrong_type(f"{path}: work", work, "an `async def` function; for a plain function, use coord_client.sync")


def is_own_cancellation(error: BaseException) -> bool:
    """Return whether an error is the cancellation of the current task.

    On asyncio, awaiting a cancelled task raises that task's cancellation, which is only a failure of the work.
    """
    is_cancelled = is_cancelled_by_asyncio() or anyio.current_effective_deadline() == -inf
    return is_cancelled and not isinstance(error, Exception)


async def pause_if_interrupted(path: str, error: BaseException) -> bool:
    """Return whether an error only reports the loss of a connection, a session or a grant. If so, pause first.

    Returns False in the block of a lost grant, where each further write would be refused.
    """
    kinds = (*TEMPORARY, LockLost, OperationTimeout)
    is_interrupted = error.split(kinds)[1] is None if isinstance(error, ExceptionGroup) else isinstance(error, kinds)
    if not is_interrupted or ended_block() is not None:
        return False
    log.warning("%s: starting again after %r", path, error)
    await anyio.sleep(RETRY_PAUSE)
    return True


async def run_in_block(
    block: AbstractAsyncContextManager[G], work: Callable[[G], Awaitable[T]], give_up: Callable[[G], None]
) -> list[T]:
    """Enter the block of a grant, and call `work`. Return its result, or nothing if the grant was given up.

    A cancellation of the caller calls `give_up`, and waits for the block. So `work` is stopped as after a loss: its
    clean-up gets time, and a thread that it has started sees the end of the grant.
    """
    grants: list[G] = []
    results: list[T] = []
    failure: BaseException | None = None
    shield = anyio.CancelScope(shield=True)

    async def stop_when_cancelled() -> None:
        try:
            await anyio.sleep_forever()
        finally:
            if grants:
                give_up(grants[0])
            else:
                shield.cancel()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(stop_when_cancelled)
        try:
            with shield:
                async with block as grant:
                    grants.append(grant)
                    results.append(await work(grant))
        except BaseException as error:  # the task group would wrap it
            failure = error
        tasks.cancel_scope.cancel()
    if failure is not None:
        raise failure
    if not results:
        await anyio.lowlevel.checkpoint()
    return results


async def keep_running(path: str, function: Callable[[], Awaitable[object]], is_closed: Callable[[], bool]) -> None:
    """Call `function` until it returns, or its client `is_closed`, or its grant ends. Log errors, and pause."""
    pause = FIRST_PAUSE
    while True:
        began = anyio.current_time()
        try:
            await function()
            return
        except (Exception, anyio.get_cancelled_exc_class()) as error:
            if is_own_cancellation(error):
                raise
            if is_closed() or (isinstance(error, LockLost) and ended_block() is not None):
                return
            if anyio.current_time() - began > LONGEST_PAUSE:
                pause = FIRST_PAUSE
            log.exception("%s: the work has failed; trying again in %g s", path, pause)
        await anyio.sleep(pause)
        pause = min(2 * pause, LONGEST_PAUSE)
