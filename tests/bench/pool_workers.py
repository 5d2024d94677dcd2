"""A benchmark process with many workers: coord's client on asyncio, or kazoo in threads.

    python -m tests.bench.pool_workers CLIENT WHAT SERVERS SECONDS      prints one number

CLIENT is `coord` or `kazoo`. WHAT is one of these measurements:

    lock          hand-offs per second; each holder releases the lock at once, and queues again
    queue         items per second that consumers take from a long queue, and consume
    partitions    number of partitions that stop when one more worker joins
    write         milliseconds for a write: the mean over several clients of each client's median
"""

import os
import statistics
import sys
import threading
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any, Final

import anyio

from coord_client import Client, Partition
from coord_client._connecting import open_client
from coord_client._session.dialing import ByteStream, Dial, dial_tcp
from coord_protocol.address import Address
from tests.bench.callers import SESSION_TIMEOUT, VALUE, Stopwatch, open_kazoo
from tests.bench.places import PLACES
from tests.waiting import wait_until

SESSIONS: Final = 50  # the waiters and workers share them, because each session of kazoo needs three threads
WAITERS: Final = 1000
WAVES: Final = range(SESSIONS, WAITERS + 1, SESSIONS)
"""Numbers of waiters after each session has added one. Neighbours in the queue thus have different sessions, as in a
real pool. In one session, the next holder's read would wait for the previous holder's new write."""
ITEMS: Final = 20_000
WORKERS: Final = 100
PARTITIONS: Final = 1000
WRITERS: Final = 12
WRITES: Final = 15  # of each writer
SETTLING: Final = 3.0  # seconds for a new client to choose its server, and for a group of workers to rest
POLL: Final = 0.05  # seconds

PATH: Final = f"/bench-{uuid.uuid4().hex}"

# coord's client.


async def dial_across_regions(servers: str, address: Address) -> ByteStream:
    """Connect to one of `servers`, of which only the first is near.

    The relay to a far server delays bytes, but accepts at once. A client measures the connect, so this adds its delay.
    """
    near_server = servers.partition(",")[0]
    if str(address) != near_server:
        await anyio.sleep(PLACES["regions"].added.round_trip_ms / 1000)
    return await dial_tcp(address)


@asynccontextmanager
async def clients_of(servers: str, count: int, dial: Dial = dial_tcp) -> AsyncIterator[list[Client]]:
    async with AsyncExitStack() as stack:
        opening = partial(open_client, servers, session_timeout=SESSION_TIMEOUT, dial=dial)
        yield [await stack.enter_async_context(opening()) for _ in range(count)]


async def lock(servers: str, seconds: float) -> float:
    async def contend(client: Client) -> None:
        while True:
            async with client.lock(PATH):
                if not stopwatch.count(time.perf_counter_ns()):
                    tasks.cancel_scope.cancel()

    async with clients_of(servers, SESSIONS) as clients, anyio.create_task_group() as tasks, clients[0].lock(PATH):
        for waiters in WAVES:
            for client in clients:
                tasks.start_soon(contend, client)
            while len(await clients[0].get_children(PATH)) <= waiters:
                await anyio.sleep(POLL)
        await anyio.sleep(SETTLING)
        stopwatch = Stopwatch(seconds)
    return stopwatch.work().per_second


