"""Requests of recipes that outlast trouble: a change of the session or of the znode, or servers without room."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager, suppress
from typing import Final

import anyio

from coord_client._grants.context import outside_of_blocks
from coord_client._operations.base_client import BaseClient
from coord_client._runtime.concurrency import for_each
from coord_client._runtime.logs import log
from coord_client._runtime.retry import retry_forever
from coord_client._session.session_state import SessionState
from coord_client._session.watches import Watch
from coord_protocol.errors import ClientClosed, ClusterReset, CoordError, LockLost, NoNode, QuotaExceeded

MAX_DELETION_WAIT: Final = 1.0  # seconds that a caller waits for a deletion, which then continues in the background
MIN_DELETION_WAIT: Final = 0.1  # the same for a caller that is cancelled, or whose timeout has passed

REFUSAL_PAUSE: Final = 2.0
"""Seconds before a refused deletion is repeated. Its cause, such as an ACL or a full disk, needs an operator."""

ROOM_PAUSE: Final = 5.0
"""Seconds before a request is repeated that a full quota, state or disk has refused."""

ROOM_WARNING_PAUSE: Final = 300.0
"""Seconds between two warnings of one wait for room. A worker may have a wait for each of its partitions."""

_ALREADY_GONE: Final = (NoNode, LockLost, ClientClosed, ClusterReset)
"""Errors that show that there is nothing left to delete."""


def shield_deletion(client: BaseClient) -> AbstractContextManager[object]:
    """Return a scope in which even a cancelled caller waits for a deletion. It ends when the caller's time is over.

    The caller must continue an unfinished deletion in the background. It does so in a `finally` clause, because no
    shield stops a cancellation by asyncio.
    """
    backend = client.session.backend
    now = backend.clock.now()
    deadline = max(backend.find_effective_deadline(), now + MIN_DELETION_WAIT)
    return backend.new_shield(min(deadline, now + MAX_DELETION_WAIT))


async def delete_eventually(
    client: BaseClient, delete: Callable[[], Awaitable[None]], *, stores_outcome: bool = False
) -> None:
    """Run `delete` now if there is a connection, otherwise in the background as soon as possible. Never raises.

    If the servers refuse the deletion, a warning is logged, and the attempts continue while the session lasts.

    `stores_outcome`: `delete` also writes data, so the end of the session cannot replace it, and a close waits for it.
    """
    is_done = False
    try:
        if client.state is SessionState.CONNECTED:
            with shield_deletion(client), outside_of_blocks():
                try:
                    await delete()
                    is_done = True
                except CoordError as error:
                    is_done = isinstance(error, _ALREADY_GONE)
    finally:
        if not is_done:  # there is no connection, or the attempt has failed, timed out or been cancelled
            if stores_outcome:
                client.session.grants.unsent_outcomes.add(delete)
            client.session.start_soon(_keep_deleting, client, delete)


async def delete_together(client: BaseClient, deletions: Sequence[Callable[[], Awaitable[None]]]) -> None:
    """Run functions that are based on `delete_eventually` concurrently, so that their requests share a commit."""
    if client.session.is_closed or not deletions:
        return
    ended = anyio.Event()

    async def delete_all() -> None:
        await for_each(deletions, lambda delete: delete())
        ended.set()

    client.session.start_soon(delete_all)  # no cancellation of the caller may skip a deletion
    with shield_deletion(client):
        await ended.wait()


async def _keep_deleting(client: BaseClient, delete: Callable[[], Awaitable[None]]) -> None:
    """Retry `delete` until it succeeds, or until the session changes after a refusal."""
    expiries = client.session.lifetime.expiries
    has_warned = False
    while True:
        try:
            await retry_forever(delete)
            return
        except _ALREADY_GONE:
            return
        except CoordError as error:
            if not has_warned:
                log.warning("a release was refused, and is repeated while the session lasts: %s", error)
                has_warned = True
        finally:
            client.session.grants.unsent_outcomes.discard(delete)

        await anyio.sleep(REFUSAL_PAUSE)
        if client.session.lifetime.expiries != expiries:
            return


async def retry_until_there_is_room[T](client: BaseClient, operation: Callable[[], Awaitable[T]]) -> T:
    """Retry an operation for as long as a full quota, state or disk refuses it, and log warnings meanwhile.

    `QuotaExceeded` is not among the temporary errors, because a leader's function that raises it would repeat for ever.
    """
    next_warning_at = anyio.current_time()
    while True:
        try:
            return await operation()
        except QuotaExceeded as error:
            if anyio.current_time() >= next_warning_at:
                next_warning_at = anyio.current_time() + ROOM_WARNING_PAUSE
                log.warning("waiting for room, and trying again every %g s: %s", ROOM_PAUSE, error)
        with client.session.states.until_closed():
            await anyio.sleep(ROOM_PAUSE)


async def read_or_watch[T](
    client: BaseClient, read: Callable[[str], Awaitable[tuple[T, Watch]]], path: str
) -> tuple[T | None, Watch]:
    """Call a method such as `Client.get_and_watch`. If `path` does not exist, return None, and watch its creation."""
    while True:
        with suppress(NoNode):
            return await read(path)
        stat, watch = await client.exists_and_watch(path)
        if stat is None:
            return None, watch
        watch.cancel()
