"""`python -m tests.bench.compare`: compare coord's servers with ZooKeeper's and etcd's, in each of the `places`.

All ensembles of a place run all the time, and one is loaded at a time: A B B A …. So other activity on the machine
affects all of them. A ratio compares two neighbouring measurements; the median of the ratios is reported.
"""

import os
import platform
import signal
import statistics
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path

import click

from coord.cli.bench.load import LoadError
from coord.testing.local.ports import NoFreePorts
from tests.bench.ensembles import Ensemble, Kind
from tests.bench.figures import CONSENSUS, LOADS, RESOURCES, SUITES, floors
from tests.bench.kinds import Coord, Etcd, ZooKeeper
from tests.bench.locks import hand_offs_per_second, pass_lock
from tests.bench.measures import cold_start, gap, speed, warm_up
from tests.bench.places import PLACES, Delays, Place
from tests.bench.recorded.report import Figure, Report, Row, markdown, write

JVM_WARMUPS = {"loopback": 60.0, "zones": 20.0, "regions": 12.0}
"""Seconds of load before ZooKeeper is measured. A write takes 280 µs of its CPU time after 4 s, and 180 µs after
60 s. The longer the waits of a place are, the less that difference matters."""

WARMUP = 1.0  # seconds, for servers without a JIT compiler
MIN_ROUND_TRIPS = 25  # shortest duration of a load, so that each client completes at least 12 writes
SIGNALS = {"kill": signal.SIGKILL, "term": signal.SIGTERM}
FRESH = ("start", "memory")  # figures that need a new ensemble in each round


@dataclass(slots=True)
class Results:
    """All measurements by figure and ensemble name, in the order of the rounds."""

    values: dict[str, dict[str, list[float]]] = field(default_factory=dict)
    foreign: float = 0.0
    """Highest share of the machine that other processes used during a load."""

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
        """Return a row for each figure. The ratio is that of the first name to the second, if there is one."""
        return [
            Row(
                figure,
                {name: round(value, 3) for name in names if (value := self.median(key, name)) is not None},
                self.ratio(key, *names[:2]) if len(names) > 1 else None,
            )
            for key, figure in figures.items()
        ]


@dataclass(frozen=True, slots=True)
class Plan:
    """The figures to measure in one place, and the effort for them."""

    place: Place
    keys: Collection[str]
    rounds: int
    duration: float
    """Seconds of one load."""
    jvm_warmup: float


def _places(_context: click.Context, _option: click.Parameter, text: str) -> list[Place]:
    try:
        return [PLACES[name] for name in text.split(",")]
    except KeyError as error:
        raise click.BadParameter(f"there is no place {error}: choose from {', '.join(PLACES)}") from None


@click.command(context_settings={"show_default": True})
@click.option("--places", default=",".join(PLACES), callback=_places, help="Places to imitate, separated by commas.")
@click.option(
    "--suite", type=click.Choice(list(SUITES)), default="consensus",
    help="consensus: writes, sync and locks. resources: reads, CPU time, failover, start and memory.",
)  # fmt: skip
@click.option(
    "--only", type=click.Choice([*CONSENSUS, *RESOURCES]), multiple=True,
    help="Measure only this figure of the suite; can be repeated.",
)  # fmt: skip
@click.option("--etcd", "with_etcd", is_flag=True, help="Also measure etcd.")
@click.option("--rounds", type=click.IntRange(1, 20), default=3, help="Number of rounds of each measurement.")
@click.option(
    "--duration", type=click.FloatRange(0.2, 60), default=1.0,
    help=f"Seconds per load, but at least {MIN_ROUND_TRIPS} round trips. A single client gets half of that time.",
)  # fmt: skip
@click.option(
    "--warmup", type=click.FloatRange(1, 600),
    help="Seconds of load on ZooKeeper before the measurement. By default up to a minute, depending on the place.",
)  # fmt: skip
@click.option(
    "--data", type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Also write the results to this directory, as SUITE-PLACE.json.",
)  # fmt: skip
def main(
    *,
    places: Sequence[Place],
    suite: str,
    only: Sequence[str],
    with_etcd: bool,
    rounds: int,
    duration: float,
    warmup: float | None,
    data: Path | None,
) -> None:
    """Compare three servers of coord with three of ZooKeeper, and print a table for each place.

    Needs Debian's packages `zookeeper`, `gcc` and a Java runtime, and for --etcd `etcd-server` and `nghttp2-client`.
    With --etcd, it takes about 7 minutes. The machine should have nothing else to do.
    """
    if strangers := [key for key in only if key not in SUITES[suite]]:
        raise click.UsageError(f"the suite {suite} has no figure {strangers[0]}: choose another --suite")
    kinds: list[Kind] = [Coord(), ZooKeeper(), *([Etcd()] if with_etcd else [])]
    names = [kind.name for kind in kinds]
    options = f"--suite {suite} {'--etcd ' if with_etcd else ''}--rounds {rounds} --duration {duration:g}"
    for place in places:
        plan = Plan(place, only or SUITES[suite], rounds, duration, warmup or JVM_WARMUPS[place.name])
        try:
            for kind in kinds:
                kind.check_installed()
            delays = place.probe()
            results = compare(kinds, plan)
        except (LoadError, NoFreePorts) as error:
            raise click.ClickException(str(error)) from None
        figures, floor = SUITES[suite], floors(delays)
        rows = [
            replace(row, floor=floor.get(key)) for key, row in zip(figures, results.rows(figures, names), strict=True)
        ]
        command = f"python -m tests.bench.compare --places {place.name} {options}"
        report = Report(command, list(conditions(plan, delays, results)), names, rows)
        publish(report, data / f"{suite}-{place.name}.json" if data else None)


