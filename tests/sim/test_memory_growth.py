"""The memory of a server stops growing if its clients keep their data bounded.

The tests add up all objects that a simulated server can reach, so they also notice memory that no code counts. All
limits are small, so that a few rounds fill the log, the history and the caches.
"""

import gc
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from random import Random
from statistics import mean
from types import FunctionType, ModuleType

import msgspec
import pytest
import trio

from coord.core.raft.types import MemberId
from coord.core.replica.inputs import TransferLeadership
from coord.testing.sim.cluster import SimulatedCluster
from coord.testing.sim.hosts import Host
from coord.testing.sim.profile import ClusterProfile, Hardware
from coord.testing.sim.servers.server import Server
from coord.testing.sim.timing.clock import Timeline
from coord.testing.sim.timing.scheduler import virtual_time
from coord.testing.sim.trace import Trace
from coord_client import Client, Draft, Replicated
from coord_client._session.request import Request
from coord_protocol.requests import AddWatchMode, AddWatchRequest, OpCode, RemoveWatchesRequest, WatcherType
from tests.sim.generator.limits import applied

pytestmark = pytest.mark.ci

SMALL_LIMITS = {
    "core.durations.NEWEST_KEPT": 2,
    "core.frontend.subtrees.router.MAX_CACHED_ROUTES": 1,
    "core.replica.reporting.event_log.KEPT": 1,
    "core.state.history.change_history.MEMORY_BYTES": 5000,
    "core.config.MAX_HISTORY_BYTES": 2000,
    "core.state.sessions.leases.SPARE_DEADLINES": 1,
    "core.state.znodes.sizes.MAX_PENDING_PARENTS": 1,
}

CYCLES_PER_ROUND = 10


def memory_of(server: Server) -> int:
    """Return the bytes of all objects of a server's core and storage, without the simulated machine around them."""
    assert server.process is not None
    unvisited: list[object] = [server.process.parts, server.process.disk.store]
    sizes: dict[int, int] = {}
    while unvisited:
        item = unvisited.pop()
        if id(item) in sizes or isinstance(item, type | ModuleType):
            continue
        if type(item).__module__.startswith("coord.testing"):
            continue
        sizes[id(item)] = sys.getsizeof(item)
        if isinstance(item, FunctionType):
            unvisited += item.__closure__ or ()
        elif isinstance(item, msgspec.Struct):  # most of them are hidden from the garbage collector
            unvisited += msgspec.structs.astuple(item)
        elif isinstance(item, dict):  # the garbage collector skips keys that are strings
            unvisited += [*item, *item.values()]
        else:
            unvisited += gc.get_referents(item)
    return sum(sizes.values())


@asynccontextmanager
async def running(members: int, log_bytes: int) -> AsyncIterator[tuple[SimulatedCluster, Host]]:
    """Run a cluster in which `log_bytes` make a snapshot due, and are retained. Yield it with a machine for clients."""
    profile = ClusterProfile(
        seed=0,
        members=members,
        hardware=Hardware(segment_bytes=8192),
        snapshot_log_bytes=log_bytes,
        retained_log_bytes=log_bytes,
    )
    with applied(SMALL_LIMITS):
        async with virtual_time(Timeline(), profile.seed, time_limit=3600) as scheduler:
            cluster = SimulatedCluster(profile, scheduler.timeline, Random(profile.seed), Trace())
            cluster.start()
            yield cluster, cluster.add_host(1, scheduler)


@contextmanager
def unreachable_objects() -> Iterator[list[object]]:
    """Yield a list that gets, at the end of the scope, the objects that only the garbage collector could free."""
    garbage: list[object] = []
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        yield garbage
        gc.collect()
        garbage += gc.garbage
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


@dataclass
class Total:
    count: int = 0


def add_one(draft: Draft[Total]) -> None:
    draft.setdefault("all", Total()).count += 1


