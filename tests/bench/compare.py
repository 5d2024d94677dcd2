"""`python -m tests.bench.compare`: compare coord's servers with ZooKeeper's and etcd's on this machine.

All ensembles run all the time, and one is loaded at a time: A B B A …. So other activity on the machine affects all of
them. A ratio compares two neighbouring measurements; the median of the ratios is reported.
"""

import os
import platform
import signal
import statistics
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import click

from coord.cli.bench.load import LoadError
from coord.cli.bench.scenario import Scenario
from coord.local.ports import NoFreePorts
from tests.bench.ensembles import Ensemble, Kind
from tests.bench.kinds import Coord, Etcd, ZooKeeper
from tests.bench.measures import cold_start, gap, speed, warm_up
from tests.bench.recorded.report import Figure, Report, Row, markdown, write

FIGURES = {
    "set-64x1": Figure("writes/s, 64 × 1", 3.0),
    "set-1000x1": Figure("writes/s, 1000 × 1", 2.0),
    "set-16x64": Figure("writes/s, 16 × 64", 3.0),
    "get-64x1": Figure("reads/s, 64 × 1", 4.0),
    "get-16x64": Figure("reads/s, 16 × 64", 5.0),
    "sync+get-64x1": Figure("reads after sync/s, 64 × 1", 1.5),
    "cpu": Figure("CPU of all servers for 1000 writes, 64 × 1", 0.6, "ms"),
    "latency": Figure("p50 of a write at the leader, 1 × 1", 1.0, "ms"),
    "kill": Figure("gap in writes after kill -9 of the leader", 0.5, "ms"),
    "term": Figure("gap in writes after SIGTERM to the leader", 0.1, "ms"),
    "start": Figure("start of three servers until the first write", 0.5, "s"),
    "memory": Figure("memory of an idle server", 0.7, "MB"),
}

LOADS = {
    "set-64x1": Scenario("set", 64, 1),
    "set-1000x1": Scenario("set", 1000, 1),
    "set-16x64": Scenario("set", 16, 64),
    "get-64x1": Scenario("get", 64, 1),
    "get-16x64": Scenario("get", 16, 64),
    "sync+get-64x1": Scenario("sync+get", 64, 1),
    "latency": Scenario("set", 1, 1),
}
JVM_WARMUP = 60.0  # seconds; measured: a write takes 280 µs of CPU time after 4 s, and 180 µs after 60 s
PARTS = (*LOADS, "failover", "start")


@dataclass(slots=True)
class Results:
    """All measurements by figure and ensemble name, in the order of the rounds."""

    values: dict[str, dict[str, list[float]]] = field(default_factory=dict)
    foreign: float = 0.0
    """Highest share of the machine that other processes used during a counted load."""

    def add(self, key: str, name: str, value: float) -> None:
        self.values.setdefault(key, {}).setdefault(name, []).append(value)

    def median(self, key: str, name: str) -> float | None:
        values = self.values.get(key, {}).get(name)
        return statistics.median(values) if values else None

    def ratio(self, key: str, ours: str, theirs: str) -> float | None:
        """Median of the rounds' ratios."""
        by_name = self.values.get(key, {})
        ratios = [a / b for a, b in zip(by_name.get(ours, []), by_name.get(theirs, []), strict=False) if b]
        return statistics.median(ratios) if ratios else None

    def rows(self, figures: Mapping[str, Figure], names: Sequence[str]) -> list[Row]:
        """Return a row for each figure. The ratio is that of the first name to the second."""
        return [
            Row(
                figure,
                {name: round(value, 3) for name in names if (value := self.median(key, name)) is not None},
                self.ratio(key, *names[:2]),
            )
            for key, figure in figures.items()
        ]


data_option = click.option(
    "--data", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this file, as JSON."
)