async def queue(servers: str, seconds: float) -> float:
    async def consume(client: Client) -> None:
        items = client.queue(PATH)
        while stopwatch.count(time.perf_counter_ns()):
            async with items.take():
                pass
        tasks.cancel_scope.cancel()

    async with clients_of(servers, SESSIONS) as clients, anyio.create_task_group() as tasks:
        for _ in range(ITEMS // 1000):
            await clients[0].queue(PATH).put_all([VALUE] * 1000)
        stopwatch = Stopwatch(seconds)
        for client in clients:
            tasks.start_soon(consume, client)
    return stopwatch.work().per_second


async def partitions(servers: str, _seconds: float) -> float:
    owners: dict[int, int] = {}
    stops = 0

    async def own(worker: int, partition: Partition[int]) -> None:
        nonlocal stops
        owners[partition.id] = worker
        try:
            await partition.wait_for_stop()
        finally:
            del owners[partition.id]
            stops += 1

    async def join(workers: range) -> None:
        for worker in workers:
            tasks.start_soon(clients[worker % SESSIONS].partitions(PATH, range(PARTITIONS)).run, partial(own, worker))
        before = None
        while len(owners) < PARTITIONS or len({*owners.values()}) < workers.stop or before != owners:
            before = dict(owners)
            await anyio.sleep(SETTLING)

    async with clients_of(servers, SESSIONS) as clients, anyio.create_task_group() as tasks:
        await join(range(WORKERS))
        stops = 0
        await join(range(WORKERS, WORKERS + 1))
        result = stops
        tasks.cancel_scope.cancel()
    return result


async def write(servers: str, _seconds: float) -> float:
    medians = []

    async def repeat(client: Client) -> None:
        seconds = []
        for _ in range(WRITES):
            began = time.perf_counter()
            await client.set(PATH, VALUE)
            seconds.append(time.perf_counter() - began)
        medians.append(statistics.median(seconds))

    dial = partial(dial_across_regions, servers)
    async with clients_of(servers, WRITERS, dial) as clients, anyio.create_task_group() as tasks:
        await clients[0].create(PATH)
        await anyio.sleep(SETTLING)
        for client in clients:
            tasks.start_soon(repeat, client)
    return 1000 * statistics.mean(medians)


# kazoo.


@contextmanager
def kazoos_of(servers: str, count: int) -> Iterator[list[Any]]:
    with ExitStack() as stack:
        yield [stack.enter_context(open_kazoo(servers)) for _ in range(count)]


def start(function: Callable[..., None], *arguments: object) -> threading.Thread:
    """Run `function` in a thread, until it returns or its client is closed."""
    from kazoo.exceptions import ConnectionClosedError, ConnectionLoss

    def run() -> None:
        with suppress(ConnectionClosedError, ConnectionLoss):
            function(*arguments)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def kazoo_lock(servers: str, seconds: float) -> float:
    is_over = threading.Event()

    def contend(client: Any) -> None:
        while not is_over.is_set():
            with client.Lock(PATH):
                if not stopwatch.count(time.perf_counter_ns()):
                    is_over.set()

    def has_waiters(count: int) -> bool:
        return len(clients[0].get_children(PATH)) > count

    with kazoos_of(servers, SESSIONS) as clients:
        with clients[0].Lock(PATH):
            for waiters in WAVES:
                for client in clients:
                    start(contend, client)
                wait_until(partial(has_waiters, waiters))
            time.sleep(SETTLING)  # each waiter still lists the queue
            stopwatch = Stopwatch(seconds)
        is_over.wait()
    return stopwatch.work().per_second


def kazoo_queue(servers: str, seconds: float) -> float:
    is_over = threading.Event()

    def consume(client: Any) -> None:
        items = client.LockingQueue(PATH)
        while stopwatch.count(time.perf_counter_ns()):
            items.get()
            items.consume()
        is_over.set()

    with kazoos_of(servers, SESSIONS) as clients:
        for _ in range(ITEMS // 1000):
            clients[0].LockingQueue(PATH).put_all([VALUE] * 1000)
        stopwatch = Stopwatch(seconds)
        for client in clients:
            start(consume, client)
        is_over.wait()
    return stopwatch.work().per_second


def kazoo_partitions(servers: str, _seconds: float) -> float:
    shares: dict[int, list[int]] = {}
    stopped: set[int] = set()

    def work(worker: int) -> None:
        """Follow the example in kazoo's documentation."""
        client = clients[worker % SESSIONS]
        group = client.SetPartitioner(PATH, range(PARTITIONS), identifier=str(worker), time_boundary=SETTLING)
        while not group.failed:
            if group.release:
                stopped.update(shares.pop(worker, ()))
                group.release_set()
            elif group.acquired:
                shares[worker] = list(group)
            time.sleep(POLL)

    def join(workers: range) -> None:
        for worker in workers:
            start(work, worker)
        wait_until(lambda: len(shares) == workers.stop and sum(map(len, [*shares.values()])) == PARTITIONS)

    with kazoos_of(servers, SESSIONS) as clients:
        join(range(WORKERS))
        stopped.clear()
        join(range(WORKERS, WORKERS + 1))
        return len(stopped)


def kazoo_write(servers: str, _seconds: float) -> float:
    medians = []

    def repeat(client: Any) -> None:
        seconds = []
        for _ in range(WRITES):
            began = time.perf_counter()
            client.set(PATH, VALUE)
            seconds.append(time.perf_counter() - began)
        medians.append(statistics.median(seconds))

    with kazoos_of(servers, WRITERS) as clients:
        clients[0].create(PATH)
        for thread in [start(repeat, client) for client in clients]:
            thread.join()
    return 1000 * statistics.mean(medians)


MEASUREMENTS: Final[dict[str, tuple[Callable[[str, float], Awaitable[float]], Callable[[str, float], float]]]] = {
    "lock": (lock, kazoo_lock),
    "queue": (queue, kazoo_queue),
    "partitions": (partitions, kazoo_partitions),
    "write": (write, kazoo_write),
}

if __name__ == "__main__":
    _client, _what, _servers, _seconds = sys.argv[1:]
    _ours, _kazoos = MEASUREMENTS[_what]
    _arguments = _servers, float(_seconds)
    sys.stdout.write(str(_kazoos(*_arguments) if _client == "kazoo" else anyio.run(_ours, *_arguments)))
    sys.stdout.flush()
    os._exit(0)  # kazoo's waiters stay blocked after their client is closed
