"""`python -m tests.bench.queues`: compare one queue of coord with a table of jobs in PostgreSQL, in zones.

In both systems, a consumer claims a job in one commit, and deletes it in a second commit. All consumers run in this
process, on asyncio, each with its own connection. The two systems alternate.
"""

import asyncio
import statistics
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Final, NamedTuple, Protocol

import click

from coord.cli.bench.load import LoadError
from coord_client import WaitTimeout, connect
from coord_client.recipes import Queue
from tests.bench import postgresql
from tests.bench.callers import SESSION_TIMEOUT
from tests.bench.compare import Results, machine, publish, tell
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord
from tests.bench.machine import exact_cpu_of, require_module
from tests.bench.places import PLACES
from tests.bench.recorded.report import Figure, Report

PLACE: Final = PLACES["zones"]
CONSUMERS: Final = (1, 10, 50)
NAMES: Final = ("coord", "PostgreSQL")
WARM_UP: Final = 1.0  # seconds after each consumer has done its first job
JOBS_PER_PUT: Final = 1000
EMPTY_TIMEOUT: Final = 10.0  # seconds without a job after which the queue counts as empty
PATH: Final = "/jobs"

CLAIM: Final = """
    UPDATE jobs SET owner = %s
    WHERE id = (SELECT id FROM jobs WHERE owner IS NULL ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)
    RETURNING id
"""


class Measured(NamedTuple):
    """One round of one system. Processor times are in microseconds for each job."""

    jobs_per_second: float
    consumers: float
    leader: float
    follower: float
    """Mean of the servers other than the leader."""


def _figures(consumers: int) -> Sequence[Figure]:
    """Return the figures for the fields of `Measured`."""
    who = "1 consumer" if consumers == 1 else f"{consumers} consumers"
    parts = "the consumers' process", "the leader or primary", "each follower or standby"
    return [Figure(f"{who}: jobs/s"), *(Figure(f"{who}: CPU per job, {part}", "µs") for part in parts)]


FIGURES: Final = {figure.title: figure for consumers in CONSUMERS for figure in _figures(consumers)}


class Jobs(Protocol):
    """A system that holds the jobs."""

    async def fill(self, count: int) -> None:
        """Add jobs until at least `count` jobs wait."""
        ...

    def consume(self, consumer: int) -> AsyncGenerator[object, None]:
        """Connect, and yield the id of each job after its deletion. Ends if no job is left."""
        ...

    def pids(self) -> list[list[int]]:
        """Return the process ids of each server, the leader first."""
        ...


class CoordJobs:
    """A `Queue`. The first consumer connects to the leader, and further consumers to each server in turn."""

    def __init__(self, ensemble: Ensemble) -> None:
        leader = ensemble.leader()
        self._ensemble = ensemble
        self._order = sorted(range(len(ensemble.addresses)), key=lambda number: number != leader)

    def _address(self, consumer: int) -> str:
        return str(self._ensemble.addresses[self._order[consumer % len(self._order)]])

    async def fill(self, count: int) -> None:
        async with connect(self._address(0), session_timeout=SESSION_TIMEOUT) as client:
            jobs = Queue(client, PATH)
            while await jobs.size() < count:
                await jobs.put_all([b"job"] * JOBS_PER_PUT)

    async def consume(self, consumer: int) -> AsyncGenerator[object, None]:
        async with connect(self._address(consumer), session_timeout=SESSION_TIMEOUT) as client:
            jobs = Queue(client, PATH)
            with suppress(WaitTimeout):
                while True:
                    async with jobs.take(timeout=EMPTY_TIMEOUT) as job:
                        pass
                    yield job.name

    def pids(self) -> list[list[int]]:
        return [[self._ensemble.pids[number]] for number in self._order]


class PostgresqlJobs:
    """A table with an index of the free jobs. All consumers connect to the primary."""

    def __init__(self, primary: postgresql.Server, standby: postgresql.Server) -> None:
        self._servers = primary, standby
        self._address = primary.connection_string

    async def fill(self, count: int) -> None:
        from psycopg import AsyncConnection

        async with await AsyncConnection.connect(self._address, autocommit=True) as database:
            await database.execute("CREATE TABLE IF NOT EXISTS jobs (id serial PRIMARY KEY, owner int)")
            await database.execute("CREATE INDEX IF NOT EXISTS free_jobs ON jobs (id) WHERE owner IS NULL")
            missing = "generate_series(1, %s - (SELECT count(*) FROM jobs))"
            await database.execute(f"INSERT INTO jobs (owner) SELECT NULL FROM {missing}", [count])
            await database.execute("VACUUM ANALYZE jobs")  # the rows of earlier rounds must not slow this round down

    async def consume(self, consumer: int) -> AsyncGenerator[object, None]:
        from psycopg import AsyncConnection

        async with await AsyncConnection.connect(self._address, autocommit=True) as database:
            while job := await (await database.execute(CLAIM, [consumer])).fetchone():
                await database.execute("DELETE FROM jobs WHERE id = %s", job)
                yield job

    def pids(self) -> list[list[int]]:
        return [server.pids() for server in self._servers]


