"""`python -m tests.bench.pools`: compare coord's client on coord with kazoo on ZooKeeper, for large worker pools.

Each measurement runs in its own process (`tests.bench.pool_workers`), and the two systems alternate.
"""

import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import click

from coord.cli.bench.load import LoadError
from coord.testing.local.ports import LOOPBACK
from tests.bench.compare import JVM_WARMUPS, Results, machine, publish, tell
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord, ZooKeeper
from tests.bench.machine import require_module
from tests.bench.measures import warm_up
from tests.bench.places import PLACES
from tests.bench.pool_workers import ITEMS, PARTITIONS, SESSIONS, WAITERS, WORKERS
from tests.bench.recorded.report import Figure, Report

NAMES: Final = {"coord": "coord's client on coord", "kazoo": f"kazoo on {ZooKeeper.name}"}
FIGURES: Final = {
    "lock": Figure(f"zones: hand-offs/s, {WAITERS:,} waiters"),
    "queue": Figure(f"zones: items/s, {ITEMS:,} items and {SESSIONS} consumers"),
    "partitions": Figure(f"zones: interrupted by a new worker, of {PARTITIONS:,} on {WORKERS} workers", "partitions"),
    "write": Figure("regions: write of a client that has all three addresses", "ms"),
}
KEYS_BY_PLACE: Final = {"zones": ("lock", "queue", "partitions"), "regions": ("write",)}
TIMEOUT: Final = 180.0  # seconds for one measurement, with its preparation


@click.command(context_settings={"show_default": True})
@click.option("--rounds", type=click.IntRange(1, 20), default=3, help="Number of rounds of each measurement.")
@click.option("--duration", type=click.FloatRange(1, 10), default=4.0, help="Seconds per measurement of a rate.")
@click.option(
    "--data", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this file, as JSON."
)
def main(*, rounds: int, duration: float, data: Path | None) -> None:
    """Compare locks, queues and partitions with many workers, and the choice of a server between regions.

    Needs kazoo, and Debian's packages `zookeeper`, `gcc` and a Java runtime. Takes about five minutes. The machine
    should have nothing else to do.
    """
    results = Results()
    try:
        require_module("kazoo", "kazoo")
        for name, keys in KEYS_BY_PLACE.items():
            with Ensemble(Coord(), place=PLACES[name]) as ours, Ensemble(ZooKeeper(), place=PLACES[name]) as theirs:
                ours.start()
                theirs.start()
                warm_up(theirs, JVM_WARMUPS[name])
                for key in keys:
                    for _ in range(rounds):
                        results.add(key, NAMES["coord"], measure("coord", key, ours, duration))
                        results.add(key, NAMES["kazoo"], measure("kazoo", key, theirs, duration))
    except LoadError as error:
        raise click.ClickException(str(error)) from None
    names = list(NAMES.values())
    command = f"python -m tests.bench.pools --rounds {rounds} --duration {duration:g}"
    method = f"Medians of {rounds} rounds" if rounds > 1 else "One round"
    conditions = [f"{method}, systems interleaved.", f"{machine()}."]
    publish(Report(command, conditions, names, results.rows(FIGURES, names)), data)


def measure(who: str, what: str, ensemble: Ensemble, duration: float) -> float:
    """Run one measurement in its own process. Raises `LoadError`."""
    with ports_seen_from_a_follower(ensemble) as ports:
        servers = ",".join(f"{LOOPBACK}:{port}" for port in ports)
        command = [sys.executable, "-m", "tests.bench.pool_workers", who, what, servers, str(duration)]
        try:
            done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        except subprocess.TimeoutExpired:
            raise LoadError(f"{who} did not end: {what} on {ensemble.kind.name}") from None
    if done.returncode:
        raise LoadError(f"{who} failed: {what} on {ensemble.kind.name}: {done.stderr.strip()[-1000:]}")
    tell(f"{who} on {ensemble.kind.name}: {what}: {float(done.stdout):,.2f}")
    return float(done.stdout)


@contextmanager
def ports_seen_from_a_follower(ensemble: Ensemble) -> Iterator[Sequence[int]]:
    """Yield the client ports for a machine next to a follower. The links to the other servers are delayed."""
    far = list(ensemble.layout.client_ports)
    near = far.pop(ensemble.leader() - 1)
    with ensemble.place.relay(far) as relay:
        yield [near, *relay.ports.values()]


if __name__ == "__main__":
    main()
