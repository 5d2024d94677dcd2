"""The end of the grants that are still held when a client is closed. The end of its session would free them at once."""

import threading
from collections.abc import Sequence

import anyio

from coord_client._grants.grant import GrantState
from coord_client._grants.leftovers import MAX_LINGER, QUIET_LINGER, compute_linger_deadline, poll
from coord_client._grants.life_cycle import CLEANUP_AFTER_STOP
from coord_client._runtime.logs import log
from coord_client._shutdown.client_shutdown import ClientShutdown


async def end_grants(shutdown: ClientShutdown, own_blocks: Sequence[GrantState]) -> None:
    """End all grants, and wait for their work. `own_blocks` are the blocks around the code that closes the client."""
    grants = shutdown.grants
    await _wait_for_lingering_grants(shutdown)  # their leftovers may still take further locks

    in_blocks = [grant for grant in grants.held if grant.work.callers_in_block and grant not in own_blocks]
    if in_blocks or grants.lingering:
        grants.is_draining = True
        grants.on_closed()
        await _wait_for_blocks(shutdown, in_blocks)
        await _wait_for_lingering_grants(shutdown)


async def _wait_for_lingering_grants(shutdown: ClientShutdown) -> None:
    """Wait until the grants that are lingering now are freed."""
    lingering = shutdown.grants.lingering.copy()
    deadline = anyio.current_time() + MAX_LINGER + 2 * CLEANUP_AFTER_STOP
    await poll(lambda: lingering.isdisjoint(shutdown.grants.lingering) or shutdown.is_aborted, deadline)


async def _wait_for_blocks(shutdown: ClientShutdown, grants: Sequence[GrantState]) -> None:
    """Wait for the open blocks of grants that have just ended.

    Async code is cancelled, and gets its cleanup time. A thread cannot be interrupted in the middle of a step.
    """
    # Once only daemon threads are left, the process is about to end, and they end with it.
    # In a child that a daemon thread has forked, even the main thread is a daemon.
    lasting = [threading.main_thread(), *(thread for thread in threading.enumerate() if not thread.daemon)]
    is_process_ending = not any(thread.is_alive() for thread in lasting)
    warn_at = anyio.current_time() + QUIET_LINGER

    async def wait(grant: GrantState, thread: threading.Thread | None, deadline: float) -> None:
        def is_over() -> bool:
            has_thread_died = thread is not None and not thread.is_alive()
            return not grant.work.callers_in_block or has_thread_died or shutdown.is_aborted

        if thread is not None and warn_at < deadline and not await poll(is_over, warn_at):
            log.warning("%r: the close waits for the thread %s, which is in its block", grant, thread.name)
        if not await poll(is_over, deadline) and thread is not None:
            log.error("%r: freeing it, although the thread %s is still in its block", grant, thread.name)

    waits: list[tuple[GrantState, threading.Thread | None, float]] = []
    for grant in grants:
        thread = grant.open_blocks[0].thread if grant.open_blocks else None
        if thread is None:
            waits.append((grant, None, grant.compute_loss_cleanup_deadline()))
        elif thread is not shutdown.closing_thread and not is_process_ending:
            waits.append((grant, thread, compute_linger_deadline(grant)))
    for arguments in waits:
        await wait(*arguments)
