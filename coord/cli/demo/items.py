"""The items that the demo gives to its workers, and their results on the servers."""

from typing import Final

import trio

from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.demo.worker_pool import QUEUE, RESULTS
from coord_client import Client

FIRST_ITEMS: Final = 100
MIN_BACKLOG: Final = 20  # items; two seconds of work for four workers
READ_INTERVAL: Final = 0.05  # seconds between two reads of the results


class Items:
    """Adds items to the queue of examples/worker_pool.py, and reads which worker has finished each item."""

    def __init__(self, client: Client) -> None:
        self.added: list[str] = []
        """Names of the items so far."""
        self.finishers: dict[str, list[str]] = {}
        """For each item that has a result, the names of the workers that have written one."""
        self.needs_more = True
        """Whether `supply_and_check` adds further items."""
        self._client = client
        self._seen_results: set[str] = set()

    async def add(self, count: int) -> None:
        items = [f"item-{len(self.added) + number}" for number in range(count)]
        self.added += items
        await self._client.ensure_path(RESULTS)
        await self._client.queue(QUEUE).put_all(map(str.encode, items))

    async def supply_and_check(self) -> None:
        """Add items before the workers run out of them, until `needs_more` is false. Then call `check`."""
        await self.add(FIRST_ITEMS)
        while self.needs_more:
            await self._read_results()
            if len(self.added) - len(self.finishers) < MIN_BACKLOG:
                await self.add(MIN_BACKLOG)
            await trio.sleep(READ_INTERVAL)
        await self.check()

    async def check(self) -> None:
        """Wait until the queue is empty. Raises `Failure` unless each item then has exactly one result."""
        while await self._client.queue(QUEUE).size():
            await self._read_results()
            await trio.sleep(READ_INTERVAL)
        await self._read_results()

        faulty = [item for item in self.added if len(self.finishers.get(item, ())) != 1]
        if faulty:
            raise Failure(f"items without exactly one result: {', '.join(faulty)}", ExitCode.NO)

    async def _read_results(self) -> None:
        for name in await self._client.get_children(RESULTS):
            if name not in self._seen_results:
                result = await self._client.get(f"{RESULTS}/{name}")
                worker, _, _ = name.rpartition("-")
                self.finishers.setdefault(result.data.decode(), []).append(worker)
                self._seen_results.add(name)
