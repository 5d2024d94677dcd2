"""`python -m tests.bench.scrape`: measure how long a scrape stalls the writes of a server with many locks.

One client writes without pauses, first alone and then during continuous scrapes. The difference between the longest
writes of the two phases is the stall that the metrics cause.
"""

import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final
from urllib.request import urlopen

import click

from coord.cli.bench.load import LoadError
from coord.testing.local.ports import LOOPBACK
from coord_client import Create
from tests.bench.callers import open_ours
from tests.bench.compare import Results, machine, publish
from tests.bench.ensembles import Ensemble, Layout
from tests.bench.kinds import Coord
from tests.bench.recorded.report import Figure, Report

ROOT: Final = "/bench-scrape"
LOCKS_PER_TRANSACTION: Final = 100
SCRAPE_PAUSE: Final = 0.1  # seconds
SCRAPE_TIMEOUT: Final = 10.0  # seconds

FIGURES: Final = {
    "quiet": Figure("longest write without scrapes", "ms"),
    "scraped": Figure("longest write during scrapes", "ms"),
    "scrape": Figure("longest scrape", "ms"),
}


class MonitoredCoord(Coord):
    """coord with an HTTP port."""

    def command(self, layout: Layout, number: int) -> list[str]:
        return [*super().command(layout, number), "--http", f"{LOOPBACK}:{layout.other_ports[number]}"]


@click.command(context_settings={"show_default": True})
@click.option("--locks", type=click.IntRange(1, 100_000), default=30_000, help="Number of held locks.")
@click.option("--rounds", type=click.IntRange(1, 20), default=3, help="Number of rounds of each measurement.")
@click.option("--duration", type=click.FloatRange(0.1, 10), default=3.0, help="Seconds per measurement.")
def main(*, locks: int, rounds: int, duration: float) -> None:
    """Measure the longest write during scrapes of a server with many held locks.

    Takes about 30 seconds. The machine should have nothing else to do.
    """
    try:
        results = measure(locks, rounds, duration)
    except LoadError as error:
        raise click.ClickException(str(error)) from None

    command = f"python -m tests.bench.scrape --locks {locks} --rounds {rounds} --duration {duration:g}"
    conditions = [f"Medians of {rounds} rounds, one server, {locks:,} held locks.", f"{machine()}."]
    publish(Report(command, conditions, ["coord"], results.rows(FIGURES, ["coord"])), None)


def measure(locks: int, rounds: int, duration: float) -> Results:
    """Start a server with this number of held locks, and measure the `FIGURES`."""
    results = Results()
    with Ensemble(MonitoredCoord(), size=1) as ensemble, ThreadPoolExecutor(1) as pool:
        ensemble.start()
        url = f"http://{LOOPBACK}:{ensemble.layout.other_ports[0]}/metrics"
        with open_ours(str(ensemble.addresses[0])) as client:
            _hold_locks(client, locks)
            for _ in range(rounds):
                results.add("quiet", "coord", _time_writes(client, duration))
                scraping = pool.submit(_time_scrapes, url, locks, duration)
                results.add("scraped", "coord", _time_writes(client, duration))
                results.add("scrape", "coord", scraping.result())
    return results


def _hold_locks(client: Any, locks: int) -> None:
    """Create a holder for each lock, as kazoo does."""
    client.create(ROOT)
    for first in range(0, locks, LOCKS_PER_TRANSACTION):
        operations = []
        for number in range(first, min(first + LOCKS_PER_TRANSACTION, locks)):
            operations.append(Create(f"{ROOT}/{number}"))
            operations.append(Create(f"{ROOT}/{number}/holder__lock__", ephemeral=True, sequence=True))
        client.transaction(*operations)


def _time_writes(client: Any, duration: float) -> float:
    """Write for `duration` seconds. Return the duration of the longest write in ms."""
    max_seconds = 0.0
    end = time.perf_counter() + duration
    while (started := time.perf_counter()) < end:
        client.set(ROOT, b"")
        max_seconds = max(max_seconds, time.perf_counter() - started)
    return max_seconds * 1000


def _time_scrapes(url: str, locks: int, duration: float) -> float:
    """Scrape for `duration` seconds. Return the duration of the longest scrape in ms."""
    max_seconds = 0.0
    end = time.perf_counter() + duration
    while (started := time.perf_counter()) < end:
        with urlopen(url, timeout=SCRAPE_TIMEOUT) as response:
            text = response.read().decode()
        max_seconds = max(max_seconds, time.perf_counter() - started)
        if f'coord_locks_held{{subtree="/"}} {locks}\n' not in text:
            raise LoadError(f"the metrics do not show {locks} held locks")
        time.sleep(SCRAPE_PAUSE)
    return max_seconds * 1000


if __name__ == "__main__":
    main()
