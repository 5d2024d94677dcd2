"""One short use of each recipe, for tests of rules that hold for all recipes."""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, Final

import anyio

import coord_client.recipes
from coord_client import Client
from tests.client.records import Total, add, registered

Use = Callable[[Any, Client, str], AbstractAsyncContextManager[object]]


@asynccontextmanager
async def counted(recipes: Any, client: Client, path: str) -> AsyncIterator[None]:
    await client.counter(path).add(1)
    yield


@asynccontextmanager
async def taken(recipes: Any, client: Client, path: str) -> AsyncIterator[None]:
    queue = client.queue(path)
    await queue.put(b"1")
    async with queue.take():
        yield


@asynccontextmanager
async def partitioned(recipes: Any, client: Client, path: str) -> AsyncIterator[None]:
    owned: list[object] = []

    async def own(partition: object) -> None:
        owned.append(partition)

    work: Any = own if recipes is coord_client.recipes else owned.append  # threads need a plain function
    async with client.partitions(path, [1]).running(work):
        while not owned:
            await anyio.sleep(0.01)
        yield


@asynccontextmanager
async def mapped(recipes: Any, client: Client, path: str) -> AsyncIterator[None]:
    async with client.replicated(path, Total) as totals:
        await totals.set("one", Total(1))
        await totals.update(add(2))
        yield


# One use of each recipe that creates znodes, then the other names in `coord_client.recipes`. Add new recipes to one
# list.
USES: Final[dict[str, Use]] = {
    "Counter": counted,
    "Election": lambda recipes, client, path: client.election(path),
    "Lock": lambda recipes, client, path: client.lock(path),
    "Partitioner": partitioned,
    "Queue": taken,
    "Reader": lambda recipes, client, path: client.lock(path, shared=True),
    "Replicated": mapped,
    "Semaphore": lambda recipes, client, path: client.lock(path, layout="kazoo-semaphore"),
    "register": lambda recipes, client, path: registered(client, path),
}
NEED_COORD: Final = {"Counter", "Queue", "Replicated", "register"}
"""The uses that raise `ExtensionUnavailable` on ZooKeeper."""

READERS: Final = {"ConfigCache"}
VALUES: Final = {
    "Added",
    "ConfigState",
    "Contender",
    "Draft",
    "Held",
    "Item",
    "Leadership",
    "Lockable",
    "Partition",
    "RejectedData",
    "Snapshot",
}
