"""Reads and deletions for recipes, which stay correct if the session or the znode changes meanwhile."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from coord_client._grants.blocks import cleaning_up
from coord_client._operations.base_client import BaseClient
from coord_client._runtime.retry import TEMPORARY, retry_forever
from coord_client._session.session_state import SessionState
from coord_client._session.watches import Watch
from coord_protocol.errors import (
    CoordError,
    NoNode,
)


async def clean_up(client: BaseClient, delete: Callable[[], Awaitable[None]]) -> None:
    """Run `delete` now if there is a connection, otherwise in the background as soon as possible. Never raises.

    A permanent error ends the attempts: the znode is deleted already, or this client may not delete it.
    """

    async def later() -> None:
        with suppress(CoordError):
            await retry_forever(delete)

    is_over = False
    try:
        if client.state is SessionState.CONNECTED:
            with cleaning_up(), suppress(*TEMPORARY):
                await delete()
                is_over = True
    except CoordError:
        is_over = True
    finally:
        if not is_over:
            client.session.start_soon(later)


async def children_and_watch(client: BaseClient, path: str) -> tuple[list[str], Watch]:
    """Like `Client.get_children_and_watch`, but if `path` does not exist, watch for its creation."""
    while True:
        with suppress(NoNode):
            return await client.get_children_and_watch(path)
        stat, watch = await client.exists_and_watch(path)
        if stat is None:
            return [], watch
        watch.cancel()