async def use_and_release(host: Host, client: Client, total: Replicated[Total], number: int) -> None:
    """Use a new session, locks, a lease and watches with new paths, and leave none of them behind."""
    async with host.connect([number % 3 + 1]) as visitor, visitor.lock(f"/locks/short-{number}"):
        await visitor.exists_and_watch(f"/never/{number}")
    lease = client.lock(f"/locks/long-{number}").lease(f"job-{number}")
    await lease.acquire(ttl=30)
    async with lease.take_over():
        path = f"/watched-{number}"
        await client.session.call(Request(OpCode.ADD_WATCH, AddWatchRequest(path, AddWatchMode.PERSISTENT).encode()))
        await total.update(add_one)
        await client.session.call(Request(OpCode.REMOVE_WATCHES, RemoveWatchesRequest(path, WatcherType.ANY).encode()))


async def run_round(
    cluster: SimulatedCluster, host: Host, client: Client, total: Replicated[Total], first: int
) -> None:
    """Run the cycles from number `first` on. Then change the leader, and wait until it has deleted empty containers."""
    async with trio.open_nursery() as nursery:
        for number in range(first, first + CYCLES_PER_ROUND):
            nursery.start_soon(use_and_release, host, client, total, number)
    leader = cluster.leader()
    assert leader is not None
    leader.loop.deliver(TransferLeadership())
    await trio.sleep(3)


async def test_memory_stops_growing_while_sessions_locks_and_leaders_change() -> None:
    samples = []

    async with (
        running(3, log_bytes=5000) as (cluster, host),
        host.connect([1, 2, 3]) as client,
        client.replicated("/total", Total) as total,
    ):
        for first in range(0, 25 * CYCLES_PER_ROUND, CYCLES_PER_ROUND):
            await run_round(cluster, host, client, total, first)
            samples.append(mean(map(memory_of, cluster.servers.values())))

    growth_per_cycle = (mean(samples[20:]) - mean(samples[5:10])) / (15 * CYCLES_PER_ROUND)
    assert growth_per_cycle < 20, "a single integer in a list takes 36 bytes"


async def test_server_needs_no_garbage_collector_to_free_memory() -> None:
    """A server rarely collects old objects (`coord.server.tuning`), such as a tree that a snapshot has replaced."""
    async with (
        running(3, log_bytes=5000) as (cluster, host),
        host.connect([1, 2]) as client,
        client.replicated("/total", Total) as total,
    ):
        lagging = cluster.servers[MemberId(3)].process
        assert lagging is not None
        tree_before = id(lagging.replica.machine.tree)

        with unreachable_objects() as garbage:
            await run_round(cluster, host, client, total, 0)
            for member in (1, 2):
                cluster.environment.links.cut(MemberId(member), MemberId(3), holds=False)
            for _ in range(30):
                await total.update(add_one)
            cluster.heal()
            await trio.sleep(3)

        assert id(lagging.replica.machine.tree) != tree_before, "the member has installed a snapshot"
        assert {
            type(item) for item in garbage if type(item).__module__.startswith(("coord.core", "coord.server"))
        } == set()


async def test_log_of_small_batches_takes_no_more_memory_than_its_limits() -> None:
    log_bytes = 30_000
    async with running(1, log_bytes) as (cluster, host), host.connect([1]) as client:
        (server,) = cluster.servers.values()
        await client.create("/a")
        samples = [memory_of(server)]

        for _ in range(15):
            for _ in range(40):
                await client.set("/a", b"")
            samples.append(memory_of(server))

    assert max(samples) - samples[0] < 2 * log_bytes, "the log since the snapshot, and the retained log"


async def test_log_that_was_loaded_at_the_start_is_freed() -> None:
    large = bytes(200_000)
    async with running(1, log_bytes=5000) as (cluster, host):
        (server,) = cluster.servers.values()
        async with host.connect([1]) as client:
            await client.create("/a", large)

        server.kill(loses_power=False)
        server.start()
        async with host.connect([1]) as client:
            for _ in range(100):
                await client.set("/a", bytes(4000))

        assert memory_of(server) < len(large)
