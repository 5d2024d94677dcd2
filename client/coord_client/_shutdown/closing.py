"""The end of the grants that are still held when a client is closed. The end of its session would free them at once.

One rule keeps a close as safe as a crash: it frees no grant while another task or thread is still in its block. It
waits for a while, and then leaves such a grant to expire with the session.
"""

import threading
from collections.abc import Sequence
from functools import partial
from math import inf
from typing import Final

import anyio

from coord_client._grants.grant import GrantState
from coord_client._grants.leftovers import MAX_LINGER, QUIET_LINGER, compute_linger_deadline, poll
from coord_client._grants.life_cycle import CLEANUP_AFTER_STOP
from coord_client._grants.messages import list_names
from coord_client._runtime.logs import log
from coord_client._shutdown.client_shutdown import ClientShutdown

FINALIZER_TIME: Final = 0.05
"""Seconds for asyncio to close a generator that the closing task has just left by `break`, and so to end its block."""

_LEFT_TO_EXPIRE: Final = (
    "closing the client leaves grants to expire with the session, because their blocks still run: %s; for a quick "
    "hand-over, wait in the grant's sleep() instead of time.sleep(), call check() between steps, or join the work first"
)


async def end_work(shutdown: ClientShutdown) -> None:
    """Shut down the work gracefully. Then end all grants, and wait for the work that is left."""
    own_grants = [grant for grant in shutdown.closing_blocks if grant in shutdown.grants.held]
    try:
        await poll(lambda: not any(grant.open_blocks for grant in own_grants), anyio.current_time() + FINALIZER_TIME)
        await shutdown.finish()
        await _end_grants(shutdown)
    except anyio.get_cancelled_exc_class():  # after Ctrl-C, `asyncio.run` cancels all tasks, which then clean up
        shutdown.is_aborted = True
        await _end_grants(shutdown)
        raise


async def _end_grants(shutdown: ClientShutdown) -> None:
    grants = shutdown.grants
    await _wait_for_lingering_grants(shutdown)  # their leftovers may still take further locks

    busy = [grant for grant in grants.held if _may_be_in_use(shutdown, grant)]
    if busy or grants.lingering:
        grants.is_draining = True
        grants.on_closed()
        await _wait_for_blocks(shutdown, busy)
        await _wait_for_lingering_grants(shutdown)


def list_znodes_to_keep(shutdown: ClientShutdown) -> list[str]:
    """Return the znodes of the grants that the close must leave to expire, and log them."""
    kept = [grant for grant in shutdown.grants.held if shutdown.must_keep(grant)]
    if kept:
        log.warning(_LEFT_TO_EXPIRE, _list_occupants(shutdown, kept))
    return [grant.work.znode for grant in kept]


async def _wait_for_lingering_grants(shutdown: ClientShutdown) -> None:
    """Wait until the grants that are lingering now are freed, or have used up their time."""
    lingering = shutdown.grants.lingering.copy()
    deadline = anyio.current_time() + MAX_LINGER + 2 * CLEANUP_AFTER_STOP
    await poll(lambda: lingering.isdisjoint(shutdown.grants.lingering) or shutdown.is_aborted, deadline)


async def _wait_for_blocks(shutdown: ClientShutdown, grants: Sequence[GrantState]) -> None:
    """Wait for the work under grants that have just ended.

    All work gets its cleanup time. An occupied block gets `MAX_LINGER`, because nothing interrupts a thread's step or a
    shielded scope. A block around the closing code does not, because it may be waiting for the close.
    """
    # Once only daemon threads are left, the process is about to end, and they end with it.
    # In a child that a daemon thread has forked, even the main thread is a daemon.
    lasting = [threading.main_thread(), *(thread for thread in threading.enumerate() if not thread.daemon)]
    is_process_ending = not any(thread.is_alive() for thread in lasting)
    warn_at = anyio.current_time() + QUIET_LINGER

    deadlines = {grant: (grant.compute_loss_cleanup_deadline(), compute_linger_deadline(grant)) for grant in grants}

    def needs_no_cleanup_time(grant: GrantState) -> bool:
        return not _may_be_in_use(shutdown, grant)

    def needs_no_more_time(grant: GrantState) -> bool:
        if shutdown.is_aborted or is_process_ending or grant in shutdown.closing_blocks:
            return True
        return not grant.open_blocks or not shutdown.must_keep(grant)

    async def wait_until(time: float) -> None:
        for grant, (cleanup_deadline, deadline) in deadlines.items():
            await poll(partial(needs_no_cleanup_time, grant), min(time, cleanup_deadline))
            await poll(partial(needs_no_more_time, grant), min(time, deadline))

    await wait_until(warn_at)
    if slow := [grant for grant in grants if not needs_no_more_time(grant)]:
        log.warning("closing the client waits for blocks that still run: %s", _list_occupants(shutdown, slow))
    await wait_until(inf)


def _may_be_in_use(shutdown: ClientShutdown, grant: GrantState) -> bool:
    is_orphaned = any(block.is_orphaned() for block in grant.open_blocks) and grant not in shutdown.closing_blocks
    return is_orphaned or shutdown.find_occupant(grant) is not None


def _list_occupants(shutdown: ClientShutdown, grants: Sequence[GrantState]) -> str:
    return list_names([f"{shutdown.find_occupant(grant)} in {grant!r}" for grant in grants])
