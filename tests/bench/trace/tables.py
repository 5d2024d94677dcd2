"""Tables of `python -m tests.bench.trace`."""

from collections.abc import Iterator, Mapping, Sequence

from rich.table import Column, Table

from tests.bench.trace.cluster import TurnTrace
from tests.bench.trace.steps import FSYNC, NETWORK, WORK, Step, Trace


def steps_table(title: str, trace: Trace) -> Table:
    """Return the steps of a write or of a hand-off."""
    table = Table(
        "step",
        "kind",
        *(Column(header, justify="right") for header in ("median", "typical", "floor", "excess")),
        title=f"{title}; in ms",
        caption=f"{trace.traced:,} of {trace.writes:,} traced; typical: mean of those near p50; excess: typical minus "
        "floor; medians do not add up to p50; busy: rest of the previous turn",
    )
    for step in trace.steps:
        table.add_row(step.name, step.kind, *_sums([step]))
    table.add_section()
    by_kind = {kind: [step for step in trace.steps if step.kind == kind] for kind in (WORK, NETWORK, FSYNC)}
    for kind, steps in (by_kind | {"all": trace.steps}).items():
        table.add_row("sum", kind, *_sums(steps))
    table.add_row("p50 at the client", "", f"{trace.p50_ms:.2f}", style="bold")
    return table


def _sums(steps: Sequence[Step]) -> list[str]:
    typical, floor = sum(step.typical_ms for step in steps), sum(step.floor_ms for step in steps)
    return [f"{ms:.2f}" for ms in (sum(step.median_ms for step in steps), typical, floor, typical - floor)]


def turn_tables(trace: TurnTrace, operations: int) -> Iterator[Table]:
    """Yield the CPU time by phase, and the counts."""
    cpu, counts = {}, {}
    for role, profile in (("leader", trace.leader), ("a follower", trace.follower)):
        cpu[f"{role}\nper turn"] = profile.cpu_us_per_turn
        cpu[f"{role}\nper op."] = profile.cpu_us_per_operation
        if trace.commits:
            counts[f"{role}\nper commit"] = profile.per_commit
        counts[f"{role}\nper op."] = profile.per_operation
    yield _table("CPU time by phase, in µs", cpu)
    yield _table(
        f"counts, at {operations / trace.commits:,.1f} operations per commit" if trace.commits else "counts", counts
    )


def _table(title: str, columns: Mapping[str, Mapping[str, float]]) -> Table:
    table = Table("", *(Column(header, justify="right") for header in columns), title=title)
    for name in next(iter(columns.values())):
        table.add_row(name.replace("_", " "), *(f"{column[name]:,.2f}" for column in columns.values()))
    return table
