"""The `with` statement of one or several locks: from the grant to the release."""

import sys
from collections.abc import Awaitable
from contextlib import AbstractAsyncContextManager, nullcontext
from inspect import CO_ASYNC_GENERATOR
from types import TracebackType

from coord_client._grants.context import raise_if_cancelled
from coord_client._grants.messages import build_release_error
from coord_client._grants.statement import GrantStatement
from coord_client._runtime.causes import raise_unchanged
from coord_client._runtime.event_loop import current_task
from coord_client.recipes._common.recovery import delete_together
from coord_client.recipes.holding._held import Held


def hold(*locks: Held) -> AbstractAsyncContextManager[None]:
    """Return the `with` statement of these locks. It releases them at its end, and raises `LockLost` after a loss.

    It raises `RuntimeError` if `Held.release` has cut off a block that was given no grace period.

    It is also stored in each `Held._statement`, where `Lockable.__aexit__` finds it.
    """
    if not locks:
        return nullcontext()
    statement = _LockStatement(locks)
    for held in locks:
        held._statement = statement
    return statement


class _LockStatement:
    """A `GrantStatement`, followed by the release. Like that one, it is a plain class to save time."""

    __slots__ = ("_inner", "_locks")

    def __init__(self, locks: tuple[Held, ...]) -> None:
        self._locks = locks
        self._inner = GrantStatement(locks[0]._client.session.backend, [held._grant for held in locks])

    async def __aenter__(self) -> None:
        try:
            await self._inner.__aenter__()
        except BaseException:
            locks, self._locks = self._locks, ()
            await _release_together(locks)
            raise

    async def __aexit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> bool:
        locks, self._locks = self._locks, ()  # each lock refers to this object
        try:
            try:
                # All blocks end before the first release, so that a loss during that round trip cancels nothing.
                if not await self._inner.__aexit__(kind, error, trace) and error is not None:
                    # The release learns of the block's error from `sys.exception()`. If the block ran in a thread, the
                    # error is only an argument here, so it must be raised again in this task.
                    raise_unchanged(error)

                # The blocks have swallowed the cancellation after a loss, so raise `LockLost` in its place.
                for held in locks:
                    held._grant.check()

                # They have also swallowed the cancellation after `Held.release`, which must not look like a success.
                for held in locks if error is not None else ():
                    if held._grant.is_released_without_grace_period:
                        await raise_if_cancelled()  # on asyncio, anyio delivers an outer scope's cancellation only now
                        raise build_release_error(held._grant)
            finally:
                await _release_together(locks)
        except BaseException as raised:
            if raised is not error:
                raise
            raised.with_traceback(trace)
            return False

        for held in locks:
            held._check_release()
        return error is not None


def _release_together(locks: tuple[Held, ...]) -> Awaitable[None]:
    """Release the locks of one block, and return the wait for their deletions, which share a commit."""
    deletions = [delete for held in locks if (delete := held._release_after_block()) is not None]
    return deletions[0]() if len(deletions) == 1 else delete_together(locks[0]._client, deletions)


def identify_block_owner() -> object:
    """Return the frame of the async generator that awaits `__aenter__` or `__aexit__`, or else the current task.

    A task does not identify a generator's block, because another task may resume or close the generator, as asyncio
    does after a `break`. Each block of a thread has a task of its own.

    Only those two methods may call this function, because it inspects their caller's frame.
    """
    caller = sys._getframe(1).f_back  # None if the method is the whole task
    if caller is not None and caller.f_code.co_flags & CO_ASYNC_GENERATOR:
        return caller
    return current_task()