def publish(report: Report, data: Path | None) -> None:
    """Print the report, and write it to the data file if there is one."""
    click.echo("\n".join(markdown(report)) + "\n")
    if data is not None:
        write(data, report)


def compare(kinds: Sequence[Kind], plan: Plan) -> Results:
    """Run all measurements of one place. Raises `LoadError`."""
    results = Results()
    if keys := [key for key in plan.keys if key not in FRESH]:
        with ExitStack() as stack:
            ensembles = [stack.enter_context(Ensemble(kind, place=plan.place)) for kind in kinds]
            for ensemble in ensembles:
                tell(f"{plan.place.name}, {ensemble.kind.name}: start and warm-up")
                ensemble.start()
                warm_up(ensemble, plan.jvm_warmup if isinstance(ensemble.kind, ZooKeeper) else WARMUP)
            for key in keys:
                for number in range(plan.rounds):
                    # The order alternates, so that a drift of the machine's speed favours no ensemble.
                    for ensemble in reversed(ensembles) if number % 2 else ensembles:
                        measure(ensemble, key, plan.duration, results)
    if any(key in FRESH for key in plan.keys):
        for _ in range(plan.rounds):
            for kind in kinds:
                for key, value in zip(FRESH, cold_start(kind, plan.place), strict=True):
                    results.add(key, kind.name, value)
    return results


def measure(ensemble: Ensemble, key: str, duration: float, results: Results) -> None:
    """Add one value of a figure to `results`."""
    duration = max(duration, MIN_ROUND_TRIPS * ensemble.place.added.round_trip_ms / 1000)
    if key in SIGNALS:
        value = gap(ensemble, SIGNALS[key])
    elif key == "lock":
        value = hand_offs_per_second(pass_lock(ensemble, duration))
    else:
        load = LOADS[key]
        is_latency = load.scenario.sessions == 1  # a median needs fewer samples than a rate
        made = speed(ensemble, load.scenario, duration / 2 if is_latency else duration, load.clients)
        results.foreign = max(results.foreign, made.foreign)
        value = made.p50_ms if is_latency else made.cpu_ms if key == "cpu" else made.per_second
    results.add(key, ensemble.kind.name, value)
    tell(f"{ensemble.place.name}, {ensemble.kind.name}: {key}: {value:,.2f}")


def conditions(plan: Plan, delays: Delays, results: Results) -> Iterator[str]:
    """Conditions of the measurement, to print below the table."""
    yield f"The fastest round trip took {delays.round_trip_ms:.2f} ms, and the fastest fsync {delays.fsync_ms:.2f} ms."
    yield f"Medians of {plan.rounds} rounds, ensembles interleaved, {plan.jvm_warmup:g} s of warm-up for ZooKeeper."
    if plan.jvm_warmup < (needed := JVM_WARMUPS[plan.place.name]):
        yield f"The ratios favour coord: ZooKeeper's JVM needs --warmup {needed:g}."
    yield f"{machine()}; other processes used up to {results.foreign:.0%} of the machine."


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
