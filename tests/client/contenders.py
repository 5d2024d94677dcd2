"""Observe the queue of a lock."""

import anyio
import anyio.to_thread

from coord_client import Client
from tests.e2e.clusters import TEST_TIMEOUT

PATH = "/lock"


async def standing(client: Client, count: int, path: str = PATH) -> None:
    """Wait until the queue has this number of contenders."""
    with anyio.fail_after(TEST_TIMEOUT):
        while True:
            children, change = await client.get_children_and_watch(path)
            if len(children) == count:
                change.cancel()
                return
            await change.wait()