@click.command(context_settings={"show_default": True})
@click.option("--rounds", type=click.IntRange(1, 20), default=5, help="Number of rounds of each measurement.")
@click.option("--duration", type=click.FloatRange(0.1, 10), default=3.0, help="Seconds per measurement.")
@click.option("--jobs", type=click.IntRange(1), default=30_000, help="Number of jobs before each measurement.")
@click.option(
    "--data", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this file, as JSON."
)
def main(*, rounds: int, duration: float, jobs: int, data: Path | None) -> None:
    """Compare the rate and the processor time of one queue with 1, 10 and 50 consumers.

    Needs psycopg, and Debian's packages `postgresql` and `gcc`. Takes about three minutes. The machine should have
    nothing else to do.
    """
    try:
        require_module("psycopg", "psycopg")
        results = compare(CONSUMERS, rounds, duration, jobs)
    except LoadError as error:
        raise click.ClickException(str(error)) from None
    import psycopg

    command = f"python -m tests.bench.queues --rounds {rounds} --duration {duration:g} --jobs {jobs}"
    conditions = [
        f"Medians of {rounds} rounds, systems interleaved.",
        f"PostgreSQL {postgresql.version()}, psycopg {psycopg.__version__} ({psycopg.pq.__impl__} implementation).",
        f"{machine()}.",
    ]
    publish(Report(command, conditions, list(NAMES), results.rows(FIGURES, NAMES)), data)


def compare(consumers: Sequence[int], rounds: int, duration: float, jobs: int) -> Results:
    """Measure both systems with each number of consumers. Raises `LoadError`."""
    results = Results()
    with Ensemble(Coord(), place=PLACE) as ensemble, postgresql.primary_and_standby(PLACE) as servers:
        ensemble.start()
        ensemble.await_all()
        for count in consumers:
            for _ in range(rounds):
                systems: list[Jobs] = [CoordJobs(ensemble), PostgresqlJobs(*servers)]
                for name, system in zip(NAMES, systems, strict=True):
                    asyncio.run(system.fill(jobs))
                    measured = asyncio.run(measure(system, count, duration))
                    tell(f"{name}, consumers: {count}, jobs/s: {measured.jobs_per_second:,.0f}")
                    for figure, value in zip(_figures(count), measured, strict=True):
                        results.add(figure.title, name, value)
    return results


async def measure(system: Jobs, consumers: int, duration: float) -> Measured:
    """Run the consumers, and measure them for `duration` seconds. Raises `LoadError`."""
    done: list[object] = []
    is_over = False

    async def consume(consumer: int, has_begun: asyncio.Event) -> bool:
        """Return whether the jobs have lasted until the end."""
        async with aclosing(system.consume(consumer)) as jobs:
            async for job in jobs:
                done.append(job)
                has_begun.set()
                if is_over:
                    return True
        has_begun.set()
        return False

    async with asyncio.TaskGroup() as group:
        beginnings = [asyncio.Event() for _ in range(consumers)]
        tasks = [group.create_task(consume(*each)) for each in enumerate(beginnings)]
        for beginning in beginnings:
            await beginning.wait()
        await asyncio.sleep(WARM_UP)
        before = [_cpu_by_process(pids) for pids in system.pids()]
        first, began, own_before = len(done), time.perf_counter(), time.process_time()
        await asyncio.sleep(duration)
        count, seconds, own = len(done) - first, time.perf_counter() - began, time.process_time() - own_before
        after = [_cpu_by_process(pids) for pids in system.pids()]
        is_over = True
    if not all(task.result() for task in tasks):
        raise LoadError("the consumers have emptied the queue: raise --jobs")
    if not count:
        raise LoadError(f"no job was done in {duration:g} s: raise --duration")
    if len(set(done)) < len(done):
        raise LoadError("a job was done twice")
    leader, *followers = (
        sum(cpu - old.get(pid, 0.0) for pid, cpu in new.items()) for old, new in zip(before, after, strict=True)
    )
    return Measured(count / seconds, *(1e6 * cpu / count for cpu in (own, leader, statistics.mean(followers))))


def _cpu_by_process(pids: Sequence[int]) -> dict[int, float]:
    """Return the processor time of each process that still runs, in seconds."""
    seconds = {}
    for pid in pids:
        with suppress(OSError):
            seconds[pid] = exact_cpu_of(pid)
    return {pid: cpu for pid, cpu in seconds.items() if cpu}


if __name__ == "__main__":
    main()
