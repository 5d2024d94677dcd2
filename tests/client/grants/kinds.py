"""Each kind of grant that has a block. The queue `/queue` needs an item."""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

from coord_client import Client, Held


@asynccontextmanager
async def taken_over(client: Client) -> AsyncIterator[Held]:
    """Acquire a lease, and take it over."""
    lease = client.lock("/leased").lease("ann")
    await lease.acquire(ttl=60)
    async with lease.take_over() as held:
        yield held


GRANTS: list[Callable[[Client], AbstractAsyncContextManager[Any]]] = [
    lambda client: client.lock("/lock"),
    lambda client: client.election("/election"),
    lambda client: client.lock("/files", shared=True),
    lambda client: client.lock("/permits", permits=2),
    lambda client: client.once_per("/job", 60),
    lambda client: client.queue("/queue").take(),
    taken_over,
]
