"""Options that `python -m tests.sim` and `python -m tests.sim.seeds` share."""

from collections import Counter
from collections.abc import Sequence

import click

from coord.cli.common.parameters import Parsed
from tests.sim.run import DEFAULT_DURATION, PROGRAMS, WORKLOADS


def parse_workloads(text: str) -> tuple[str, ...]:
    """Parse names of workloads or programs, such as `lock,replicated`."""
    names, known = tuple(text.split(",")), sorted([*WORKLOADS, *PROGRAMS])
    if unknown := [name for name in names if name not in known]:
        raise ValueError(f"there is no workload {unknown[0]!r}; choose from {', '.join(known)}")
    return names


time_option = click.option(
    "--time",
    "duration",
    type=float,
    default=DEFAULT_DURATION,
    show_default=True,
    help="Virtual seconds with faults, before all faults end.",
)

workloads_option = click.option(
    "--workloads",
    type=Parsed("LIST", parse_workloads),
    help="Run these workloads instead of random ones, such as lock,replicated. Everything else is drawn as usual.",
)


def command_for(seed: int, duration: float, *, recipes_only: bool, workloads: Sequence[str]) -> str:
    """Return the command that repeats a run."""
    line = f"python -m tests.sim --seed {seed}"
    if recipes_only:
        line += " --recipes"
    if workloads:
        line += f" --workloads {','.join(workloads)}"
    if duration != DEFAULT_DURATION:
        line += f" --time {duration:g}"
    return line


def print_totals(figures: Counter[str], reached: Counter[str]) -> None:
    """Print the sums of `RunResult.figures` and `RunResult.reached`. Marks `group: detail` are only counted."""
    click.echo("  done:    " + ", ".join(f"{figure:,} {name}" for name, figure in figures.items()))
    groups = Counter(name.partition(": ")[0] for name in reached if ": " in name)
    figures = Counter({name: figure for name, figure in reached.items() if ": " not in name})
    figures.update({f"kinds of {group}": count for group, count in groups.items()})
    click.echo("  reached: " + ", ".join(f"{figure:,} {name}" for name, figure in sorted(figures.items())))
