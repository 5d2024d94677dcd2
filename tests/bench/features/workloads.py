"""The measured process: `python workloads.py RESULT SERVERS SIZE WORKLOAD`, or `… SIZE coord ARGUMENT…`.

It writes its CPU time and its peak memory to the file RESULT. It imports nothing from `tests`, so that the interpreter
of another checkout can run it. A workload's CPU time is that of its `measured` block. A command's includes its start.
"""

import asyncio
import atexit
import inspect
import os
import re
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import coord_client.sync
from coord_client import Client, Create, connect
from coord_client._runtime.concurrency import for_each
from coord_client.sync import Client as ThreadClient

PATH: Final = "/bench"
SESSION_TIMEOUT: Final = 60.0  # seconds, so that a busy machine loses no locks
REPEATS: Final = 300  # of an operation on one key
WAITERS: Final = 20
BATCH: Final = 1000  # znodes in one transaction

_cpu_seconds: list[float] = []


@contextmanager
def measured() -> Iterator[None]:
    began = time.process_time()
    yield
    _cpu_seconds.append(time.process_time() - began)


def list_paths(size: int) -> list[str]:
    return [f"{PATH}/{number}" for number in range(size)]


# Workloads that leave data behind, for other workloads and for commands.


async def create_records(client: Client, size: int) -> None:
    await client.create(PATH)
    paths = list_paths(size)
    for first in range(0, size, BATCH):
        await client.transaction(*(Create(path, b"0") for path in paths[first : first + BATCH]))


async def put_items(client: Client, size: int) -> None:
    for first in range(0, size, BATCH):
        await client.queue(PATH).put_all([b"job"] * min(BATCH, size - first))


async def write_crontab(client: Client, size: int) -> None:
    """Write lines that share a tick, which is soon after the start of `coord cron`. The last run stops that process."""
    second = int(time.time() + 3 + size / 100) % 60
    command = f"echo >> begun; test $(wc -l < begun) -lt {size} || kill $MEASURED_PID"
    lines = [f"# coord: {path} --seconds {second}\n* * * * * {command}\n" for path in list_paths(size)]
    sys.stdout.writelines([f"CRON_TZ=UTC\nHOME={os.getcwd()}\n", *lines])


async def relay_output(client: Client, size: int) -> None:
    """Do the work of a run's guard, whose CPU time is not part of that of `coord cron`. A line has 80 bytes."""
    from coord.cli.guard.run_output import Relay

    with measured():
        relay = Relay(b"/jobs/backup: ", 1)
        relay.start()
        command = await asyncio.create_subprocess_shell(f"yes {'x' * 79} | head -n {size}")
        await command.wait()
        relay.restore()
        relay.join()


async def run_periodic_jobs(client: Client, size: int) -> None:
    async def run(path: str) -> None:
        async with client.once_per(path, 3600):
            pass

    await for_each(list_paths(size), run)


async def acquire_leases(client: Client, size: int) -> None:
    async def acquire(path: str) -> None:
        await client.lock(path).lease(f"owner of {path}").acquire(ttl=3600)

    with measured():
        await for_each(list_paths(size), acquire)


async def hold_locks(client: Client, size: int) -> None:
    await _hold_in_tasks([client.lock(path) for path in list_paths(size)], at_once=size)


# Async code.


async def _hold_in_tasks(locks: list[Any], *, at_once: int) -> None:
    """Let a task hold each of `locks`. They release them in groups of `at_once`."""
    barrier = asyncio.Barrier(at_once)

    async def hold(lock: Any) -> None:
        async with lock:
            await barrier.wait()

    with measured():
        await asyncio.gather(*map(hold, locks))


async def wait_for_lock(client: Client, size: int) -> None:
    await _hold_in_tasks([client.lock(PATH) for _ in range(size)], at_once=1)


