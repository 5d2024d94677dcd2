"""Run a function in the background while a scope is open."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._runtime.misuse import checked_scope
from coord_client._runtime.supervision import keep_running
from coord_protocol.errors import ClientClosed


@asynccontextmanager
async def running(client: BaseClient, work: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
    """Run `work` in the client's task group while the scope is open. On exit, cancel it and wait until it has ended.

    `work` must handle its own errors. It does not run in a task group around the body, because a task group would wrap
    the body's exceptions in an exception group. Raises `ClientClosed`.
    """
    if client.session.is_closed:
        raise ClientClosed(definite=True)
    scope = anyio.CancelScope()
    ended = anyio.Event()

    async def run() -> None:
        try:
            with scope:
                await work()
        finally:
            ended.set()

    client.session.start_soon(run)
    try:
        yield
    finally:
        scope.cancel()
        with anyio.CancelScope(shield=True):
            await ended.wait()


def in_background(
    client: BaseClient, path: str, function: Callable[[], Awaitable[object]]
) -> AbstractAsyncContextManager[None]:
    """Return the scope of a recipe's method `running`. It calls `function` again after each error."""
    supervised = partial(keep_running, path, function, lambda: client.session.is_closed)
    return checked_scope("running", running(client, supervised))
