"""`python -m tests.bench.production`: the cost of TLS between the members, and of the audit log."""

import statistics
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import click

from coord.cli.bench.scenario import Scenario
from tests.bench.compare import machine, publish, tell
from tests.bench.ensembles import Ensemble, Layout
from tests.bench.kinds import Coord
from tests.bench.measures import prepare, speed
from tests.bench.recorded.report import Figure, Report, Row
from tests.certificates import Authority

LOADS: Final = {"64 × 1": Scenario("set", 64, 1), "16 × 64": Scenario("set", 16, 64)}
FEATURES: Final = {"TLS": "TLS between the members", "audit": "an audit log"}


class WithOptions(Coord):
    """coord with further options. `{own}` in an option is the server's directory."""

    def __init__(self, *options: str) -> None:
        self._options = options

    def command(self, layout: Layout, number: int) -> list[str]:
        return [*super().command(layout, number), *(option.format(own=layout.of(number)) for option in self._options)]


@click.command(context_settings={"show_default": True})
@click.option("--rounds", type=click.IntRange(1, 100), default=5, help="Number of rounds of each measurement.")
@click.option("--duration", type=click.FloatRange(1, 60), default=1.0, help="Seconds per load.")
@click.option(
    "--data", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this file, as JSON."
)
def main(rounds: int, duration: float, data: Path | None) -> None:
    """Print the rate of writes with each feature, relative to a cluster without it. Takes about a minute."""
    with TemporaryDirectory() as directory:
        authority = Authority(Path(directory))
        cert_files = authority.issue("member")
        tls = f"--peer-tls-ca={authority.pem}", f"--peer-tls-cert={cert_files.cert}", f"--peer-tls-key={cert_files.key}"
        kinds = {"plain": Coord(), "TLS": WithOptions(*tls), "audit": WithOptions("--audit-log={own}/audit.log")}
        rates = [write_rates(kinds, duration, is_reversed=number % 2 == 1) for number in range(rounds)]
    rows = []
    for kind, feature in FEATURES.items():
        for load in LOADS:
            share = statistics.median(one[kind, load] / one["plain", load] for one in rates)
            rows.append(
                Row(Figure(f"relative rate of writes with {feature}, {load}"), {"coord": round(share, 3)}, None)
            )
    command = f"python -m tests.bench.production --rounds {rounds} --duration {duration:g}"
    conditions = [f"Medians of {rounds} rounds, clusters interleaved.", f"{machine()}."]
    publish(Report(command, conditions, ["coord"], rows), data)


def write_rates(kinds: dict[str, Coord], duration: float, *, is_reversed: bool) -> dict[tuple[str, str], float]:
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
                tell(f"{name}, {load}: {made.per_second:,.0f} writes/s, {made.cpu_ms:.0f} µs of CPU time each")
    return rates


if __name__ == "__main__":
    main()
