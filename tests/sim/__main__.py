"""`python -m tests.sim`: run seeds in the simulator, and reduce a failing one to the faults that it needs."""

import json
import sys
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict
from functools import partial

import click

from coord.cli.common.parameters import Parsed
from tests.sim.options import command_for, print_totals, time_option, workloads_option
from tests.sim.run import RunResult, run_seed
from tests.sim.shrink import only, shrink

PROGRESS_EVERY = 2.0
"""Seconds of real time between two lines of progress."""

SEEDS = 20
"""Default number of seeds: about ten seconds."""


def parse_positions(text: str) -> frozenset[int]:
    """Parse positions in the list of a seed's faults, such as `1,4,7`; `none` for none of them."""
    words = [] if text == "none" else text.split(",")
    if not all(word.isdigit() for word in words):
        raise ValueError(f"{text!r} is not a list of positions such as 1,4,7")
    return frozenset(map(int, words))


@click.command()
@click.option("--seed", type=click.IntRange(min=0), help="First seed.  [default: the current time in seconds]")
@click.option(
    "--seeds", "count", type=click.IntRange(min=1),
    help=f"Number of seeds.  [default: 1 with --seed, else {SEEDS}]",
)  # fmt: skip
@time_option
@workloads_option
@click.option(
    "--faults",
    type=Parsed("LIST", parse_positions),
    help="Keep only the faults at these positions. Requires a single seed.",
)
@click.option(
    "--shrink/--no-shrink", "shrinks", default=True, help="Reduce a failing seed to the faults that it needs."
)
@click.option("--recipes", "recipes_only", is_flag=True, help="Test only the client library: one recipe for each seed.")
@click.option("--verbose", is_flag=True, help="Print all events. Requires a single seed.")
@click.option("--json", "as_json", is_flag=True, help="Print one line of JSON per seed.")
def main(
    *,
    seed: int | None,
    count: int | None,
    duration: float,
    workloads: tuple[str, ...] | None,
    faults: frozenset[int] | None,
    shrinks: bool,
    recipes_only: bool,
    verbose: bool,
    as_json: bool,
) -> None:
    """Simulate clusters under faults: the real code of servers and clients in virtual time, with all results checked.

    The same seed always gives the same run. Exits with 1 if any seed broke a rule.
    """
    first = int(time.time()) if seed is None else seed
    count = count or (SEEDS if seed is None else 1)
    if count > 1 and (verbose or faults is not None):
        raise click.UsageError(f"{'--verbose' if verbose else '--faults'} is for one seed: give --seed N alone")
    chosen = workloads or ()
    report = _Report(
        first, count, as_json, partial(command_for, duration=duration, recipes_only=recipes_only, workloads=chosen)
    )
    for number in range(first, first + count):
        outcome = run_seed(
            number,
            duration,
            write=click.echo if verbose else None,
            keep=list if faults is None else only(faults),
            recipes_only=recipes_only,
            workloads=chosen,
        )
        report.add(outcome, faults)
        if outcome.failure is not None and shrinks and faults is None:
            kept, smaller = shrink(outcome, duration, report.on_progress, recipes_only=recipes_only, workloads=chosen)
            report.add_smaller(smaller, kept)
    report.finish()
    if report.failed:
        sys.exit(1)


class _Report:
    """Prints the results, as text or as JSON."""

    def __init__(self, first: int, total: int, as_json: bool, command: Callable[[int], str]) -> None:
        """`command` returns the command that repeats the run of a seed."""
        self._command_for = command
        self.failed: list[int] = []
        self._first = first
        self._total = total
        self._as_json = as_json
        self._simulated = 0.0
        self._figures: Counter[str] = Counter()
        self._reached: Counter[str] = Counter()
        self._started = self._printed_at = time.monotonic()

    def add(self, outcome: RunResult, faults: frozenset[int] | None) -> None:
        seed = outcome.seed
        self._simulated += outcome.simulated
        self._figures.update(outcome.figures)
        self._reached.update(outcome.reached)
        if outcome.failure is not None:
            self.failed.append(seed)
        if self._as_json:
            self._print_json(outcome, faults)
        elif outcome.failure is not None:
            click.echo(f"seed {seed} FAILED after {outcome.simulated:.1f} s: {outcome.failure}")
            click.echo(f"  again: {self._repro(seed, faults)}")
        elif self._total == 1:
            profile = outcome.profile
            workloads = ", ".join(dict.fromkeys(profile.workloads))
            click.echo(
                f"seed {seed}: all well. {profile.members} members, {profile.clients} clients ({workloads}),"
                f" {len(outcome.faults)} faults; trace {outcome.digest}"
            )
        elif time.monotonic() >= self._printed_at + PROGRESS_EVERY:
            self._printed_at = time.monotonic()
            click.echo(f"{seed - self._first + 1} of {self._total} seeds, {len(self.failed)} failed, {self._speed()}")

    def add_smaller(self, outcome: RunResult, kept: frozenset[int]) -> None:
        if self._as_json:
            self._print_json(outcome, kept)
            return
        click.echo(f"  enough: {self._repro(outcome.seed, kept)}")
        for fault in outcome.faults:
            click.echo(f"    {fault}")
        click.echo(f"  breaks: {outcome.failure}")

    def on_progress(self, line: str) -> None:
        if not self._as_json:
            click.echo(f"  {line}")

    def finish(self) -> None:
        if self._as_json:
            return
        verdict = f"{len(self.failed)} FAILED: {self.failed}" if self.failed else "all well"
        click.echo(f"seeds {self._first} to {self._first + self._total - 1}: {verdict}; {self._speed()}")
        print_totals(self._figures, self._reached)

    def _speed(self) -> str:
        elapsed = max(time.monotonic() - self._started, 1e-9)
        rate = self._simulated / elapsed
        return f"{self._simulated:,.0f} s simulated in {elapsed:.1f} s, {rate:.0f} × real time"

    def _print_json(self, outcome: RunResult, faults: frozenset[int] | None) -> None:
        fields = {
            "seed": outcome.seed,
            "failure": outcome.failure,
            "again": self._repro(outcome.seed, faults),
            "trace": outcome.digest,
            "simulated": round(outcome.simulated, 3),
            "profile": asdict(outcome.profile),
            "faults": [{"kind": type(fault).__name__, **asdict(fault)} for fault in outcome.faults],
            "figures": outcome.figures,
            "reached": outcome.reached,
        }
        click.echo(json.dumps(fields))

    def _repro(self, seed: int, faults: frozenset[int] | None) -> str:
        line = self._command_for(seed)
        if faults is not None:
            line += f" --faults {','.join(str(position) for position in sorted(faults)) or 'none'}"
        return line


if __name__ == "__main__":
    main()
