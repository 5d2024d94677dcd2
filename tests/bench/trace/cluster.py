"""Start a temporary cluster of traced servers, load it, and evaluate its marks."""

import signal
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from time import perf_counter_ns
from typing import Final

from coord.cli.bench.load import LoadError, LoadResult
from coord.cli.bench.scenario import Scenario, run_scenario
from coord.cli.bench.workloads import Template, Workload
from coord.testing.local.ports import NoFreePorts
from coord_protocol.address import Address
from tests.bench.ensembles import SIZE, Ensemble, Layout
from tests.bench.kinds import Coord
from tests.bench.locks import pass_lock
from tests.bench.places import Place
from tests.bench.trace.marks import Count, Span, read_marks
from tests.bench.trace.phases import Profile, Totals, kernel_totals, marked_totals, profile_of
from tests.bench.trace.steps import Timeline, Trace, Write, trace_of, writes_of

PROGRAM: Final = (sys.executable, "-m", "tests.bench.trace.server")


@dataclass(frozen=True, slots=True)
class TurnTrace:
    commits: int
    """Number of times that the leader's commit index advanced; 0 for a load without writes."""
    leader: Profile
    follower: Profile


class Traced(Coord):
    """coord's servers with marks. `mode`: the first argument of PROGRAM."""

    def __init__(self, mode: str) -> None:
        self._mode = mode

    def command(self, layout: Layout, number: int) -> list[str]:
        flags = super().command(layout, number)[len(self.program) :]
        return [*PROGRAM, self._mode, str(_marks(layout, number)), *flags]


def _marks(layout: Layout, number: int) -> Path:
    return layout.directory / f"{number}.marks"


@contextmanager
def _running(mode: str, place: Place) -> Iterator[tuple[Ensemble, list[int]]]:
    """Yield the ensemble, and the numbers of its servers with the leader first. Raises `LoadError`."""
    # Without these handlers, the servers would outlive this process.
    handlers = {each: signal.signal(each, signal.default_int_handler) for each in (signal.SIGTERM, signal.SIGHUP)}
    try:
        with Ensemble(Traced(mode), place=place) as ensemble:
            ensemble.start()
            ensemble.await_all()
            leader = ensemble.leader()
            yield ensemble, sorted(range(SIZE), key=lambda number: number != leader)
    except (NoFreePorts, OSError) as error:
        raise LoadError(f"cannot run a local cluster: {error}") from None
    finally:
        for each, handler in handlers.items():
            signal.signal(each, handler)


def _finish(ensemble: Ensemble, numbers: Sequence[int]) -> list[Iterator[tuple[int, int, int]]]:
    """Stop the servers, the leader first, and return their marks in that order. Raises `LoadError`."""
    if ensemble.leader() != numbers[0]:
        raise LoadError("the leader changed during the measurement: try again on an idle machine")
    for group in numbers[:1], numbers[1:]:
        for number in group:
            ensemble.signal(number, signal.SIGTERM)
        for number in group:
            if code := ensemble.wait(number):
                raise LoadError(f"server {number + 1} ended with exit code {code}: {ensemble.log_tail(number)}")
    return [read_marks(_marks(ensemble.layout, number)) for number in numbers]


def trace_write(place: Place, scenario: Scenario, warmup: float, duration: float) -> dict[str, Trace]:
    """Trace one write at a time. The result's keys are the roles of the client's server. Raises `LoadError`."""
    delays = place.probe()
    with _running("write", place) as (ensemble, numbers):
        starts = [_starts(ensemble.addresses[number], scenario, warmup, duration) for number in numbers[:2]]
        servers = [Timeline(marks) for marks in _finish(ensemble, numbers)]
    return {
        role: trace_of(writes_of(times, server), servers, delays)
        for role, times, server in zip(("leader", "follower"), starts, servers, strict=False)
    }


def trace_lock(place: Place, duration: float) -> dict[str, Trace]:
    """Trace the hand-offs of a lock. The result's keys are the roles of the servers of the two holders. Raises
    `LoadError`."""
    delays = place.probe()
    with _running("write", place) as (ensemble, numbers):
        holdings = pass_lock(ensemble, duration)
        servers = [Timeline(marks) for marks in _finish(ensemble, numbers)]
    by_number = dict(zip(numbers, servers, strict=True))
    by_roles = defaultdict(list)
    for old, new in pairwise(holdings):
        roles = " → ".join("leader" if each.server == numbers[0] else "follower" for each in (old, new))
        span = Span(old.at_ns, new.at_ns)
        by_roles[roles].append(Write(span, old.release, by_number[old.server], by_number[new.server]))
    return {roles: trace_of(by_roles[roles], servers, delays, is_hand_off=True) for roles in sorted(by_roles)}


class Timed:
    """A workload that appends the time at which each request starts to a list, in nanoseconds."""

    def __init__(self, workload: Workload, starts: list[int]) -> None:
        self.requests_per_operation = workload.requests_per_operation
        self._workload = workload
        self._starts = starts

    def requests(self, session: int) -> Iterator[Template]:
        for request in self._workload.requests(session):
            self._starts.append(perf_counter_ns())
            yield request


def _starts(address: Address, scenario: Scenario, warmup: float, duration: float) -> list[int]:
    """Run the load, and return the times at which its requests started after the warm-up."""
    starts: list[int] = []
    measured = run_scenario(
        [address],
        scenario,
        warmup=warmup,
        duration=duration,
        actions=[(0.0, starts.clear)],
        wrap=lambda workload: Timed(workload, starts),
    )
    if measured.errors or measured.out_of_order or measured.went_back or measured.unanswered:
        raise LoadError("writes to the local cluster failed: check that the disk of TMPDIR has room")
    return starts


def trace_turns(place: Place, scenario: Scenario, warmup: float, duration: float) -> tuple[LoadResult, TurnTrace]:
    """Profile the turns under a load. Its first session is on the leader. Raises `LoadError`."""
    times: list[int] = []
    readings: list[list[Totals]] = []

    def meter() -> float:
        times.append(perf_counter_ns())
        readings.append([kernel_totals(ensemble.pids[number]) for number in numbers])
        return 0.0

    with _running("turns", place) as (ensemble, numbers):
        addresses = [ensemble.addresses[number] for number in numbers]
        measured = run_scenario(addresses, scenario, warmup=warmup, duration=duration, meter=meter)
        leader, *followers = (
            marked_totals(marks, Span(*times)) + (last - first)
            for marks, first, last in zip(_finish(ensemble, numbers), *readings, strict=True)
        )
    operations = measured.latencies.count
    commits = 0 if scenario.mix in {"get", "sync+get", "100/0"} else leader[Count.COMMIT]
    return measured, TurnTrace(commits, *(profile_of(each, operations, commits) for each in ([leader], followers)))
