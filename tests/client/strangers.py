"""The unmodified kazoo client for interoperability tests. Its calls block, so they run in threads."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import anyio.to_thread
from kazoo.client import KazooClient

from tests.client.client_world import ClientWorld


@asynccontextmanager
async def kazoo_of(world: ClientWorld) -> AsyncIterator[KazooClient]:
    """A kazoo client with the same root path as the clients of `world`."""
    kazoo = KazooClient(f"{world.server}{world.root}")
    await in_thread(kazoo.start)
    try:
        yield kazoo
    finally:
        await in_thread(kazoo.stop)
        await in_thread(kazoo.close)


async def in_thread[T](call: Callable[..., T], *args: Any) -> T:
    """Run a blocking call in a thread and return its result. The thread is abandoned if the test is cancelled."""
    return await anyio.to_thread.run_sync(call, *args, abandon_on_cancel=True)
