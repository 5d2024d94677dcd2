"""The stream of a cache ends when the client closes, even if the cache's scope is still open."""

from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import anyio
import pytest

from coord_client import Client, ClientClosed
from tests.client.backends import on_asyncio
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of
from tests.client.records import Total, add


async def read_to_end(stream: Any) -> None:
    with anyio.fail_after(5):
        async for _ in stream:
            pass


@pytest.mark.parametrize("recipe", [Client.replicated, partial(Client.config, parse=int, default=7)])
@on_asyncio
async def test_changes_end_when_client_closes(recipe: Any) -> None:
    async with AsyncExitStack() as stack:
        async with client_of(InlineServer()) as client:
            cache = await stack.enter_async_context(recipe(client, "/app"))
            changes = await stack.enter_async_context(cache.changes())

        await read_to_end(changes)
        await read_to_end(await stack.enter_async_context(cache.changes()))


@on_asyncio
async def test_calls_of_a_replica_end_when_client_closes() -> None:
    async def wait() -> None:
        with anyio.fail_after(5), pytest.raises(ClientClosed):
            await replica.wait(lambda _: False)

    async with AsyncExitStack() as stack, anyio.create_task_group() as tasks:
        async with client_of(InlineServer()) as client:
            replica = await stack.enter_async_context(client.replicated("/app", Total))
            tasks.start_soon(wait)
            await anyio.sleep(1)

        await wait()
        for call in replica.sync, partial(replica.update, add(1)):
            with anyio.fail_after(5), pytest.raises(ClientClosed) as raised:
                await call()
            assert raised.value.definite
        assert not replica.is_live
