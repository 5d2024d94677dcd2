"""`python -m tests.bench.queues`: compare one queue of coord with a table of jobs in PostgreSQL, in zones.

In both systems, a consumer claims a job in one commit, and deletes it in a second commit. All consumers run in this
process, on asyncio, each with its own connection. The two systems alternate.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Final, Protocol

import click

from coord.cli.bench.load import LoadError
from coord_client import WaitTimeout, connect
from tests.bench import postgresql
from tests.bench.callers import SESSION_TIMEOUT
from tests.bench.compare import Results, machine, publish, tell
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord
from tests.bench.machine import require_module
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

FIGURES: Final = {str(count): Figure(f"jobs/s, {count} consumer{'s' if count > 1 else ''}") for count in CONSUMERS}


class Jobs(Protocol):
    """A system that holds the jobs."""

    async def fill(self, count: int) -> None:
        """Add jobs until at least `count` jobs wait."""
        ...

    def consume(self, consumer: int) -> AsyncGenerator[object]:
        """Connect, and yield the id of each job after its deletion. Ends if no job is left."""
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
            jobs = client.queue(PATH)
            while await jobs.size() < count:
                await jobs.put_all([b"job"] * JOBS_PER_PUT)

    async def consume(self, consumer: int) -> AsyncGenerator[object]:
        async with connect(self._address(consumer), session_timeout=SESSION_TIMEOUT) as client:
            jobs = client.queue(PATH)
            with suppress(WaitTimeout):
                while True:
                    async with jobs.take(timeout=EMPTY_TIMEOUT) as job:
                        pass
                    yield job.name


class PostgresqlJobs:
    """A table with an index of the free jobs. All consumers connect to the primary."""

    def __init__(self, address: str) -> None:
        """`address`: the connection string of the primary."""
        self._address = address

    async def fill(self, count: int) -> None:
        from psycopg import AsyncConnection

        async with await AsyncConnection.connect(self._address, autocommit=True) as database:
            await database.execute("CREATE TABLE IF NOT EXISTS jobs (id serial PRIMARY KEY, owner int)")
            await database.execute("CREATE INDEX IF NOT EXISTS free_jobs ON jobs (id) WHERE owner IS NULL")
            missing = "generate_series(1, %s - (SELECT count(*) FROM jobs))"
            await database.execute(f"INSERT INTO jobs (owner) SELECT NULL FROM {missing}", [count])
            await database.execute("VACUUM ANALYZE jobs")  # the rows of earlier rounds must not slow this round down

    async def consume(self, consumer: int) -> AsyncGenerator[object]:
        from psycopg import AsyncConnection

        async with await AsyncConnection.connect(self._address, autocommit=True) as database:
            while job := await (await database.execute(CLAIM, [consumer])).fetchone():
                await database.execute("DELETE FROM jobs WHERE id = %s", job)
                yield job


@click.command(context_settings={"show_default": True})
@click.option("--rounds", type=click.IntRange(1, 20), default=5, help="Number of rounds of each measurement.")
@click.option("--duration", type=click.FloatRange(0.1, 10), default=3.0, help="Seconds per measurement.")
@click.option("--jobs", type=click.IntRange(1), default=30_000, help="Number of jobs before each measurement.")
@click.option(
    "--data", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this file, as JSON."
)
def main(*, rounds: int, duration: float, jobs: int, data: Path | None) -> None:
    """Compare the rates of one queue with 1, 10 and 50 consumers.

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
    with Ensemble(Coord(), place=PLACE) as ensemble, postgresql.primary_and_standby(PLACE) as primary:
        ensemble.start()
        ensemble.await_all()
        for count in consumers:
            for _ in range(rounds):
                systems: list[Jobs] = [CoordJobs(ensemble), PostgresqlJobs(primary)]
                for name, system in zip(NAMES, systems, strict=True):
                    asyncio.run(system.fill(jobs))
                    rate = asyncio.run(measure(system, count, duration))
                    tell(f"{name}, consumers: {count}, jobs/s: {rate:,.0f}")
                    results.add(str(count), name, rate)
    return results


async def measure(system: Jobs, consumers: int, duration: float) -> float:
    """Run the consumers, and return their jobs per second during `duration` seconds. Raises `LoadError`."""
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
        first, began = len(done), time.perf_counter()
        await asyncio.sleep(duration)
        count, seconds = len(done) - first, time.perf_counter() - began
        is_over = True
    if not all(task.result() for task in tasks):
        raise LoadError("the consumers have emptied the queue: raise --jobs")
    if not count:
        raise LoadError(f"no job was done in {duration:g} s: raise --duration")
    if len(set(done)) < len(done):
        raise LoadError("a job was done twice")
    return count / seconds


if __name__ == "__main__":
    main()
