"""Tables of `python -m tests.bench.trace`."""

from collections.abc import Iterator, Mapping

from rich.table import Column, Table

from tests.bench.trace.cluster import TurnTrace
from tests.bench.trace.steps import FSYNC, NETWORK, WORK, WriteTrace


def write_table(role: str, trace: WriteTrace) -> Table:
    """Return the steps of a write. `role`: that of the client's server."""
    table = Table(
        "step",
        "kind",
        Column("median", justify="right"),
        Column("typical", justify="right"),
        title=f"one write at a time, in µs; role of the client's server: {role}",
        caption=f"{trace.traced:,} of {trace.writes:,} writes traced; typical: mean of the writes near p50; medians do "
        "not add up to p50; busy: rest of the previous turn",
    )
    for step in trace.steps:
        table.add_row(step.name, step.kind, f"{step.median_us:,.0f}", f"{step.typical_us:,.0f}")
    table.add_section()
    by_kind = {kind: [step for step in trace.steps if step.kind == kind] for kind in (WORK, NETWORK, FSYNC)}
    for kind, steps in (by_kind | {"all": trace.steps}).items():
        medians, typical = sum(step.median_us for step in steps), sum(step.typical_us for step in steps)
        table.add_row("sum", kind, f"{medians:,.0f}", f"{typical:,.0f}")
    table.add_row("p50 at the client", "", f"{trace.p50_us:,.0f}", "", style="bold")
    return table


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