@click.command()
@click.option("--etcd", "with_etcd", is_flag=True, help="Also measure etcd.")
@click.option(
    "--rounds", type=click.IntRange(1, 20), default=3, show_default=True, help="Number of rounds of each measurement."
)
@click.option("--duration", type=click.FloatRange(1, 60), default=5.0, show_default=True, help="Seconds per load.")
@click.option(
    "--warmup", type=click.FloatRange(4, 600), default=JVM_WARMUP, show_default=True,
    help="Seconds of load on each ensemble before the measurement; a JVM needs a minute.",
)  # fmt: skip
@click.option(
    "--part", "parts", type=click.Choice(["load", *PARTS]), multiple=True, default=PARTS,
    help="What to measure; can be repeated. load: all but failover and start.  [default: all]",
)  # fmt: skip
@click.option("--heap", default="1g", show_default=True, help="ZooKeeper's -Xmx.")
@data_option
def main(
    *, with_etcd: bool, rounds: int, duration: float, warmup: float, parts: Sequence[str], heap: str, data: Path | None
) -> None:
    """Compare three servers of coord with three of ZooKeeper 3.8 here, and print a table.

    Needs Debian's packages `zookeeper` and a Java runtime, and for --etcd `etcd-server` and
    `nghttp2-client`. Takes about half an hour. The machine should have nothing else to do: a load during
    which others use more than 15 % of it is repeated, up to twice.
    """
    kinds: list[Kind] = [Coord(), ZooKeeper(heap), *([Etcd()] if with_etcd else [])]
    try:
        results = compare(kinds, rounds=rounds, duration=duration, warmup=warmup, parts=parts)
    except (LoadError, NoFreePorts) as error:
        raise click.ClickException(str(error)) from None
    names = [kind.name for kind in kinds]
    options = f"{'--etcd ' if with_etcd else ''}--rounds {rounds} --duration {duration:g} --heap {heap}"
    command = f"python -m tests.bench.compare {options}"
    publish(Report(command, list(conditions(results, rounds, warmup)), names, results.rows(FIGURES, names)), data)


def publish(report: Report, data: Path | None) -> None:
    """Print the report, and write it to the data file if there is one."""
    click.echo("\n".join(markdown(report)))
    if data is not None:
        write(data, report)


def compare(
    kinds: Sequence[Kind], *, rounds: int, duration: float, warmup: float, parts: Sequence[str] = PARTS
) -> Results:
    """Run all measurements. Raises `LoadError`."""
    results = Results()
    for kind in kinds:
        kind.check_installed()
    loads = [key for key in LOADS if key in parts or "load" in parts]
    if loads or "failover" in parts:
        with ExitStack() as stack:
            ensembles = [stack.enter_context(Ensemble(kind)) for kind in kinds]
            for ensemble in ensembles:
                tell(f"{ensemble.kind.name}: start")
                ensemble.start()
                tell(f"{ensemble.kind.name}: {warmup:.0f} s of warm-up")
                warm_up(ensemble, warmup)
            for key in loads:
                measure_load(ensembles, key, rounds, duration, results)
            if "failover" in parts:
                measure_failover(ensembles, rounds, results)
    if "start" in parts:
        for _ in range(rounds):
            for kind in kinds:
                seconds, megabytes = cold_start(kind)
                tell(f"{kind.name}: first write after {seconds:.2f} s, {megabytes:.0f} MB")
                results.add("start", kind.name, seconds)
                results.add("memory", kind.name, megabytes)
    return results


def measure_load(ensembles: Sequence[Ensemble], key: str, rounds: int, duration: float, results: Results) -> None:
    """Measure one of LOADS. The order alternates, so that a drift of the machine's speed favours no ensemble."""
    for number in range(rounds):
        for ensemble in reversed(ensembles) if number % 2 else ensembles:
            name = ensemble.kind.name
            made = speed(ensemble, LOADS[key], duration, on_leader=key == "latency")
            results.foreign = max(results.foreign, made.foreign)
            results.add(key, name, made.p50_ms if key == "latency" else made.per_second)
            if key == "set-64x1":
                results.add("cpu", name, made.cpu_ms)
            tell(
                f"{name}: {key}: {made.per_second:,.0f}/s, p50 {made.p50_ms:.2f} ms,"
                f" CPU {made.cpu_ms:.0f} ms per 1000, others {made.foreign:.0%}"
            )


def measure_failover(ensembles: Sequence[Ensemble], rounds: int, results: Results) -> None:
    for key, how in (("kill", signal.SIGKILL), ("term", signal.SIGTERM)):
        for _ in range(rounds):
            for ensemble in ensembles:
                milliseconds = gap(ensemble, how)
                tell(f"{ensemble.kind.name}: {milliseconds:,.0f} ms without a write after {how.name}")
                results.add(key, ensemble.kind.name, milliseconds)


def conditions(results: Results, rounds: int, warmup: float) -> Iterator[str]:
    """Conditions of the measurement, to print below the table."""
    yield f"Medians of {rounds} rounds, ensembles interleaved, fsync on, {warmup:.0f} s of warm-up."
    if warmup < JVM_WARMUP:
        yield f"The ratios favour coord: ZooKeeper's JVM needs --warmup {JVM_WARMUP:.0f}."
    yield f"{machine()}; others used up to {results.foreign:.0%} of the machine."


def machine() -> str:
    """Description of the machine, and the date."""
    return (
        f"{os.cpu_count()} cores, Linux {platform.release().partition('-')[0]}, Python {platform.python_version()},"
        f" {time.strftime('%Y-%m-%d')}"
    )


def tell(what: str) -> None:
    """Print progress on stderr."""
    click.echo(f"{time.strftime('%H:%M:%S')} {what}", err=True)


if __name__ == "__main__":
    main()
