"""Run new seeds of the simulator on all cores: `python -m tests.sim.seeds --minutes 10`, or `--seeds 3000`.

Exits with 1 if a seed fails.
"""

import os
import secrets
import sys
import time
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from itertools import count, islice, takewhile
from random import Random
from typing import NamedTuple

import click

from tests.sim.generator.swarm import draw
from tests.sim.options import command_for, print_totals, time_option, workloads_option
from tests.sim.run import DEFAULT_DURATION, run_seed

RECIPES_EVERY = 7
"""One seed in this many tests only the client library, unless the workloads are chosen. No kind of seed has this
period, so each kind is still run."""

DEFAULT_MINUTES = 3.0


class Outcome(NamedTuple):
    command: str
    """Command that repeats the run."""

    failure: str | None
    figures: dict[str, int]
    reached: dict[str, int]
    """These three are the fields of `RunResult`."""


def try_seed(seed: int, duration: float = DEFAULT_DURATION, workloads: Sequence[str] = ()) -> Outcome:
    recipes_only = seed % RECIPES_EVERY == 0 and not workloads
    result = run_seed(seed, duration, recipes_only=recipes_only, workloads=workloads)
    command = command_for(seed, duration, recipes_only=recipes_only, workloads=workloads)
    return Outcome(command, result.failure, result.figures, result.reached)


def members_of(seed: int, duration: float) -> int | None:
    """Return the number of members with which a seed starts; None if it tests only the client library."""
    return draw(seed, duration, Random(seed))[0].members if seed % RECIPES_EVERY else None


@click.command(help=__doc__)
@click.option(
    "--minutes",
    type=click.FloatRange(min=0),
    help=f"Time for new seeds.  [default: {DEFAULT_MINUTES:g} without --seeds]",
)
@click.option("--seeds", "limit", type=click.IntRange(min=1), help="Number of seeds.  [default: no limit]")
@click.option("--first", type=click.IntRange(min=0), help="First seed.  [default: a random one]")
@click.option("--processes", type=click.IntRange(min=1), default=os.cpu_count(), help="[default: one for each core]")
@click.option("--members", type=click.Choice(["1", "3", "5"]), help="Skip seeds with another number of first members.")
@time_option
@workloads_option
def main(
    *,
    minutes: float | None,
    limit: int | None,
    first: int | None,
    processes: int,
    members: str | None,
    duration: float,
    workloads: tuple[str, ...] | None,
) -> None:
    first = secrets.randbelow(10**9) if first is None else first
    chosen = (seed for seed in count(first) if members is None or members_of(seed, duration) == int(members))
    seeds: Iterator[int] = islice(chosen, limit)
    if minutes is not None or limit is None:
        ends_at = time.monotonic() + 60 * (DEFAULT_MINUTES if minutes is None else minutes)
        seeds = takewhile(lambda seed: seed == first or time.monotonic() < ends_at, seeds)
    click.echo(f"seeds from {first} on")
    totals, figures, reached = Counter[str](), Counter[str](), Counter[str]()
    with ProcessPoolExecutor(processes) as pool:
        started = (pool.submit(try_seed, seed, duration, workloads or ()) for seed in seeds)
        running = deque(islice(started, 3 * processes))  # seeds take different times, so each process has some in stock
        while running:
            outcome = running.popleft().result()
            running.extend(islice(started, 1))
            totals[report(outcome)] += 1
            figures.update(outcome.figures)
            reached.update(outcome.reached)
    print_totals(figures, reached)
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
