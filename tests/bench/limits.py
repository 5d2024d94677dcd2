"""`python -m tests.bench.limits`: compare coord with the limits of this machine, and with ZooKeeper.

The limits are the figures of three bare servers (`tests.bench.bare_server`): the cost of the kernel, the disk and the
load generator, with almost no other work. Three more also apply the writes to a tree.
"""

import random
import statistics
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack

import click

from coord.cli.bench.load import LoadError
from coord.cli.bench.scenario import Scenario, run_scenario
from coord_protocol.address import Address
from tests.bench.compare import machine
from tests.bench.ensembles import Ensemble, Kind, Layout
from tests.bench.kinds import Coord, ZooKeeper, create_once
from tests.bench.measures import warm_up
from tests.bench.versions import leader_first

LOADS = [Scenario("get", 64, 1), Scenario("set", 64, 1), Scenario("set", 1, 1)]


class Bare:
    """Bare servers. The first one is the leader."""

    speaks_zookeeper = True
    _leader: Address | None = None

    def __init__(self, *, has_tree: bool) -> None:
        self.name = "bare servers with the tree" if has_tree else "bare servers"
        self._kind = "tree" if has_tree else "bare"

    def check_installed(self) -> None:
        """Do nothing: they need only this repository."""

    def command(self, layout: Layout, number: int) -> list[str]:
        self._leader = layout.addresses[0]
        arguments = layout.of(number), layout.client_ports[number], layout.peer_ports[0]
        role = "follower" if number else "leader"
        return [sys.executable, "-m", "tests.bench.bare_server", *map(str, arguments), role, self._kind]

    def is_leading(self, address: Address) -> bool:
        return address == self._leader

    def write_once(self, addresses: Sequence[Address]) -> bool:
        return create_once(addresses)


def measure(ensemble: Ensemble, load: Scenario, duration: float) -> tuple[float, ...]:
    """Return operations per second, and in µs: p50, and the CPU time per operation of the servers and the generator."""
    addresses = leader_first(ensemble)
    made = run_scenario(addresses, load, warmup=duration / 4, duration=duration, meter=ensemble.cpu_seconds)
    if made.errors or made.out_of_order or made.unanswered:
        raise LoadError(f"{ensemble.kind.name} answered wrongly: {made}")
    count = made.latencies.count
    cpu = [seconds / max(count, 1) * 1e6 for seconds in (made.metered, made.generator_cpu)]
    return count / made.seconds, made.latencies.quantile(0.5) / 1e3, *cpu


def table(ensembles: Sequence[Ensemble], rounds: int, duration: float) -> Iterator[str]:
    """Measure, and yield the lines of a table with the medians. Ratios are to the last ensemble in the same round."""
    yield "| load | servers | operations/s | ratio | p50, µs | ratio | CPU of the servers, µs | of the generator, µs |"
    yield "|---" * 8 + "|"
    for load in LOADS:
        results: dict[Ensemble, list[tuple[float, ...]]] = {ensemble: [] for ensemble in ensembles}
        for _ in range(rounds):
            for ensemble in random.sample(ensembles, len(ensembles)):
                results[ensemble].append(measure(ensemble, load, duration))
        for ensemble, values in results.items():
            rate, p50, servers, generator = map(statistics.median, zip(*values, strict=True))
            pairs = list(zip(values, results[ensembles[-1]], strict=True))
            speed, latency = (statistics.median(one[part] / last[part] for one, last in pairs) for part in (0, 1))
            cells = f"{rate:,.0f} | {speed:.2f} | {p50:,.0f} | {latency:.2f} | {servers:,.0f} | {generator:,.0f}"
            yield f"| {load.mix} {load.sessions} × {load.outstanding} | {ensemble.kind.name} | {cells} |"


@click.command()
@click.option("--zookeeper", is_flag=True, help="Also measure ZooKeeper.")
@click.option("--rounds", type=click.IntRange(1, 100), default=9, show_default=True, help="Measurements of each load.")
@click.option("--duration", type=click.FloatRange(0.05, 60), default=1.0, show_default=True, help="Seconds of each.")
@click.option("--warmup", type=click.FloatRange(4, 600), default=60.0, show_default=True, help="Seconds for the JVM.")
def main(*, zookeeper: bool, rounds: int, duration: float, warmup: float) -> None:
    """Load three servers of each kind, in rounds of random order."""
    kinds: list[Kind] = [Bare(has_tree=False), Bare(has_tree=True), Coord(), *([ZooKeeper()] if zookeeper else [])]
    try:
        with ExitStack() as stack:
            ensembles = [stack.enter_context(Ensemble(kind)) for kind in kinds]
            for ensemble in ensembles:
                ensemble.start()
                ensemble.await_all()
            if zookeeper:
                warm_up(ensembles[-1], warmup)
            for line in table(ensembles, rounds, duration):
                click.echo(line)
    except LoadError as error:
        raise click.ClickException(str(error)) from None
    click.echo(f"\nMedians of {rounds} rounds; {machine()}.")


if __name__ == "__main__":
    main()
