"""Start a temporary cluster of traced servers, load it, and evaluate its marks."""

import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from time import perf_counter_ns
from typing import Final

from anyio.from_thread import start_blocking_portal

from coord.cli.bench.load import LoadError, Measured
from coord.cli.bench.scenario import Scenario, run_scenario
from coord.cli.bench.workloads import Template, Workload
from coord.local.cluster import LocalCluster, MemberEnded, NoLeader
from coord.local.ports import NoFreePorts, free_ports
from coord.local.processes import end
from coord_client.host_provider import parse_hosts
from coord_protocol.address import Address
from tests.bench.trace.marks import Count, Span, read_marks
from tests.bench.trace.phases import Profile, Totals, kernel_totals, marked_totals, profile_of
from tests.bench.trace.steps import Timeline, WriteTrace, trace_of

MEMBERS: Final = 3
PROGRAM: Final = (sys.executable, "-m", "tests.bench.trace.server")
ENVIRONMENT: Final = {"COORD_PEER_SECRET": ""}
"""Links have no secret, as by default."""


@dataclass(frozen=True, slots=True)
class Member:
    address: Address
    pid: int
    marks: Path


@dataclass(frozen=True, slots=True)
class TurnTrace:
    commits: int
    """Number of times that the leader's commit index advanced; 0 for a load without writes."""
    leader: Profile
    follower: Profile


class TracedCluster(LocalCluster):
    def __init__(self, directory: Path, mode: str) -> None:
        """`mode`: the first argument of PROGRAM."""
        ports = free_ports(2 * MEMBERS)
        super().__init__(
            directory,
            ports[:MEMBERS],
            ports[MEMBERS:],
            program=lambda member: [*PROGRAM, mode, str(self._marks(member))],
        )
        self.environments = dict.fromkeys(self.members, ENVIRONMENT)

    def describe(self, member: int) -> Member:
        return Member(parse_hosts(self.address(member))[0][0], self.processes[member].pid, self._marks(member))

    async def finish(self, leader: int) -> None:
        """Stop all members, which completes their marks. Raises `LoadError` if the marks cannot be used."""
        if await self.leader() != leader:
            raise LoadError("the leader changed during the measurement: try again on an idle machine")
        await end([self.processes[leader]])  # first, so that it finds a successor at once
        await end(self.processes.values())
        for member, process in self.processes.items():
            if process.returncode:
                raise LoadError(self.exit_report(member))

    def _marks(self, member: int) -> Path:
        return self.directory / f"member-{member}.marks"


@contextmanager
def _running(mode: str) -> Iterator[tuple[list[Member], Callable[[], None]]]:
    """Yield the members, the leader first, and a function that stops them. Raises `LoadError`."""
    # The members are detached from the terminal, and would outlive this process.
    handlers = {each: signal.signal(each, signal.default_int_handler) for each in (signal.SIGTERM, signal.SIGHUP)}
    try:
        with (
            TemporaryDirectory(prefix="coord-trace-") as directory,
            start_blocking_portal("trio") as portal,
            portal.wrap_async_context_manager(TracedCluster(Path(directory), mode)) as cluster,
        ):
            portal.call(cluster.start)
            leader = portal.call(cluster.leader)
            members = sorted(cluster.members, key=lambda member: member != leader)
            yield [cluster.describe(member) for member in members], lambda: portal.call(cluster.finish, leader)
    except (MemberEnded, NoLeader, NoFreePorts, OSError) as error:
        raise LoadError(f"cannot run a local cluster: {error}") from None
    finally:
        for each, handler in handlers.items():
            signal.signal(each, handler)


def trace_write(scenario: Scenario, warmup: float, duration: float) -> dict[str, WriteTrace]:
    """Trace one write at a time. The result's keys are the roles of the client's server. Raises `LoadError`."""
    with _running("write") as (members, finish):
        direct, forwarded = (_starts(member.address, scenario, warmup, duration) for member in members[:2])
        finish()
        leader, *followers = (Timeline(read_marks(member.marks)) for member in members)
    return {
        "leader": trace_of(direct, leader, leader, followers),
        "follower": trace_of(forwarded, followers[0], leader, followers),
    }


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


def trace_turns(scenario: Scenario, warmup: float, duration: float) -> tuple[Measured, TurnTrace]:
    """Profile the turns under a load. Its first session is on the leader. Raises `LoadError`."""
    times: list[int] = []
    readings: list[list[Totals]] = []

    def meter() -> float:
        times.append(perf_counter_ns())
        readings.append([kernel_totals(member.pid) for member in members])
        return 0.0

    with _running("turns") as (members, finish):
        addresses = [member.address for member in members]
        measured = run_scenario(addresses, scenario, warmup=warmup, duration=duration, meter=meter)
        finish()
        leader, *followers = (
            marked_totals(read_marks(member.marks), Span(*times)) + (last - first)
            for member, first, last in zip(members, *readings, strict=True)
        )
    operations = measured.latencies.count
    commits = 0 if scenario.mix in {"get", "sync+get", "100/0"} else leader[Count.COMMIT]
    return measured, TurnTrace(commits, *(profile_of(each, operations, commits) for each in ([leader], followers)))
