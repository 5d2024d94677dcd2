"""The `with` block of one or several locks: from the grant to the release."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from inspect import CO_ASYNC_GENERATOR
from typing import TYPE_CHECKING

from coord_client._grants.blocks import cancel_on_end, inside_blocks, raise_if_cancelled
from coord_client._grants.messages import build_release_error
from coord_client._runtime.event_loop import current_task
from coord_client.recipes._common.recovery import delete_together

if TYPE_CHECKING:
    from coord_client.recipes.holding import Held


def hold(*locks: Held) -> AbstractAsyncContextManager[None]:
    """Return the `with` block of these locks. It releases them at its end, and raises `LockLost` after a loss.

    It raises `RuntimeError` if `Held.release` has cut off a block that was given no grace period.

    The block is also stored in each `Held._block`, where `Lockable.__aexit__` finds it.
    """
    block = _hold(locks)
    for held in locks:
        held._block = block
    return block


@asynccontextmanager
async def _hold(locks: tuple[Held, ...]) -> AsyncIterator[None]:
    has_reached_end = False
    try:
        # All blocks end before the first release, so that a loss during that round trip cancels nothing.
        async with AsyncExitStack() as blocks:
            blocks.enter_context(inside_blocks([held._grant for held in locks]))
            for held in locks:
                await blocks.enter_async_context(cancel_on_end(held._grant))
            yield
            has_reached_end = True

        # The blocks have swallowed the cancellation after a loss, so raise `LockLost` in its place.
        for held in locks:
            held._client.session.require_own_loop()
            held._grant.check()

        # They have also swallowed the cancellation after `Held.release`, which must not look like a success.
        for held in locks:
            if not has_reached_end and held._grant.is_released_without_grace_period:
                await raise_if_cancelled()  # on asyncio, anyio delivers an outer scope's cancellation only now
                raise build_release_error(held._grant)
    finally:
        await _release_together(locks)
    for held in locks:
        held._check_release()


async def _release_together(locks: tuple[Held, ...]) -> None:
    """Release the locks of one block concurrently, so that their deletions share a commit."""
    deletions = [delete for held in locks if (delete := held._release_after_block()) is not None]
    if len(deletions) == 1:
        await deletions[0]()
    elif deletions:
        await delete_together(locks[0]._client, deletions)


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
