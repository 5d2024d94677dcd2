"""One short use of each recipe, for tests of rules that hold for all recipes."""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, Final

import anyio

from coord_client import Client
from tests.client.records import Total, add, registered

Use = Callable[[Client, str], AbstractAsyncContextManager[object]]


@asynccontextmanager
async def counted(client: Client, path: str) -> AsyncIterator[None]:
    await client.counter(path).add(1)
    yield


@asynccontextmanager
async def taken(client: Client, path: str) -> AsyncIterator[None]:
    queue = client.queue(path)
    await queue.put(b"1")
    async with queue.take():
        yield


@asynccontextmanager
async def partitioned(client: Client, path: str) -> AsyncIterator[None]:
    owned: list[object] = []

    async def own(partition: object) -> None:
        owned.append(partition)

    work: Any = own if isinstance(client, Client) else owned.append  # threads need a plain function
    async with client.partitions(path, [1]).running(work):
        while not owned:
            await anyio.sleep(0.01)
        yield


@asynccontextmanager
async def mapped(client: Client, path: str) -> AsyncIterator[None]:
    async with client.replicated(path, Total) as totals:
        await totals.set("one", Total(1))
        await totals.update(add(2))
        yield


RECIPE_METHODS: Final = {name for name in vars(Client) if not name.startswith("_")}
"""The methods that `Client` adds to the operations on znodes."""

USES: Final[dict[str, Use]] = {
    "counter": counted,
    "election": lambda client, path: client.election(path),
    "lock": lambda client, path: client.lock(path),
    "lock_all": lambda client, path: client.lock_all(f"{path}/a", f"{path}/b"),
    "once_per": lambda client, path: client.once_per(path, 60),
    "partitions": partitioned,
    "queue": taken,
    "reader": lambda client, path: client.lock(path, shared=True),
    "register": registered,
    "replicated": mapped,
    "semaphore": lambda client, path: client.lock(path, permits=2),
}
"""One use of each recipe that creates znodes."""
