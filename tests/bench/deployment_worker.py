"""One worker of `tests.bench.deployments`: `python -m tests.bench.deployment_worker RUNTIME SERVERS`.

The worker consumes a queue, owns partitions, and is a candidate for leader. It writes its records to stdout
(`tests.bench.deployment_records`). It does not configure `logging`, so the client's warnings and errors go to stderr.
"""

import asyncio
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import anyio
import trio

import coord_client
from coord_client import Item, Leadership, Partition, Set, sync
from tests.bench.deployment_records import JOB, LEADER, PARTITION, Event, Record

RUNTIMES: Final = ("trio", "asyncio", "threads")
PARTITIONS: Final = 12
JOBS, ELECTION, REPORT, GROUP, OFFSETS = "/jobs", "/leader", "/report", "/group", "/offsets"
WORK: Final = 0.1  # seconds for a job, for a record of a partition, and between two reports of the leader
BATCH: Final = 10  # records between two writes of a partition's offset; a stop usually comes within a batch


def record(event: Event, subject: str, detail: str = "") -> None:
    """Write a record in one system call, so that the lines of threads do not mix, and SIGKILL loses none."""
    os.write(sys.stdout.fileno(), Record(time.monotonic(), os.getpid(), event, subject, detail).line())


@contextmanager
def recording(subject: str) -> Iterator[None]:
    """Record the start and the end of a function. Each exception is an error, also a cancellation."""
    record("begin", subject)
    try:
        yield
    except BaseException as error:
        record("error", subject, repr(error))
        raise
    finally:
        record("end", subject)


async def work_in_tasks(servers: str) -> None:
    async def do_job(job: Item[bytes]) -> None:
        with recording(f"{JOB} {job.value.decode()}"):
            await anyio.sleep(WORK)

    async def lead(leadership: Leadership) -> None:
        with recording(LEADER):
            while not leadership.should_stop():
                await leadership.sleep(WORK)
                await client.transaction(leadership.fence(), Set(REPORT, b""))

    async def consume(partition: Partition[int]) -> None:
        subject, path = f"{PARTITION} {partition.id}", f"{OFFSETS}/{partition.id}"
        with recording(subject):
            while not partition.should_stop():
                offset = first = int((await client.get(path)).data)
                while offset < first + BATCH and not partition.should_stop():
                    record("handle", subject, str(offset))
                    await anyio.sleep(WORK)
                    offset += 1
                await client.transaction(partition.fence(), Set(path, b"%d" % offset))

    async with (
        coord_client.connect(servers) as client,
        coord_client.stop_on_signals(client),
        client.election(ELECTION).running(lead),
        client.partitions(GROUP, range(PARTITIONS)).running(consume),
    ):
        await client.queue(JOBS).run(do_job)


def work_in_threads(servers: str) -> None:
    def do_job(job: sync.Item[bytes]) -> None:
        with recording(f"{JOB} {job.value.decode()}"):
            time.sleep(WORK)

    def lead(leadership: sync.Leadership) -> None:
        with recording(LEADER):
            while not leadership.should_stop():
                leadership.sleep(WORK)
                client.transaction(leadership.fence(), Set(REPORT, b""))

    def consume(partition: sync.Partition[int]) -> None:
        subject, path = f"{PARTITION} {partition.id}", f"{OFFSETS}/{partition.id}"
        with recording(subject):
            while not partition.should_stop():
                offset = first = int(client.get(path).data)
                while offset < first + BATCH and not partition.should_stop():
                    record("handle", subject, str(offset))
                    time.sleep(WORK)
                    offset += 1
                client.transaction(partition.fence(), Set(path, b"%d" % offset))

    with (
        sync.connect(servers) as client,
        sync.stop_on_signals(client),
        client.election(ELECTION).running(lead),
        client.partitions(GROUP, range(PARTITIONS)).running(consume),
    ):
        client.queue(JOBS).run(do_job)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["trio", servers]:
            trio.run(work_in_tasks, servers)
        case ["asyncio", servers]:
            asyncio.run(work_in_tasks(servers))
        case ["threads", servers]:
            work_in_threads(servers)
        case _:
            sys.exit(__doc__)
