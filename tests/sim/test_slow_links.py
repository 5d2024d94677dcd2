"""Long transfers between members over links with a limited bandwidth, with the timeouts of production."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from random import Random

import pytest
import trio

from coord.core.config import PIECE_BYTES, TimingSettings
from coord.core.features.crdt.exchange import MAX_PART_BYTES
from coord.core.raft.types import MemberId
from coord.core.replica.replica import Replica
from coord.core.state.subtrees.crdt.delta import DeltaChanges, DeltaId
from coord.core.state.subtrees.crdt.entries import Element
from coord.core.status import HistoryCopy
from coord.testing.sim.cluster import SimulatedCluster
from coord.testing.sim.network.links import NetworkProfile
from coord.testing.sim.profile import ClusterProfile, Hardware
from coord.testing.sim.servers.process import Process
from coord.testing.sim.simulated import SimulatedWorld
from coord.testing.sim.timing.clock import Timeline
from coord.testing.sim.timing.scheduler import virtual_time
from coord.testing.sim.trace import Trace
from tests.sim.generator.swarm import MEGABIT, NEVER

pytestmark = pytest.mark.ci

FAR = 3
"""A member that never leads."""

VALUE_BYTES = 100_000


class BandwidthWorld(SimulatedWorld):
    def limit(self, megabits: float, far_member: int = FAR) -> None:
        self._links.network = replace(self._links.network, bandwidth=megabits * MEGABIT, far_member=far_member)

    def process(self, member: int = FAR) -> Process:
        process = self._cluster.servers[MemberId(member)].process
        assert process is not None
        return process

    def replica(self, member: int = FAR) -> Replica:
        return self.process(member).replica

    def backlog(self, receiver: int = FAR) -> int:
        """Return the bytes that wait on the member's busiest incoming link."""
        links = [self._links.waiting(MemberId(sender), MemberId(receiver)) for sender in self.servers]
        return max(sum(map(len, frames)) for frames in links)

    async def write_without_far_member(self, paths: list[str]) -> None:
        self.kill(FAR)
        client = await self.connect(servers=[1, 2])
        for path in paths:
            await client.put(path, self.random.randbytes(VALUE_BYTES))
        await trio.sleep(1)


@asynccontextmanager
async def cluster(snapshot_log_bytes: int = NEVER) -> AsyncIterator[BandwidthWorld]:
    timing = TimingSettings()
    profile = ClusterProfile(
        seed=0,
        members=3,
        avoid_leadership=(FAR,),
        heartbeat=timing.heartbeat,
        election_timeout=timing.election,
        network=NetworkProfile(delay=0.01, slowest=0.01),
        hardware=Hardware(segment_bytes=1 << 20),
        snapshot_log_bytes=snapshot_log_bytes,
        snapshot_piece_bytes=PIECE_BYTES,
        retained_log_bytes=0,
    )
    async with virtual_time(Timeline(), 0, 120) as scheduler:
        world = BandwidthWorld(SimulatedCluster(profile, scheduler.timeline, Random(0), Trace()), scheduler)
        await world.wait_for_leader()
        yield world


@pytest.mark.parametrize(("megabits", "values"), [(1, 4), (10, 24)])
async def test_snapshot_and_history_leave_room_for_heartbeats(megabits: int, values: int) -> None:
    async with cluster(snapshot_log_bytes=VALUE_BYTES // 2) as world:
        await world.write_without_far_member([f"/{number % 3}" for number in range(values)])
        world.limit(megabits)
        world.start(FAR)
        began, backlog, replica = trio.current_time(), 0, world.replica()

        while not replica.context.snapshots.newest.index or replica.status().history.copy is not HistoryCopy.DONE:
            await trio.sleep(0.02)
            if (
                replica.context.installation.is_under_way
                or replica.machine.digest() == world.replica(1).machine.digest()
            ):
                backlog = max(backlog, world.backlog())

        assert replica.status().history.zxid == 0
        assert 0 < backlog / (megabits * MEGABIT) < 0.15
        assert trio.current_time() - began < 4 * (values + 3) * VALUE_BYTES / (megabits * MEGABIT)


async def test_follower_keeps_its_leader_and_shows_progress_while_it_receives_a_long_log() -> None:
    async with cluster() as world:
        await world.write_without_far_member(["/a"] * 30)
        world.limit(5)
        world.start(FAR)
        await trio.sleep(0.5)
        replica, sizes = world.replica(), set()
        led_since = replica.led_since

        while replica.machine.applied_index < world.replica(1).machine.applied_index - 5:
            sizes.add(replica.raft.log.size // 1_000_000)
            await trio.sleep(0.1)

        assert replica.led_since == led_since
        assert sizes >= {0, 1, 2}


async def test_write_that_takes_many_election_timeouts_causes_no_election() -> None:
    """Member 3 is the leader's only follower. The write travels in both directions, and once in each."""
    async with cluster() as world:
        leader = await world.wait_for_leader()
        client = await world.connect(servers=[FAR], session_timeout=40)
        world.kill(3 - leader)
        world.limit(1)
        began, led_since = trio.current_time(), [world.replica(member).led_since for member in (leader, FAR)]

        await client.create("/a", bytes(4 * MEGABIT))

        assert [world.replica(member).led_since for member in (leader, FAR)] == led_since
        assert trio.current_time() - began < 9
        assert world.backlog(leader) < 1000


async def test_long_messages_without_heartbeats_between_them_keep_no_leader() -> None:
    """For example, a former leader may still send its history."""
    async with cluster() as world:
        leader = await world.wait_for_leader()
        await trio.sleep(0.5)
        world.kill(3 - leader)
        world.partition({leader}, {FAR})

        for _ in range(20):
            world.process(FAR).on_sending(MemberId(leader), 0.05)
            world.process(leader).on_sending(MemberId(FAR), 0.05)
            await trio.sleep(0.1)

        assert [world.replica(member).raft.leader for member in (leader, FAR)] == [None, None]


async def test_long_delta_is_not_repeated_while_it_waits() -> None:
    async with cluster() as world:
        await trio.sleep(1)
        world.kill(2)  # the delta is not merged without this member
        world.limit(1)
        id_, backlog = DeltaId(MemberId(1), 77, 1), 0
        entries = {f"/m/{number:01000}": (number, Element(1)) for number in range(1, 301)}

        world.process(1).parts.deltas.add(DeltaChanges(id_, {**entries}, {}))
        for _ in range(50):
            await trio.sleep(0.1)
            backlog = max(backlog, world.backlog())

        assert world.process().parts.deltas.count_entries() == len(entries)
        assert backlog < 1.5 * MAX_PART_BYTES
