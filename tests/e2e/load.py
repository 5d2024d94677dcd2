"""Clients that keep a cluster busy while a test disturbs it."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count

import trio

from coord_client import Client, connect
from tests.waiting import until


class Load:
    """Clients that write znodes, and clients that compete for a lock, for the duration of the scope."""

    def __init__(self) -> None:
        self.acknowledged: list[str] = []
        self.grants = 0
        self.inside: list[str] = []
        self.has_intruded = False

    async def write(self, client: Client) -> None:
        for number in count():
            self.acknowledged.append(await client.create(f"/w-{number:06}"))

    async def lock_repeatedly(self, client: Client, name: str) -> None:
        while True:
            async with client.lock("/load-lock", name=name):
                assert not self.inside, f"{name} came in where {self.inside} was"
                self.inside.append(name)
                await trio.sleep(0.01)
                self.inside.remove(name)
                self.grants += 1

    async def intrude(self, client: Client) -> None:
        """Wait for a lock that another client holds all the time."""
        async with client.lock("/held"):
            self.has_intruded = True

    async def progress(self) -> None:
        """Wait until both kinds of clients have made progress."""
        writes, grants = len(self.acknowledged), self.grants
        await until(lambda: len(self.acknowledged) > writes + 20 and self.grants > grants + 4)


@asynccontextmanager
async def loaded(servers: str) -> AsyncIterator[tuple[Load, Client]]:
    """Run the load, and yield it with a client whose session must survive: it holds a lock, and keeps a lease."""
    load = Load()
    async with (
        connect(servers) as writer,
        connect(servers) as one,
        connect(servers) as other,
        connect(servers) as holder,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(load.write, writer)
        nursery.start_soon(load.lock_repeatedly, one, "one")
        nursery.start_soon(load.lock_repeatedly, other, "other")
        lease = holder.lock("/leased").lease("kept")
        await lease.acquire(ttl=3600)
        async with holder.lock("/held"):
            nursery.start_soon(load.intrude, writer)
            await lease.create("/owned")
            yield load, holder
            assert not load.has_intruded
            assert [info.name for info in await holder.leases.list("lease")] == ["kept"]
            assert await holder.exists("/owned")
        assert await lease.release()
        nursery.cancel_scope.cancel()
