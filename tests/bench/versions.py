"""`python -m tests.bench.versions REVISION`: compare the speed of this version of coord with an older one.

Three servers of each version run the same load at the same time, so that other activity on the machine affects both.
The CPU time of the servers per operation is compared: unlike the number of operations per second, it does not
depend on how the system divides the processors between the two. A ratio above 1 means that this version is faster.

Each round starts new servers. The same version differs by up to 10 % from one start to the next, because the addresses
of its data and the order of its dictionaries are random.
"""

import contextlib
import json
import math
import multiprocessing
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from multiprocessing.pool import Pool
from pathlib import Path

import click

from coord.cli.bench.load import LoadError
from coord.cli.bench.scenario import Scenario, run_scenario
from coord_protocol.address import Address
from tests.bench.compare import machine, tell
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord
from tests.platform.processes import cpu_of

REPOSITORY = Path(__file__).parents[2]
WARMUP = 1.0  # seconds before each measurement
LOADS = {
    "set": Scenario("set", 64, 1),
    "set, one session": Scenario("set", 1, 1),
    "set, pipelined": Scenario("set", 16, 64),
    "create": Scenario("create", 64, 1),
    "get": Scenario("get", 64, 1),
    "get, one session": Scenario("get", 1, 1),
    "get, pipelined": Scenario("get", 16, 64),
    "90 % get, 10 % set": Scenario("90/10", 64, 1),
    "sync + get": Scenario("sync+get", 64, 1),
}
CALLERS = [f"{client} {what}" for client in ("trio", "asyncio", "threads") for what in ("get", "set", "hand-off")]
"""Loads of `tests.bench.callers`. For these, the CPU time of the client library is compared."""


class Checkout(Coord):
    """coord from a checkout of the repository."""

    def __init__(self, checkout: Path) -> None:
        path = os.pathsep.join([str(checkout), str(checkout / "client")])
        # -P: the working directory is not searched for modules
        self.run_module = ("env", f"PYTHONPATH={path}", sys.executable, "-P", "-m")
        self.program = (*self.run_module, "coord", "serve")


@click.command()
@click.argument("revision")
@click.option("--rounds", type=click.IntRange(2, 100), default=6, show_default=True, help="Measurements of each load.")
@click.option("--duration", type=click.FloatRange(1, 60), default=4.0, show_default=True, help="Seconds of each.")
@click.option("--load", "loads", type=click.Choice([*LOADS, *CALLERS]), multiple=True, help="Repeatable.")
@click.option("--client", is_flag=True, help="Run the loads for the client library, not those for the servers.")
def main(*, revision: str, rounds: int, duration: float, loads: Sequence[str], client: bool) -> None:
    """Compare this version with the git revision REVISION, for example `HEAD~10`. Takes about 10 minutes.

    REVISION itself as the current version gives the noise of the measurement.
    """
    loads = loads or (CALLERS if client else list(LOADS))
    try:
        with checkout(revision) as old, multiprocessing.get_context("spawn").Pool(2) as pool:
            ratios = [compare(pool, old, loads, duration, ours_first=number % 2 == 0) for number in range(rounds)]
    except LoadError as error:
        raise click.ClickException(str(error)) from None
    click.echo(f"| load | CPU time per operation, {revision} / this version |")
    click.echo("|---|---|")
    for name, measured in zip(loads, zip(*ratios, strict=True), strict=True):
        error_of_mean = statistics.stdev(measured) / math.sqrt(rounds)
        click.echo(f"| {name} | {statistics.mean(measured):.2f} ± {error_of_mean:.2f} |")
    click.echo(f"\nMeans of {rounds} rounds, both versions under load at the same time; {machine()}.")


@contextlib.contextmanager
def checkout(revision: str) -> Iterator[Path]:
    """Check out a revision of this repository for the duration of the `with` block."""
    with tempfile.TemporaryDirectory(prefix="coord-version-") as directory:
        clone = ["clone", "-q", "--no-checkout", str(REPOSITORY), directory]
        for command in (clone, ["-C", directory, "checkout", "-q", revision]):
            made = subprocess.run(["git", *command], capture_output=True, text=True, check=False)
            if made.returncode:
                raise LoadError(f"cannot check out {revision}: {made.stderr.strip()}")
        yield Path(directory)


def compare(pool: Pool, old: Path, loads: Sequence[str], duration: float, *, ours_first: bool) -> list[float]:
    """Start both versions, and return the ratio for each load: the old version's CPU time per operation, divided
    by this version's."""
    ratios = []
    with Ensemble(Checkout(REPOSITORY)) as ours, Ensemble(Checkout(old)) as theirs:
        ensembles = (ours, theirs) if ours_first else (theirs, ours)
        for ensemble in ensembles:
            ensemble.start()
            ensemble.await_all()
        for name in loads:
            jobs = [(leader_first(ensemble), ensemble.kind, ensemble.pids, name, duration) for ensemble in ensembles]
            first, second = pool.starmap(measure_cpu_time, jobs, chunksize=1)
            new_time, old_time = (first, second) if ours_first else (second, first)
            ratios.append(old_time / new_time)
            tell(f"{name}: {new_time * 1e6:.1f} µs per operation, {old_time * 1e6:.1f} µs in the old version")
    return ratios


def leader_first(ensemble: Ensemble) -> list[Address]:
    """Return the addresses of the servers. A single session uses the first, and costs 20 % more at a follower."""
    return sorted(ensemble.addresses, key=ensemble.kind.is_leading, reverse=True)


def measure_cpu_time(
    addresses: Sequence[Address], version: Checkout, pids: Sequence[int], load: str, duration: float
) -> float:
    """Run a load. Returns the CPU time per answered operation in seconds: of the servers `pids`, or of the
    client."""
    if load in CALLERS:
        command = [*version.run_module, "tests.bench.callers", *load.split(), str(addresses[0]), str(duration)]
        return float(json.loads(subprocess.check_output(command, timeout=duration + 60))["cpu_us"]) / 1e6
    measured = run_scenario(
        addresses, LOADS[load], warmup=WARMUP, duration=duration, meter=lambda: sum(cpu_of(pid) for pid in pids)
    )
    return measured.metered / measured.latencies.count


if __name__ == "__main__":
    main()
