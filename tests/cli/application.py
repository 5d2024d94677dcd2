"""An application that uses each recipe below /shop, for the tests of `coord top` and `coord history`.

uv run python -m tests.cli.application 127.0.0.1:2181 w1      # one worker, until it is killed
"""

import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count

import trio

from coord_client import Client, Draft, Held, Item, connect
from coord_protocol.errors import CoordError

PARTITIONS = 6


@dataclass
class Worker:
    """One process of the application. `pause`: seconds between two steps of each of its tasks."""

    client: Client
    pause: float
    tokens: list[tuple[str, int]] = field(default_factory=list)
    """Path and fencing token of each grant that the worker has got."""
    mails: list[bytes] = field(default_factory=list)
    """Values of the items that the worker has consumed."""

    async def run(self) -> None:
        client, numbers = self.client, count()
        queue = client.queue("/shop/mails", max_attempts=2)

        async def produce() -> None:
            number = next(numbers)
            await queue.put(b"bad" if number % 20 == 3 else f"{client.name} {number}".encode())

        async def lock() -> None:
            async with client.lock("/shop/locks/stock") as held, client.lock("/shop/uploads", permits=2):
                self.tokens.append((held.path, held.token))
                await trio.sleep(self.pause)

        async def report() -> None:
            async with client.once_per("/shop/report", 10 * self.pause):
                pass

        async def pay() -> None:
            await accounts.update(_transfer)

        async with (
            client.replicated("/shop/accounts", int) as accounts,
            client.replicated("/shop/services/api", str) as servers,
            servers.register(client.name, f"{client.name}.shop:8080"),
            client.election("/shop/leader").running(self._hold),
            client.partitions("/shop/orders", range(PARTITIONS)).running(self._hold),
            queue.running(self._send),
            trio.open_nursery() as nursery,
        ):
            for step in produce, lock, report, pay:
                nursery.start_soon(self._repeat, step)
            await self._repeat(lambda: client.counter("/shop/visits").add(1))

    async def _hold(self, held: Held) -> None:
        self.tokens.append((held.path, held.token))
        await held.wait_for_stop()

    async def _send(self, item: Item[bytes]) -> None:
        await trio.sleep(self.pause * 0.7)
        if item.value == b"bad":
            raise ValueError("no such address")
        self.mails.append(item.value)

    async def _repeat(self, step: Callable[[], Awaitable[object]]) -> None:
        while True:
            with suppress(CoordError):
                await step()
            await trio.sleep(self.pause)


def _transfer(draft: Draft[int]) -> None:
    draft["ann"], draft["bob"] = draft.get("ann", 100) - 1, draft.get("bob", 100) + 1


async def main(servers: str, name: str) -> None:
    async with connect(servers, name=name, session_timeout=10) as client:
        await Worker(client, 1.0).run()


if __name__ == "__main__":
    trio.run(main, sys.argv[1], sys.argv[2])
