"""`python -m tests.bench.uncontended_locks`: measure the locks of a web process, in zones.

The threads of one process share one client of a follower. Each thread locks a new name, and releases it at once. The
floor of a durable lock is two plain writes: one to acquire, and one to release. The candidates alternate.
"""

import itertools
import statistics
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from operator import truediv
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

import click

from coord.cli.bench.load import LoadError
from coord_client.sync import Client, connect
from tests.bench.callers import SESSION_TIMEOUT, Stopwatch, Work, open_kazoo, open_ours
from tests.bench.compare import JVM_WARMUPS, Results, machine, publish, tell
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord, ZooKeeper
from tests.bench.machine import require_module
from tests.bench.measures import warm_up
from tests.bench.places import PLACES
from tests.bench.recorded.report import Figure, Report
from tests.bench.secure import SecureCoord
from tests.bench.volatile_locks import LockAt, advisory_locks, redis_locks

PLACE: Final = PLACES["zones"]
THREADS: Final = 32
ROOT: Final = "/bench-locks"

_NUMBERS: Final = itertools.count()

FIGURES: Final = {
    "alone": Figure("p50 of an uncontended lock, 1 thread", "ms"),
    "rate": Figure(f"uncontended locks/s, {THREADS} threads with one client"),
    "cpu": Figure(f"CPU of the client for a lock, {THREADS} threads", "µs"),
    "servers": Figure(f"CPU of all servers for a lock, {THREADS} threads", "µs"),
    "secure": Figure(f"uncontended locks/s, {THREADS} threads, with `coord init` and `coord app`"),
    "secure servers": Figure(
        f"CPU of all servers for a lock, {THREADS} threads, with `coord init` and `coord app`", "µs"
    ),
}


class Candidate(NamedTuple):
    open_client: Callable[[str], AbstractContextManager[Any]]
    lock: Callable[[Any, str], AbstractContextManager[object]]
    """Returns the lock of a client at a path."""


class Application(NamedTuple):
    """A client of an application, and its secure cluster."""

    client: Client
    ensemble: Ensemble


@contextmanager
def two_writes(client: Any, path: str) -> Iterator[None]:
    client.create(path, ephemeral=True)
    yield
    client.delete(path)


COORD: Final = "coord"
FLOOR: Final = "two plain writes"
KAZOO: Final = f"kazoo on {ZooKeeper.name}"
POSTGRESQL: Final = "PostgreSQL"
REDIS: Final = "Redis"
CANDIDATES: Final = {
    COORD: Candidate(open_ours, lambda client, path: client.lock(path)),
    FLOOR: Candidate(open_ours, two_writes),
    KAZOO: Candidate(open_kazoo, lambda client, path: client.Lock(path)),
}


@click.command(context_settings={"show_default": True})
@click.option("--rounds", type=click.IntRange(1, 20), default=3, help="Number of rounds of each measurement.")
@click.option("--duration", type=click.FloatRange(0.1, 10), default=2.0, help="Seconds per measurement.")
@click.option(
    "--data", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this file, as JSON."
)
def main(*, rounds: int, duration: float, data: Path | None) -> None:
    """Compare uncontended locks with two plain writes, and with the locks of kazoo, PostgreSQL and Redis.

    Needs the group `ci`, and Debian's packages `zookeeper`, `postgresql`, `redis-server`, `gcc` and a Java runtime.
    Takes about two minutes. The machine should have nothing else to do.
    """
    try:
        require_module("kazoo", "kazoo")
        with (
            Ensemble(Coord(), place=PLACE) as ours,
            Ensemble(ZooKeeper(), place=PLACE) as theirs,
            open_application() as application,
            advisory_locks(PLACE, THREADS) as advisory_lock,
            redis_locks() as redis_lock,
        ):
            ours.start()
            theirs.start()
            warm_up(theirs, JVM_WARMUPS[PLACE.name])
            volatile = {POSTGRESQL: advisory_lock, REDIS: redis_lock}
            results = compare({COORD: ours, FLOOR: ours, KAZOO: theirs}, volatile, application, rounds, duration)
    except LoadError as error:
        raise click.ClickException(str(error)) from None
    names = [*CANDIDATES, *volatile]
    command = f"python -m tests.bench.uncontended_locks --rounds {rounds} --duration {duration:g}"
    plain, secure = results.values["servers"][COORD], results.values["secure servers"][COORD]
    cost = statistics.median(map(truediv, secure, plain, strict=False))
    conditions = [
        f"Medians of {rounds} rounds, candidates interleaved.",
        f"Within a round, a lock costs the secure cluster {cost:.2f} times the CPU time of the plain cluster.",
        f"{machine()}.",
    ]
    publish(Report(command, conditions, names, results.rows(FIGURES, names)), data)


