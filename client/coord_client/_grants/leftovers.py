"""The wait for work that outlives its grant. The grant has ended, but the next holder must not begin beside that work.

Two kinds of work cannot be stopped at once: the leftovers of a block on asyncio (`coord_client._grants.work`), and a
block that is still running when its client is closed. Both get `MAX_LINGER` seconds, or the rest of `max_hold`.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import anyio

from coord_client._grants.grant import GrantState
from coord_client._grants.life_cycle import CLEANUP_AFTER_STOP
from coord_client._grants.messages import list_names
from coord_client._runtime.event_loop import withdraw_cancellation_by_asyncio
from coord_client._runtime.logs import log

MAX_LINGER: Final = 30.0
MAX_POLL_PAUSE: Final = 0.1

_ADVICE: Final = "give blocking calls a timeout of their own, use a TaskGroup in place of gather, and fence the writes"


def compute_linger_deadline(grant: GrantState) -> float:
    """Return the time until which the work of a grant that has just ended may keep the next holder waiting."""
    deadline = min(grant.now() + MAX_LINGER, grant.life.hold_ends_at)
    if grant.loss_reason is not None:
        return max(deadline, grant.compute_loss_cleanup_deadline())
    return deadline


def _poll_pauses() -> Iterator[float]:
    """Yield the pauses of a wait. No event tells that a task has handled a timeout, or that a thread has died."""
    yield from (0, 0)  # enough for a cancelled task without a cleanup
    pause = 0.002
    while True:
        yield pause
        pause = min(2 * pause, MAX_POLL_PAUSE)


async def wait_for_leftovers(grant: GrantState, is_safe: Callable[[], bool], is_closed: Callable[[], bool]) -> None:
    """Wait for the leftovers of a block that has just ended. Only their deadline and `is_closed` end the wait early.

    `is_safe` returns whether the servers are known to keep other holders out.
    """
    work = grant.work
    assert work is not None
    pauses = _poll_pauses()

    async def wait_until(deadline: float, is_over: Callable[[], bool] = lambda: False) -> list[str]:
        """Return the leftovers that are still running after the wait."""
        while work.has_leftovers() and not is_closed():
            if grant.now() >= deadline or is_over():
                return work.describe_leftovers()
            try:
                await asyncio.sleep(min(next(pauses), deadline - grant.now()))
            except asyncio.CancelledError:  # at its end, `asyncio.run` cancels all tasks, and then waits for threads
                withdraw_cancellation_by_asyncio()
        return []

    # A loss stops what `gather` has abandoned, as it would have in the block.
    deadline = compute_linger_deadline(grant)
    was_lost = grant.loss_reason is not None
    names = await wait_until(deadline, lambda: was_lost or not is_safe())
    if names and grant.now() < deadline:
        work.cancel_abandoned(spares_cleanup=True)
        if not was_lost:  # no `LockLost` tells the application
            log.error("%r: it is lost while the work of its block still runs: %s", grant, list_names(names))

    names = await wait_until(deadline)
    if names:
        log.error("%r: freeing it although the work of its block still runs: %s; %s", grant, list_names(names), _ADVICE)
        if work.cancel_abandoned(spares_cleanup=False):
            is_max_hold_over = grant.now() >= grant.life.hold_ends_at
            await wait_until(grant.now() + (grant.loss_cleanup_time if is_max_hold_over else CLEANUP_AFTER_STOP))


async def wait_for_blocks(
    grants: Sequence[GrantState], closing_thread: threading.Thread | None, is_aborted: Callable[[], bool]
) -> None:
    """Wait for the open blocks of grants that the client's close has just ended.

    Async code is cancelled, and gets its cleanup time. A thread cannot be interrupted in the middle of a step.
    """
    deadlines = {}
    for grant in grants:
        if grant.thread is None:
            deadlines[grant] = grant.compute_loss_cleanup_deadline()
        elif grant.thread is not closing_thread:
            deadlines[grant] = compute_linger_deadline(grant)

    pauses = _poll_pauses()
    for grant, deadline in deadlines.items():
        while grant.callers_in_block and (grant.thread is None or grant.thread.is_alive()) and not is_aborted():
            if grant.now() >= deadline:
                if grant.thread is not None:
                    log.error("%r: freeing it, although the thread %s is still in its block", grant, grant.thread.name)
                break
            await anyio.sleep(min(next(pauses), deadline - grant.now()))


async def wait_until_freed(lingering: set[GrantState], is_aborted: Callable[[], bool]) -> None:
    """Wait until the grants that are now in `lingering` have left it."""
    grants = lingering.copy()
    pauses = _poll_pauses()
    with anyio.move_on_after(MAX_LINGER + 2 * CLEANUP_AFTER_STOP):
        while not grants.isdisjoint(lingering) and not is_aborted():
            await anyio.sleep(next(pauses))
