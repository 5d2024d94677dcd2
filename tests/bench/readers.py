"""`python -m tests.bench.readers`: speed and memory of one server with and without reader processes."""

import os
import signal
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import click

from coord.cli.bench.load import ANONYMOUS, LoadError
from coord.cli.bench.scenario import Scenario, run_scenario, temporary_znodes, znode_fixture
from coord.cli.bench.workloads import build, key_path
from coord_protocol.errors import Code
from coord_protocol.requests import OpCode, SetDataRequest
from tests.bench.compare import machine
from tests.bench.ensembles import Ensemble
from tests.bench.generator import ROOT, VALUE, BareLoad
from tests.bench.machine import children_of, proportional_of
from tests.bench.production import Monitored
from tests.platform.processes import PROC

READERS = 0, 1, 2, 4
BARE = Scenario("get", 64, 1, keys=1)
"""Runs with the cheapest possible generator, which checks nothing."""
LOADS = {
    "get 64 × 1": Scenario("get", 64, 1),
    "get 64 × 1, bare loop": BARE,
    "get 16 × 64": Scenario("get", 16, 64),
    "set 64 × 1": Scenario("set", 64, 1),
    "set 1 × 1": Scenario("set", 1, 1),
}
WARMUP = 0.3  # seconds
SETTLE = 1.0  # seconds in which readers are replaced, or receive the last entries


class Figures(NamedTuple):
    """Result of one load. Times are processor time in µs per operation."""

    per_second: float
    busiest: float
    server: float
    generator: float


@click.command()
@click.option("--rounds", type=click.IntRange(1, 100), default=7, show_default=True, help="Measurements of each load.")
@click.option("--duration", type=click.FloatRange(0.1, 60), default=1.5, show_default=True, help="Seconds of each.")
@click.option("--load", "loads", type=click.Choice(list(LOADS)), multiple=True, help="Repeatable.  [default: all]")
@click.option("--znodes", type=click.IntRange(0), default=500_000, show_default=True, help="Tree for the memory table.")
def main(rounds: int, duration: float, loads: tuple[str, ...], znodes: int) -> None:
    """Print two tables. Takes about 5 minutes."""
    loads = loads or tuple(LOADS)
    results = [one_round(loads, duration, number) for number in range(rounds)]
    click.echo("| load | readers | operations/s | ratio | busiest process, µs | ratio | server, µs | generator, µs |")
    click.echo("|---" * 8 + "|")
    for load in loads:
        for readers in READERS:
            pairs = [(result[load, readers], result[load, 0]) for result in results]
            rate, busiest, server, generator = map(statistics.median, zip(*(one for one, _ in pairs), strict=True))
            speed = statistics.median(one.per_second / none.per_second for one, none in pairs)
            share = statistics.median(one.busiest / none.busiest for one, none in pairs)
            times = f"{busiest:.1f} | {share:.2f} | {server:.1f} | {generator:.1f}"
            click.echo(f"| {load} | {readers} | {rate:,.0f} | {speed:.2f} | {times} |")
    click.echo(f"\nProcessor time per operation. Medians of {rounds} interleaved rounds; {machine()}.")
    if znodes:
        click.echo(f"\n| memory of all processes, MB | no readers | {READERS[-1]} readers |\n|---|---|---|")
        for (state, alone), (_, together) in zip(list(memory(0, znodes)), memory(READERS[-1], znodes), strict=True):
            click.echo(f"| {state} | {alone:,.0f} | {together:,.0f} |")


def one_round(loads: tuple[str, ...], duration: float, number: int) -> dict[tuple[str, int], Figures]:
    """Measure each load on new servers, in an order that depends on the round's number."""
    first = number % len(READERS)
    with ExitStack() as stack:
        servers = {readers: stack.enter_context(server_with(readers)) for readers in READERS[first:] + READERS[:first]}
        for server in servers.values():
            server.start()
        return {(load, n): measure(server, LOADS[load], duration) for load in loads for n, server in servers.items()}


def server_with(readers: int) -> Ensemble:
    return Ensemble(Monitored(f"--readers={readers}"), size=1)


def for_processes(server: Ensemble, read: Callable[[int], float]) -> list[float]:
    return [read(pid) for pid in (*server.pids, *children_of(*server.pids))]


def exact_cpu_of(pid: int) -> float:
    """Return the processor time of all threads in seconds. `cpu_of` counts in steps of 10 ms."""
    return sum(int(file.read_text().split()[0]) for file in Path(PROC, f"{pid}/task").glob("*/schedstat")) / 1e9


def measure(server: Ensemble, scenario: Scenario, duration: float) -> Figures:
    readings: list[list[float]] = []

    def meter() -> float:
        readings.append(for_processes(server, exact_cpu_of))
        return sum(readings[-1])

    if scenario is BARE:
        with temporary_znodes(server.addresses, ANONYMOUS, [ROOT, key_path(ROOT, 0)], VALUE):
            load = BareLoad(server.addresses, build("get", ROOT, 1, VALUE), sessions=BARE.sessions, outstanding=1)
            measured = load.run(WARMUP, duration, meter)
    else:
        measured = run_scenario(server.addresses, scenario, warmup=WARMUP, duration=duration, meter=meter)
        if measured.errors or measured.out_of_order or measured.went_back:
            raise LoadError(f"the server answered wrongly: {measured}")
    count = measured.latencies.count
    busiest = max(after - before for before, after in zip(readings[0], readings[-1], strict=True))
    times = (1e6 * seconds / count for seconds in (busiest, measured.metered, measured.generator_cpu))
    return Figures(count / measured.seconds, *times)


def memory(readers: int, znodes: int) -> Iterator[tuple[str, float]]:
    """Yield the megabytes of a server in several states."""
    paths = [f"/{number}" for number in range(znodes)]
    with server_with(readers) as server:

        def megabytes() -> float:
            time.sleep(SETTLE)
            return sum(for_processes(server, proportional_of))

        server.start()
        yield "empty", megabytes()
        with znode_fixture(server.addresses) as client:
            client.create(paths, bytes(100))
        yield f"{znodes:,} znodes of 100 bytes, created while the readers run", megabytes()
        for pid in children_of(*server.pids):
            os.kill(pid, signal.SIGKILL)
        yield "the readers are forked with this tree", megabytes()
        with znode_fixture(server.addresses) as client:
            client.ask(OpCode.SET_DATA, (SetDataRequest(path, bytes(100), -1).encode() for path in paths), {Code.OK})
        yield "then each znode is written again", megabytes()


if __name__ == "__main__":
    main()