@contextmanager
def open_application() -> Iterator[Application]:
    """Start a secure cluster, and yield an application's client of a follower."""
    with TemporaryDirectory() as directory:
        kind = SecureCoord(Path(directory, "cluster"))
        with Ensemble(kind, place=PLACE) as ensemble:
            ensemble.start()
            follower = ensemble.addresses[ensemble.leader() - 1]
            profile = kind.add_application(follower, "shop")
            with connect(f"{follower}/shop", profile=profile, session_timeout=SESSION_TIMEOUT) as client:
                client.ensure_path(ROOT)
                yield Application(client, ensemble)


def compare(
    ensembles: Mapping[str, Ensemble],
    volatile: Mapping[str, LockAt],
    application: Application,
    rounds: int,
    duration: float,
) -> Results:
    """Measure candidates on their ensembles, which are given by the candidates' names, and with `application`.

    `volatile` has the locks of further systems, by their names.
    """
    results = Results()

    def record(name: str, alone: Work, together: Work) -> None:
        tell(f"{name}: {together.per_second:,.0f} locks/s, CPU {together.cpu_us:,.0f} µs each")
        results.add("alone", name, alone.p50_ms)
        results.add("rate", name, together.per_second)
        results.add("cpu", name, together.cpu_us)

    for _ in range(rounds):
        for name, ensemble in ensembles.items():
            open_client, lock = CANDIDATES[name]
            with open_client(str(ensemble.addresses[ensemble.leader() - 1])) as client:
                client.ensure_path(ROOT)
                alone = _measure(partial(lock, client), 1, duration).work()
                together, servers_us = _measure_with_servers(partial(lock, client), ensemble, duration)
            record(name, alone, together)
            results.add("servers", name, servers_us)
        for name, lock_at in volatile.items():
            record(name, _measure(lock_at, 1, duration).work(), _measure(lock_at, THREADS, duration).work())
        for name in COORD, FLOOR:
            lock_of_application = partial(CANDIDATES[name].lock, application.client)
            secure, servers_us = _measure_with_servers(lock_of_application, application.ensemble, duration)
            results.add("secure", name, secure.per_second)
            results.add("secure servers", name, servers_us)
    return results


def _measure_with_servers(lock: LockAt, ensemble: Ensemble, duration: float) -> tuple[Work, float]:
    """Lock in all threads. Also return the CPU time of all servers for one lock, in µs."""
    first_number, cpu_before = next(_NUMBERS), ensemble.cpu_seconds()
    work = _measure(lock, THREADS, duration).work()
    locks = next(_NUMBERS) - first_number - 1
    return work, 1e6 * (ensemble.cpu_seconds() - cpu_before) / locks


def _measure(lock: LockAt, threads: int, duration: float) -> Stopwatch:
    stopwatch = Stopwatch(duration)

    def call(_: int) -> None:
        is_going_on = True
        while is_going_on:
            began = time.perf_counter_ns()
            with lock(f"{ROOT}/{next(_NUMBERS)}"):
                pass
            is_going_on = stopwatch.count(began)

    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(call, range(threads)))
    return stopwatch


if __name__ == "__main__":
    main()
