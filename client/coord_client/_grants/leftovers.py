"""The wait for work that outlives its grant. The grant has ended, but the next holder must not begin beside that work.

Two kinds of work cannot be stopped at once: the leftovers of a block on asyncio (`coord_client._grants.work`), and a
block that is still running when its client is closed. Both get `MAX_LINGER` seconds, or the rest of `max_hold`.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from math import inf
from typing import Final

import anyio

from coord_client._grants.grant import GrantState
from coord_client._grants.life_cycle import CLEANUP_AFTER_STOP
from coord_client._grants.messages import list_names
from coord_client._runtime.event_loop import withdraw_cancellation_by_asyncio
from coord_client._runtime.logs import log

MAX_LINGER: Final = 30.0
QUIET_LINGER: Final = 5.0
"""Seconds after which lingering work is logged, and a program that is exiting cancels what `gather` has abandoned."""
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


async def sleep_uncancelled(seconds: float) -> None:
    """Sleep in a task that must outlast `asyncio.run`, which cancels all tasks, and then waits for threads."""
    try:
        await asyncio.sleep(seconds)
    except asyncio.CancelledError:
        withdraw_cancellation_by_asyncio()


async def wait_for_leftovers(
    grant: GrantState,
    sleep: Callable[[float], Awaitable[None]],
    *,
    is_pointless: Callable[[], bool],
    is_safe: Callable[[], bool] = lambda: True,
    is_exiting: Callable[[], bool] = lambda: False,
) -> None:
    """Wait for the leftovers of a block or a function that has just ended, until their deadline or `is_pointless`.

    `is_safe` returns whether the servers are known to keep other holders out. `is_exiting` returns whether the client
    is being closed after a signal or an error, and its grace periods are over.
    """
    work = grant.work
    assert work is not None
    pauses = _poll_pauses()
    deadline = compute_linger_deadline(grant)
    warn_at = grant.now() + QUIET_LINGER
    is_lost = grant.loss_reason is not None

    def describe() -> str:
        return list_names(work.describe_leftovers())

    def must_wait() -> bool:
        return work.has_leftovers() and not is_pointless()

    if is_lost:  # a loss stops what `gather` has abandoned, as it would have in the block
        work.cancel_abandoned(spares_cleanup=True)
    while must_wait() and grant.now() < deadline:
        if not is_lost and not is_safe():  # no `LockLost` tells the application
            is_lost = True
            log.error("%r: it is lost while the work of its block still runs: %s", grant, describe())
            work.cancel_abandoned(spares_cleanup=True)
        if grant.now() >= warn_at:
            warn_at = inf
            log.warning("%r: waiting for work that its block has given up: %s; %s", grant, describe(), _ADVICE)
        if warn_at == inf and is_exiting() and (names := work.cancel_abandoned(spares_cleanup=True)):
            log.warning("%r: closing the client cancels the rest of a failed gather: %s", grant, list_names(names))
        await sleep(min(next(pauses), deadline - grant.now()))
    if not must_wait():
        return

    log.error("%r: going on although the work of its block still runs: %s; %s", grant, describe(), _ADVICE)
    if work.cancel_abandoned(spares_cleanup=False):
        is_max_hold_over = grant.now() >= grant.life.hold_ends_at
        deadline = grant.now() + (grant.loss_cleanup_time if is_max_hold_over else CLEANUP_AFTER_STOP)
        while must_wait() and grant.now() < deadline:
            await sleep(min(next(pauses), deadline - grant.now()))


async def wait_for_blocks(
    grants: Sequence[GrantState], closing_thread: threading.Thread | None, is_aborted: Callable[[], bool]
) -> None:
    """Wait for the open blocks of grants that the client's close has just ended.

    Async code is cancelled, and gets its cleanup time. A thread cannot be interrupted in the middle of a step.
    """
    # Once only daemon threads are left, the process is about to end, and they end with it.
    is_process_ending = all(thread.daemon or not thread.is_alive() for thread in threading.enumerate())
    deadlines = {}
    for grant in grants:
        if grant.thread is None:
            deadlines[grant] = grant.compute_loss_cleanup_deadline()
        elif grant.thread is not closing_thread and not is_process_ending:
            deadlines[grant] = compute_linger_deadline(grant)

    pauses = _poll_pauses()
    warn_at = anyio.current_time() + QUIET_LINGER
    for grant, deadline in deadlines.items():
        has_warned = False
        while grant.callers_in_block and (grant.thread is None or grant.thread.is_alive()) and not is_aborted():
            if grant.now() >= deadline:
                if grant.thread is not None:
                    log.error("%r: freeing it, although the thread %s is still in its block", grant, grant.thread.name)
                break
            if grant.thread is not None and grant.now() >= warn_at and not has_warned:
                has_warned = True
                log.warning("%r: the close waits for the thread %s, which is in its block", grant, grant.thread.name)
            await anyio.sleep(min(next(pauses), deadline - grant.now()))


async def wait_until_freed(lingering: set[GrantState], is_aborted: Callable[[], bool]) -> None:
    """Wait until the grants that are now in `lingering` have left it."""
    grants = lingering.copy()
    pauses = _poll_pauses()
    with anyio.move_on_after(MAX_LINGER + 2 * CLEANUP_AFTER_STOP):
        while not grants.isdisjoint(lingering) and not is_aborted():
            await anyio.sleep(next(pauses))
