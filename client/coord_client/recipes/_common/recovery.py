"""Reads and deletions for recipes, which stay correct if the session or the znode changes meanwhile."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf
from typing import TypeVar

import anyio

from coord_client._grants.blocks import cleaning_up
from coord_client._operations.base_client import BaseClient
from coord_client._runtime.retry import TEMPORARY, retry_forever
from coord_client._session.session_state import SessionState
from coord_client._session.watches import Watch
from coord_protocol.errors import CoordError, NoNode

T = TypeVar("T")


async def clean_up(client: BaseClient, delete: Callable[[], Awaitable[None]], *, until: float = inf) -> None:
    """Run `delete` now if there is a connection, otherwise in the background as soon as possible. Never raises.

    A permanent error ends the attempts: the znode is deleted already, or this client may not delete it.
    `until`: time at which the attempts in the background end.
    """

    async def later() -> None:
        with anyio.CancelScope(deadline=until), suppress(CoordError):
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
