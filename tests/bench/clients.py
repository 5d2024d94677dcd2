"""`python -m tests.bench.clients`: compare coord's Python client with kazoo, on the same coord servers.

Each measurement runs in its own process (`tests.bench.callers`), and the clients alternate: A B A B …. Only the
lock test uses different servers, to show what a migration changes: our client on coord against kazoo on ZooKeeper.
"""

import json
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import click

from coord.cli.bench.load import LoadError
from tests.bench.callers import CALLERS, CONTENDERS, Work
from tests.bench.compare import Results, machine, publish, tell
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord, ZooKeeper
from tests.bench.machine import environment_with_bytecode, require_module
from tests.bench.recorded.report import Figure, Report

KAZOO: Final = "kazoo"
COLUMNS: Final = {"trio": "coord, trio", KAZOO: "kazoo", "asyncio": "coord, asyncio", "threads": "coord, threads"}
"""Column titles of the table; the first two columns are compared."""

OPERATIONS: Final = {"get": "read", "set": "write"}
HAND_OFF: Final = "hand-off"
IMPORT: Final = "import"
MODULES: Final = {"trio": "coord_client", KAZOO: "kazoo.client", "threads": "coord_client.sync"}
IMPORTS: Final = 5  # per round; the fastest counts
EXTRA_TIMEOUT: Final = 60.0  # seconds beyond the measurement itself


def _figures() -> Iterator[tuple[str, Figure]]:
    for what, title in OPERATIONS.items():
        yield f"{what} rate", Figure(f"{title}s/s, {CALLERS} callers")
        yield f"{what} p99", Figure(f"p99 of a {title}", "ms")
        yield f"{what} cpu", Figure(f"CPU of the client for a {title}", "µs")
    yield HAND_OFF, Figure(f"p50 of a lock hand-off, {CONTENDERS} contenders", "ms")
    yield IMPORT, Figure("import in a new process", "ms")


FIGURES: Final = dict(_figures())


@click.command()
@click.option(
    "--rounds", type=click.IntRange(1, 20), default=3, show_default=True, help="Number of rounds of each measurement."
)
@click.option(
    "--duration", type=click.FloatRange(1, 60), default=4.0, show_default=True, help="Seconds per measurement."
)
@click.option("--heap", default="512m", show_default=True, help="ZooKeeper's -Xmx.")
@click.option(
    "--data", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this file, as JSON."
)
def main(*, rounds: int, duration: float, heap: str, data: Path | None) -> None:
    """Compare coord_client with kazoo: one process, one session, 64 callers; then ten contenders for a lock.

    Needs kazoo, and for the lock Debian's packages `zookeeper` and a Java runtime. Takes about three minutes. The
    machine should have nothing else to do.
    """
    try:
        results = compare(rounds=rounds, duration=duration, heap=heap)
    except LoadError as error:
        raise click.ClickException(str(error)) from None
    named = Results(
        {key: {COLUMNS[who]: values for who, values in each.items()} for key, each in results.values.items()}
    )
    names = list(COLUMNS.values())
    command = f"python -m tests.bench.clients --rounds {rounds} --duration {duration:g} --heap {heap}"
    conditions = [f"Medians of {rounds} rounds, clients interleaved.", f"{machine()}."]
    publish(Report(command, conditions, names, named.rows(FIGURES, names)), data)


def compare(*, rounds: int, duration: float, heap: str) -> Results:
    """Run all measurements. Raises `LoadError`."""
    results = Results()
    require_module("kazoo", "kazoo")
    with Ensemble(Coord()) as coord, Ensemble(ZooKeeper(heap)) as zookeeper:
        for ensemble in (coord, zookeeper):
            tell(f"{ensemble.kind.name}: start")
            ensemble.start()
        for what in OPERATIONS:
            for _ in range(rounds):
                for who in COLUMNS:
                    made = measure(who, what, coord, duration)
                    results.add(f"{what} rate", who, made.per_second)
                    results.add(f"{what} p99", who, made.p99_ms)
                    results.add(f"{what} cpu", who, made.cpu_us)
        for round_number in range(rounds + 1):  # the first round is the JVM's warm-up
            for who in COLUMNS:
                made = measure(who, HAND_OFF, zookeeper if who == KAZOO else coord, duration)
                if round_number:
                    results.add(HAND_OFF, who, made.p50_ms)
    for _ in range(rounds):
        for who, module in MODULES.items():
            results.add(IMPORT, who, import_ms(module))
    return results


def measure(who: str, what: str, ensemble: Ensemble, duration: float) -> Work:
    """Run one measurement in its own process. Raises `LoadError`."""
    servers = ",".join(map(str, ensemble.addresses))
    command: Sequence[str] = [sys.executable, "-m", "tests.bench.callers", who, what, servers, str(duration)]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=duration + EXTRA_TIMEOUT, check=False)
    except subprocess.TimeoutExpired:
        raise LoadError(f"{who} did not end: {what} on {ensemble.kind.name}") from None
    if done.returncode:
        raise LoadError(f"{who} failed: {what} on {ensemble.kind.name}: {done.stderr.strip()[-1000:]}")
    made = Work(**json.loads(done.stdout))
    tell(
        f"{who} on {ensemble.kind.name}: {what}: {made.per_second:,.0f}/s, p50 {made.p50_ms:.2f} ms,"
        f" p99 {made.p99_ms:.2f} ms, CPU {made.cpu_us:.1f} µs each"
    )
    return made


def import_ms(module: str) -> float:
    """Milliseconds that importing the module adds to the start of a fresh interpreter, with its bytecode cached."""

    def quickest(statement: str) -> float:
        seconds = []
        for _ in range(IMPORTS):
            begin = time.perf_counter()
            subprocess.run([sys.executable, "-c", statement], env=environment_with_bytecode(), check=True)
            seconds.append(time.perf_counter() - begin)
        return min(seconds)

    return (quickest(f"import {module}") - quickest("pass")) * 1000


if __name__ == "__main__":
    main()
