"""Add up the marks of servers by phase of a turn, and count what a commit needs."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from coord.cli.bench.load import LoadError
from tests.bench.trace.marks import Count, Phase, Span
from tests.bench.trace.threads import thread_statistics

SYSTEM_CALLS: Final = {
    Count.EPOLL: "epoll_calls",
    Count.READ: "receive_calls",
    Count.WRITE: "send_calls",
    Count.DISK: "disk_calls",
}
WAKE_UPS: Final = "wake_ups"
PREEMPTIONS: Final = "preemptions"
OTHER_THREADS: Final = "other_threads"

Totals = Counter[int | str]
"""Nanoseconds of CPU time by `Phase` and for OTHER_THREADS; numbers by `Count` and for WAKE_UPS and PREEMPTIONS."""


@dataclass(frozen=True, slots=True)
class Profile:
    """Costs on one server. Operations and commits are those of the whole cluster."""

    cpu_us_per_turn: dict[str, float]
    cpu_us_per_operation: dict[str, float]
    per_commit: dict[str, float]
    """Empty for a load without writes."""
    per_operation: dict[str, float]


def kernel_totals(pid: int) -> Totals:
    """Return the context switches of a process since its start, and the CPU time outside its main thread."""
    threads = thread_statistics(pid)
    return Totals(
        {WAKE_UPS: threads.wake_ups, PREEMPTIONS: threads.preemptions, OTHER_THREADS: threads.other_threads_ns}
    )


def marked_totals(marks: Iterable[tuple[int, int, int]], span: Span) -> Totals:
    """Return the totals of the phases that begin in `span`."""
    totals = Totals()
    phase = since = 0
    for kind, time, cpu in marks:
        if phase and not time:
            totals[kind] += 1
        elif time >= span.begin:
            if phase:
                totals[phase] += cpu - since
            if time >= span.end:
                break
            phase, since = kind, cpu
    return totals


def profile_of(servers: Sequence[Totals], operations: int, commits: int) -> Profile:
    """Return the mean costs of these servers. Raises `LoadError`."""
    totals = sum(servers, Totals())
    if not operations or not totals[Count.TURN]:
        raise LoadError("the measurement contains no operation or no turn: use a longer --duration")
    cpu = {phase.name.lower(): totals[phase] for phase in Phase} | {OTHER_THREADS: totals[OTHER_THREADS]}
    cpu["total"] = sum(cpu.values())
    calls = {name: totals[count] for count, name in SYSTEM_CALLS.items()}
    counts = {
        "turns": totals[Count.TURN],
        "system_calls": sum(calls.values()),
        **calls,
        **{name: totals[name] for name in (WAKE_UPS, PREEMPTIONS)},
        "thread_hand_overs": totals[Count.HAND_OVER],
    }
    return Profile(
        _divided(cpu, 1000 * totals[Count.TURN]),
        _divided(cpu, 1000 * operations * len(servers)),
        _divided(counts, commits * len(servers)) if commits else {},
        _divided(counts, operations * len(servers)),
    )


def _divided(values: dict[str, int], divisor: int) -> dict[str, float]:
    return {name: round(value / divisor, 4) for name, value in values.items()}
