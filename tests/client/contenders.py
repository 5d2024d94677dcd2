"""Observe the queue of a lock, and put Curator's contenders into it."""

import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import anyio
import anyio.to_thread
from anyio.abc import Process
from anyio.streams.text import TextReceiveStream

from coord_client import Client
from tests.client.client_world import ClientWorld
from tests.e2e.clusters import TEST_TIMEOUT

PATH = "/lock"


async def wait_for_contenders(client: Client, count: int, path: str = PATH) -> None:
    """Wait until the queue has this number of contenders."""
    with anyio.fail_after(TEST_TIMEOUT):
        while True:
            children, change = await client.get_children_and_watch(path)
            if len(children) == count:
                change.cancel()
                return
            await change.wait()


class Curators:
    """A Curator lock in its own process."""

    def __init__(self, process: Process) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._to = process.stdin
        self._from = TextReceiveStream(process.stdout)

    async def acquire(self) -> None:
        """Wait until the lock is held."""
        await self._to.send(b"acquire\n")
        await self._answer("held\n")

    async def release(self) -> None:
        await self._to.send(b"release\n")
        await self._answer("released\n")

    async def expire(self) -> None:
        await self._to.send(b"expire\n")
        await self._answer("expired\n")

    async def _answer(self, expected: str) -> None:
        text = ""
        with anyio.fail_after(TEST_TIMEOUT):
            while not text.endswith("\n"):
                text += await self._from.receive()
        assert text == expected


@asynccontextmanager
async def curators(world: ClientWorld, kind: str) -> AsyncIterator[Curators]:
    command = [sys.executable, "-m", "tests.client.curator", world.server + world.root, PATH, kind]
    async with await anyio.open_process(command) as process:
        try:
            yield Curators(process)
        finally:
            process.kill()
