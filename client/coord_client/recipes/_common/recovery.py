"""Reads and deletions for recipes that stay correct if the session or the znode changes in the meantime."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, TypeVar

import anyio

from coord_client._grants.blocks import shield_deletion
from coord_client._operations.base_client import BaseClient
from coord_client._runtime.concurrency import for_each
from coord_client._runtime.logs import log
from coord_client._runtime.retry import retry_forever
from coord_client._session.session_state import SessionState
from coord_client._session.watches import Watch
from coord_protocol.errors import ClientClosed, ClusterReset, CoordError, LockLost, NoNode

T = TypeVar("T")

REFUSAL_PAUSE: Final = 2.0
"""Seconds before a refused deletion is repeated. Its cause, such as an ACL or a full disk, needs an operator."""

_ALREADY_GONE: Final = (NoNode, LockLost, ClientClosed, ClusterReset)
"""Errors that show that there is nothing left to delete."""


async def delete_eventually(client: BaseClient, delete: Callable[[], Awaitable[None]]) -> None:
    """Run `delete` now if there is a connection, otherwise in the background as soon as possible. Never raises.

    If the servers refuse the deletion, a warning is logged, and the attempts continue while the session lasts.
    """
    is_done = False
    try:
        if client.state is SessionState.CONNECTED:
            with shield_deletion(), suppress(CoordError):
                with suppress(*_ALREADY_GONE):
                    await delete()
                is_done = True
    finally:
        if not is_done:  # there is no connection, or the attempt has failed, timed out or been cancelled
            client.session.start_soon(_keep_deleting, client, delete)


async def delete_together(client: BaseClient, deletions: Sequence[Callable[[], Awaitable[None]]]) -> None:
    """Run functions that are based on `delete_eventually` concurrently, so that their requests share a commit."""
    if client.session.is_closed:
        return
    ended = anyio.Event()

    async def delete_all() -> None:
        await for_each(deletions, lambda delete: delete())
        ended.set()

    client.session.start_soon(delete_all)  # no cancellation of the caller may skip a deletion
    with shield_deletion():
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

        await anyio.sleep(REFUSAL_PAUSE)
        if client.session.lifetime.expiries != expiries:
            return


async def read_or_watch(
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
