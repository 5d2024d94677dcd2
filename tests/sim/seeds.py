"""Run new seeds of the simulator for a given time, on all cores: `python -m tests.sim.seeds --minutes 10`.

Exits with 1 if a seed fails.
"""

import os
import secrets
import sys
import time
from collections import Counter, deque
from concurrent.futures import Future, ProcessPoolExecutor
from typing import NamedTuple

import click

from tests.sim.run import run_seed

RECIPES_EVERY = 7
"""One seed in this many tests only the client library. No kind of seed has this period, so each kind is still run."""


class Outcome(NamedTuple):
    command: str
    """Command that repeats the run."""

    failure: str | None


def try_seed(seed: int) -> Outcome:
    recipes_only = seed % RECIPES_EVERY == 0
    result = run_seed(seed, recipes_only=recipes_only)
    command = f"python -m tests.sim --seed {seed}" + (" --recipes" if recipes_only else "")
    return Outcome(command, result.failure)


@click.command(help=__doc__)
@click.option("--minutes", type=click.FloatRange(min=0), default=3.0, show_default=True, help="Time for new seeds.")
@click.option("--first", type=click.IntRange(min=0), help="First seed.  [default: a random one]")
@click.option("--processes", type=click.IntRange(min=1), default=os.cpu_count(), help="[default: one for each core]")
def main(minutes: float, first: int | None, processes: int) -> None:
    first = secrets.randbelow(10**9) if first is None else first
    click.echo(f"seeds from {first} on, for {minutes:g} minutes")
    ends_at = time.monotonic() + 60 * minutes
    totals: Counter[str] = Counter()
    with ProcessPoolExecutor(processes) as pool:
        seed = first + 3 * processes  # seeds take different times, so each process has more than one in stock
        running: deque[Future[Outcome]] = deque(pool.submit(try_seed, number) for number in range(first, seed))
        while running:
            totals[report(running.popleft().result())] += 1
            if time.monotonic() < ends_at:
                running.append(pool.submit(try_seed, seed))
                seed += 1
    click.echo(f"{totals['passed']} passed, {totals['failed']} failed")
    sys.exit(1 if totals["failed"] else 0)


def report(outcome: Outcome) -> str:
    """Print a failure. Return "passed" or "failed"."""
    if outcome.failure is None:
        return "passed"
    click.echo(f"FAILED: {outcome.command}\n  {outcome.failure}")
    return "failed"


if __name__ == "__main__":
    main()
