"""`python -m tests.bench.production`: the cost of metrics, TLS and the audit log."""

import statistics
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from coord.cli.bench.scenario import Scenario
from coord.testing.local.ports import LOOPBACK
from coord_client.sync import connect
from tests.bench.compare import machine, tell
from tests.bench.ensembles import Ensemble, Layout
from tests.bench.kinds import Coord
from tests.bench.measures import prepare, speed
from tests.certificates import Authority

ZNODES = 20_000  # more than the sample of `approximate_data_size`, so a larger tree costs no more
ZNODES_PER_MULTI = 1000
LOADS = {"64 × 1": Scenario("set", 64, 1), "16 × 64": Scenario("set", 16, 64)}


class Monitored(Coord):
    """coord with an address for HTTP, and further options. `{own}` in an option is the server's directory."""

    def __init__(self, *options: str) -> None:
        self._options = options

    def command(self, layout: Layout, number: int) -> list[str]:
        options = [option.format(own=layout.of(number)) for option in self._options]
        return [*super().command(layout, number), f"--admin={LOOPBACK}:{layout.other_ports[number]}", *options]


@click.command()
@click.option("--rounds", type=click.IntRange(0, 100), default=5, show_default=True, help="Measurements of each load.")
@click.option("--duration", type=click.FloatRange(1, 60), default=4.0, show_default=True, help="Seconds of each.")
@click.option("--scrapes", type=click.IntRange(1, 600), default=15, show_default=True, help="Number of scrapes.")
def main(rounds: int, duration: float, scrapes: int) -> None:
    """Print the figures. Takes about 4 minutes."""
    with Ensemble(Monitored()) as ensemble:
        ensemble.start()
        ensemble.await_all()
        percent = scrape_percent(ensemble, scrapes)
    with TemporaryDirectory() as directory:
        authority = Authority(Path(directory))
        papers = authority.issue("member")
        tls = f"--peer-tls-ca={authority.pem}", f"--peer-tls-cert={papers.cert}", f"--peer-tls-key={papers.key}"
        kinds = {"plain": Monitored(), "TLS": Monitored(*tls), "audit": Monitored("--audit-log={own}/audit.log")}
        rates = [write_rates(kinds, duration, is_reversed=number % 2 == 1) for number in range(rounds)]
    click.echo("| what | measured |\n|---|--:|")
    click.echo(f"| one scrape per second, {ZNODES:,} znodes, % of a core | {percent:.2f} |")
    for kind, feature in {"TLS": "TLS between members", "audit": "an audit log"}.items():
        for load in LOADS if rates else ():
            ratio = statistics.median(one[kind, load] / one["plain", load] for one in rates)
            click.echo(f"| writes/s, {load}: with {feature} / without | {ratio:.2f} |")
    click.echo(f"\nMedians of {rounds} rounds, clusters of three interleaved; {machine()}.")


def scrape(port: int) -> None:
    with closing(HTTPConnection(LOOPBACK, port, timeout=10)) as http:
        http.request("GET", "/metrics")
        assert b"znode_count" in http.getresponse().read()


def scrape_percent(ensemble: Ensemble, scrapes: int) -> float:
    """Return the additional share of a core that the leader uses in a second with a scrape. Seconds with and without
    one alternate."""
    with connect(str(ensemble.addresses[0])) as client:
        for first in range(0, ZNODES, ZNODES_PER_MULTI):
            transaction = client.transaction()
            for number in range(first, first + ZNODES_PER_MULTI):
                transaction.create(f"/{number}", bytes(100))
            transaction.commit()
    leader = ensemble.leader()
    scheduler = Path(f"/proc/{ensemble.pids[leader]}/schedstat")  # in ns; `cpu_of` counts in steps of 10 ms

    def second(is_scraped: bool) -> float:
        before, end = int(scheduler.read_text().split()[0]), time.monotonic() + 1
        if is_scraped:
            scrape(ensemble.layout.other_ports[leader])
        time.sleep(max(0.0, end - time.monotonic()))
        return (int(scheduler.read_text().split()[0]) - before) / 1e9

    return 100 * statistics.mean(second(True) - second(False) for _ in range(scrapes))


def write_rates(kinds: dict[str, Monitored], duration: float, *, is_reversed: bool) -> dict[tuple[str, str], float]:
    """Return the writes per second by kind and load. The servers are new, because each start has its own speed."""
    rates = {}
    with ExitStack() as stack:
        ensembles = {}
        for name in reversed(kinds) if is_reversed else kinds:
            ensemble = ensembles[name] = stack.enter_context(Ensemble(kinds[name]))
            ensemble.start()
            prepare(ensemble)
        for load, scenario in LOADS.items():
            for name, ensemble in ensembles.items():
                made = speed(ensemble, scenario, duration)
                rates[name, load] = made.per_second
                tell(f"{name}, {load}: {made.per_second:,.0f} writes/s, {made.cpu_ms:.0f} µs of processor time each")
    return rates


if __name__ == "__main__":
    main()
