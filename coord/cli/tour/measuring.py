"""Measure success, latency, stale reads and lost writes, for each choice and each state of the network.

Each member has one client, which writes to its own znode and reads the znodes of all clients. All clients run in one
process, so the tour knows which writes were acknowledged before a read began.
"""

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from itertools import cycle
from statistics import median
from typing import Final, NamedTuple

import trio

from coord.cli.tour.choices import CHOICES, Choice
from coord.testing.local.cluster import LocalCluster
from coord_client import Client, connect
from coord_protocol.errors import CoordError

REQUEST_TIMEOUT: Final = 1.0  # seconds; a request without a reply until then has failed
PAUSE: Final = 0.01  # seconds between requests, so that clients do not measure how they wait for each other
CONNECT_TIMEOUT: Final = 20.0  # seconds; a server without a leader accepts read-only clients only after a few seconds
CONVERGENCE_TIMEOUT: Final = 20.0  # seconds after which writes that are still missing count as lost


class Plan(NamedTuple):
    """The measurements that a tour makes."""

    delays: Sequence[float]
    """Link delays in seconds. All measurements are repeated for each delay."""
    seconds: float
    """Duration of the measurement of one choice in one state of the network."""
    includes_no_leader: bool
    """Whether to measure also without a leader."""


FULL: Final = Plan(delays=(0.0, 0.05), seconds=4.0, includes_no_leader=True)
QUICK: Final = Plan(delays=(0.0,), seconds=0.7, includes_no_leader=False)


@dataclass(slots=True)
class Requests:
    """Outcomes of requests of one kind."""

    sent: int = 0
    latencies: list[float] = field(default_factory=list)
    """Latency of each successful request, in seconds."""

    @contextmanager
    def timed(self) -> Iterator[None]:
        """Count and time the request that is sent in this scope.

        The request counts as failed after a `CoordError` or after `REQUEST_TIMEOUT`. The scope raises no exception for
        either.
        """
        self.sent += 1
        begin = trio.current_time()
        with trio.move_on_after(REQUEST_TIMEOUT), suppress(CoordError):
            yield
            self.latencies.append(trio.current_time() - begin)

    @property
    def success(self) -> float:
        """Fraction of the requests that succeeded."""
        return len(self.latencies) / self.sent

    @property
    def median(self) -> float | None:
        """Median latency in seconds, or None without a successful request."""
        return median(self.latencies) if self.latencies else None


@dataclass(slots=True)
class Result:
    """Measurements of one client for one choice."""

    choice: str
    place: str
    """Situation of the client's server: "healthy", "minority", "majority" or "no leader"."""
    delay: float
    """Delay of each link in seconds."""
    writes: Requests = field(default_factory=Requests)
    reads: Requests = field(default_factory=Requests)
    stale: int = 0
    """Number of reads that lacked a write which had been acknowledged to any client before they began."""
    lost: int = 0
    """Number of acknowledged writes, at any member, that were missing after the partition."""
    convergence: float = 0.0
    """Seconds from the end of the partition until each client could read all acknowledged writes."""

    @property
    def stale_share(self) -> float:
        """Fraction of the successful reads that were stale."""
        return self.stale / max(1, len(self.reads.latencies))


class Tour:
    """Runs the measurements of a plan on a cluster of three that was created with a `Network`."""

    def __init__(self, cluster: LocalCluster, plan: Plan) -> None:
        self._cluster = cluster
        self._plan = plan
        self._acknowledged = {choice: dict.fromkeys(map(choice.path, cluster.members), 0) for choice in CHOICES}
        """Number of acknowledged writes by choice and znode."""

    async def run(self) -> AsyncIterator[list[Result]]:
        """Yield the results of each state of the network."""
        network, members = self._cluster.network, self._cluster.members
        async with connect(self._cluster.servers) as client:
            for choice in CHOICES:
                await choice.prepare(client, members)
        for delay in self._plan.delays:
            network.delay(delay)
            # The clients that are compared use followers, as most clients do. At the leader, writes are faster.
            leader = await self._cluster.leader()
            alone, other = (member for member in members if member != leader)
            yield await self._measure(delay, {other: "healthy"})
            network.isolate(alone)
            yield await self._measure(delay, {alone: "minority", other: "majority"})
            if self._plan.includes_no_leader:
                network.partition(*([member] for member in members))
                yield await self._measure(delay, {other: "no leader"})

    async def _measure(self, delay: float, places: Mapping[int, str]) -> list[Result]:
        """Measure all choices, then end the partition and wait until all members have all writes.

        `places` has the `Result.place` of each member whose results are returned. The clients of the other members also
        write and read.
        """
        async with AsyncExitStack() as stack:
            clients = {
                member: await stack.enter_async_context(
                    connect(self._cluster.address(member), read_only=True, connect_timeout=CONNECT_TIMEOUT)
                )
                for member in self._cluster.members
            }
            results = {}
            for choice in CHOICES:
                of_choice = {member: Result(choice.name, places.get(member, ""), delay) for member in clients}
                async with trio.open_nursery() as nursery:
                    for member, client in clients.items():
                        nursery.start_soon(self._load, choice, member, client, of_choice[member])
                results[choice] = [of_choice[member] for member in places]
            self._cluster.network.heal()
            async with trio.open_nursery() as nursery:
                for choice, observed in results.items():
                    nursery.start_soon(self._converge, choice, list(clients.values()), observed)
        return [result for observed in results.values() for result in observed]

    async def _load(self, choice: Choice, member: int, client: Client, result: Result) -> None:
        """For the plan's duration, write to this member's znode, and read the znodes of all members in turn."""
        acknowledged, own = self._acknowledged[choice], choice.path(member)
        end = trio.current_time() + self._plan.seconds
        for path in cycle(acknowledged):
            with result.writes.timed():
                await choice.write(client, own, acknowledged[own] + 1)
                acknowledged[own] += 1
            expected = acknowledged[path]
            with result.reads.timed():
                value = await choice.read(client, path)
                result.stale += value < expected
            await trio.sleep(PAUSE)
            if trio.current_time() > end:
                break

    async def _converge(self, choice: Choice, clients: Sequence[Client], results: Sequence[Result]) -> None:
        """Wait until each client reads all acknowledged writes, and record the time and the lost writes in
        `results`."""
        begin = trio.current_time()
        missing = dict(self._acknowledged[choice])

        async def wait(path: str, count: int) -> None:
            for client in clients:
                missing[path] = count
                while missing[path] > 0:
                    with suppress(CoordError):
                        missing[path] = count - await choice.read(client, path)
                    await trio.sleep(PAUSE)

        with trio.move_on_after(CONVERGENCE_TIMEOUT):
            async with trio.open_nursery() as nursery:
                for path, count in self._acknowledged[choice].items():
                    nursery.start_soon(wait, path, count)
        for result in results:
            result.lost = sum(max(0, count) for count in missing.values())
            result.convergence = trio.current_time() - begin