async def share_semaphore(client: Client, size: int) -> None:
    await _hold_in_tasks([client.lock(PATH, permits=size // 2)] * size, at_once=size // 2)


async def lock_all(client: Client, size: int) -> None:
    with measured():
        async with client.lock_all(*list_paths(size)):
            pass


async def write_inside_locks(client: Client, size: int) -> None:
    async with client.lock_all(*list_paths(size)):
        with measured():
            for _ in range(REPEATS):
                await client.set(PATH, b"1")


async def lock_inside_locks(client: Client, size: int) -> None:
    async with client.lock_all(*list_paths(size)):
        with measured():
            for _ in range(REPEATS):
                async with client.lock("/inner"):
                    pass


async def read_replica(client: Client, size: int) -> None:
    with measured():
        async with client.replicated(PATH, int) as replica:
            assert len(dict(replica)) == size


async def update_beside_waiters(client: Client, size: int) -> None:
    async with client.replicated(PATH, int) as replica:
        waiters = [asyncio.create_task(replica.wait(lambda now: now["0"] == REPEATS)) for _ in range(WAITERS)]
        with measured():
            for number in range(REPEATS):
                await replica.set("0", number + 1)
            await asyncio.gather(*waiters)


async def join_group(client: Client, size: int) -> None:
    with measured():
        async with client.replicated(PATH, int) as group, AsyncExitStack() as members:
            for number in range(size):
                await members.enter_async_context(group.register(str(number), number))


async def take_items(client: Client, size: int) -> None:
    queue = client.queue(PATH)

    async def take(_: int) -> None:
        async with queue.take():
            pass

    with measured():
        await for_each(range(size), take)


async def take_from_backlog(client: Client, size: int) -> None:
    queue = client.queue(PATH)
    with measured():
        for _ in range(REPEATS):
            await queue.put(b"job")
            async with queue.take():
                pass


async def own_partitions(client: Client, size: int) -> None:
    started = asyncio.Semaphore(0)

    async def work(partition: Any) -> None:
        started.release()
        await partition.wait_for_stop()

    with measured():
        async with client.partitions(PATH, range(size)).running(work):
            for _ in range(size):
                await started.acquire()


async def watch_changes(client: Client, size: int) -> None:
    with measured():
        async with client.watch(PATH, recursive=True, after=0) as changes:
            while size > 0:
                size -= len((await anext(changes)).events)


async def watch_znodes(client: Client, size: int) -> None:
    with measured():
        watches = [(await client.get_and_watch(path))[1] for path in list_paths(size)]
        await client.delete(PATH, recursive=True)
        for watch in watches:
            await watch.wait()


# Threads.


def _hold_in_threads(locks: list[Any], *, at_once: int) -> None:
    barrier = threading.Barrier(at_once)

    def hold(lock: Any) -> None:
        with lock:
            barrier.wait()

    with measured(), ThreadPoolExecutor(len(locks)) as pool:
        list(pool.map(hold, locks))


def hold_locks_in_threads(client: ThreadClient, size: int) -> None:
    _hold_in_threads([client.lock(path) for path in list_paths(size)], at_once=size)


def share_semaphore_in_threads(client: ThreadClient, size: int) -> None:
    _hold_in_threads([client.lock(PATH, permits=size // 2)] * size, at_once=size // 2)


def write_inside_locks_in_thread(client: ThreadClient, size: int) -> None:
    with client.lock_all(*list_paths(size)), measured():
        for _ in range(REPEATS):
            client.set(PATH, b"1")


def lock_inside_locks_in_thread(client: ThreadClient, size: int) -> None:
    with client.lock_all(*list_paths(size)), measured():
        for _ in range(REPEATS):
            with client.lock("/inner"):
                pass


def acquire_leases_in_thread(client: ThreadClient, size: int) -> None:
    with measured():
        for path in list_paths(size):
            client.lock(path).lease(f"owner of {path}").acquire(ttl=3600)


def read_replica_in_thread(client: ThreadClient, size: int) -> None:
    with measured(), client.replicated(PATH, int) as replica:
        assert len(dict(replica)) == size


def join_group_in_thread(client: ThreadClient, size: int) -> None:
    with measured(), client.replicated(PATH, int) as group, ExitStack() as members:
        for number in range(size):
            members.enter_context(group.register(str(number), number))


def take_items_in_thread(client: ThreadClient, size: int) -> None:
    queue = client.queue(PATH)
    with measured():
        for _ in range(size):
            with queue.take():
                pass


def own_partitions_in_threads(client: ThreadClient, size: int) -> None:
    started = threading.Semaphore(0)
    losses = []

    def work(partition: Any) -> None:
        started.release()
        try:
            partition.wait_for_stop()
        finally:
            losses.append(partition.lost)

    with measured(), client.partitions(PATH, range(size)).running(work):
        for _ in range(size):
            started.acquire()
    assert not any(losses), f"partitions were lost: {set(losses)}"


def watch_changes_in_thread(client: ThreadClient, size: int) -> None:
    with measured(), client.watch(PATH, recursive=True, after=0) as changes:
        while size > 0:
            size -= len(next(changes).events)


async def _run_async(workload: Callable[[Client, int], Awaitable[None]], servers: str, size: int) -> None:
    async with connect(servers, session_timeout=SESSION_TIMEOUT) as client:
        await workload(client, size)


def _report(result: Path) -> None:
    cpu_seconds = sum(_cpu_seconds) if _cpu_seconds else time.process_time()
    # The peak in `getrusage` would include that of the parent process.
    (peak_kib,) = re.findall(r"VmHWM:\s+(\d+)", Path("/proc/self/status").read_text())
    result.write_text(f"{cpu_seconds} {int(peak_kib) / 1024}")


def main(result: str, servers: str, size: str, name: str, *arguments: str) -> None:
    atexit.register(_report, Path(result))
    if name == "coord":
        from coord.cli import main as run_command

        os.environ["MEASURED_PID"] = str(os.getpid())
        sys.argv = [name, *arguments, "--servers", servers]
        run_command()
    elif inspect.iscoroutinefunction(workload := globals()[name]):
        asyncio.run(_run_async(workload, servers, int(size)))
    else:
        with coord_client.sync.connect(servers, session_timeout=SESSION_TIMEOUT) as client:
            workload(client, int(size))


if __name__ == "__main__":
    main(*sys.argv[1:])
