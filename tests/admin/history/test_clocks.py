"""The times of the history while the servers' wall clocks are wrong (`coord.core.replica.cluster_time`)."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime, timedelta

import pytest
import trio

import coord
from coord.admin import Admin
from coord.admin.history.results import from_epoch_ms
from coord.core.features.archive.archive import CHECK_INTERVAL
from coord.core.raft.types import MemberId
from coord.core.replica import cluster_time
from coord.core.replica.replica import Replica
from coord.testing.sim.cluster import MAX_WALL_ERROR_MS, WALL_START_MS
from coord.testing.sim.simulated import SimulatedWorld
from coord_client import Client, HistoryCompacted

pytestmark = pytest.mark.ci

HOUR, DAY = 3600, 86_400
JUMP_DELAY = 20
"""Shorter than in production, so that the tests simulate fewer heartbeats."""

BRIEFLY = CHECK_INTERVAL + 1
LONG = JUMP_DELAY + CHECK_INTERVAL + 1

ERRORS = [-2 * HOUR, 10 * DAY]


@pytest.fixture(autouse=True)
def _short_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_time, "JUMP_DELAY", JUMP_DELAY)


class Story:
    """A cluster whose clocks a test sets, and the writes of one znode."""

    def __init__(self, world: SimulatedWorld, client: Client) -> None:
        self.world, self.client = world, client
        self.servers = world._cluster.servers
        self.zxids: list[int] = []
        self.true_times: list[datetime] = []

    def set_clocks(self, error: float, *members: int) -> None:
        """Let the wall clocks of `members`, by default of all members, be wrong by `error` seconds."""
        for member in members or self.servers:
            clock = self.servers[MemberId(member)].clock
            clock.set_wall(self._true_ms + round(error * 1000) - clock.wall_ms())

    @property
    def _true_ms(self) -> int:
        return WALL_START_MS + int(self.world._cluster.environment.timeline.now * 1000)

    def replica(self, member: int) -> Replica:
        process = self.servers[MemberId(member)].process
        assert process is not None
        return process.replica

    async def write(self) -> datetime:
        """Write the next number. Return a true time between this write and the next write."""
        self.zxids.append((await self.client.put("/value", b"%d" % len(self.zxids))).mzxid)
        self.true_times.append(from_epoch_ms(self._true_ms))
        await trio.sleep(1)
        return self.true_times[-1] + timedelta(seconds=0.5)

    async def store(self) -> None:
        """Let all members write a snapshot, and so the files of the history."""
        for member in self.servers:
            self.replica(member).context.snapshots.request(lambda *_: None)
        await trio.sleep(1)

    async def restart(self, error: float, *members: int) -> None:
        for member in members or self.servers:
            self.world.kill(member)
        self.set_clocks(error, *members)
        for member in members or self.servers:
            self.world.start(member)
        await self.world.wait_for_leader()
        await trio.sleep(2)

    async def elect(self, member: int) -> None:
        for _ in range(30):
            if (leader := await self.world.wait_for_leader()) == member:
                return
            self.world.pause(leader)
            await trio.sleep(3)
            self.world.resume(leader)
            await trio.sleep(1)
        raise AssertionError(f"member {member} is not elected")

    async def errors(self) -> list[int]:
        """Return for each write by how many seconds its recorded time is wrong. The history must have all writes."""
        history = await Admin(self.client).history.changes("/value")
        assert ([change.zxid for change in history.items], history.gap) == (self.zxids, None)
        pairs = zip(history.items, self.true_times, strict=True)
        return [round((change.time - true).total_seconds()) for change, true in pairs]

    async def value_at(self, moment: int | datetime | timedelta) -> int:
        return int((await Admin(self.client).history.read("/value", at=moment))["/value"].data or b"")


@asynccontextmanager
async def story_of(servers: int) -> AsyncIterator[Story]:
    async with coord.simulated(servers=servers) as world:
        story = Story(world, await world.connect(session_timeout=40))
        story.set_clocks(0)
        await trio.sleep(4 * MAX_WALL_ERROR_MS / 1000)  # the time approaches the exact clocks
        yield story


@pytest.mark.parametrize("servers", [1, 3])
@pytest.mark.parametrize("error", ERRORS)
async def test_clocks_that_are_briefly_wrong_have_no_effect(servers: int, error: int) -> None:
    async with story_of(servers) as story:
        good = await story.write()
        await story.store()
        await trio.sleep(JUMP_DELAY)

        story.set_clocks(error)
        await story.write()
        await trio.sleep(BRIEFLY)
        recent = await Admin(story.client).history.changes("/value", since=timedelta(hours=1))
        story.set_clocks(0)
        await story.write()

        assert (len(recent.items), recent.gap) == (2, None)
        assert await story.errors() == [0, 0, 0]
        assert await story.value_at(good) == 0


async def test_time_runs_slowly_until_a_clock_that_is_a_little_late_has_caught_up() -> None:
    async with story_of(1) as story:
        await story.write()
        story.set_clocks(-3)

        for _ in range(4):
            await story.write()
            await trio.sleep(1)

        assert await story.errors() == [0, 0, -1, -2, -3]


@pytest.mark.parametrize("error", ERRORS)
async def test_follower_with_a_wrong_clock_answers_rightly_and_continues_the_time_as_leader(error: int) -> None:
    async with story_of(3) as story:
        await story.write()
        await story.store()
        follower = await story.world.wait_for_leader() % 3 + 1
        await story.restart(error, follower)
        story.client = await story.world.connect(servers=[follower], session_timeout=40)
        await trio.sleep(LONG)
        await story.write()

        assert story.replica(follower).machine.history.start.zxid == 0
        assert await story.value_at(timedelta(seconds=5)) == 0

        await story.elect(follower)
        await story.write()
        assert await story.errors() == [0, 0, 0]


@pytest.mark.parametrize("error", ERRORS)
async def test_clock_that_stays_different_makes_a_jump_with_a_gap_and_erases_nothing(error: int) -> None:
    async with story_of(1) as story:
        history = Admin(story.client).history
        async with story.client.lock("/lock"):
            await story.write()
            await story.store()
            story.set_clocks(error)
            await trio.sleep(2 * LONG)
            await story.write()
            await story.store()
            await story.restart(error)

            since = await history.changes("/value", since=timedelta(hours=1))
            until = await history.changes("/value", until=timedelta(0))
            holders = await history.holders("/lock", since=timedelta(seconds=2), until=timedelta(0))

        for found in since, until:
            assert [change.zxid for change in found.items] == story.zxids[1:]
            assert found.gap is not None
            assert found.gap.is_clock_jump
        assert (len(holders.items), holders.gap) == (1, None)
        with pytest.raises(HistoryCompacted, match="clock was set"):
            await story.value_at(timedelta(hours=1))
        assert await story.value_at(story.zxids[0]) == await story.value_at(timedelta(seconds=LONG)) == 0
        assert await story.errors() == [0, error]


@pytest.mark.parametrize("error", ERRORS)
async def test_changes_under_a_wrong_clock_are_no_wrong_answer_after_its_correction(error: int) -> None:
    async with story_of(1) as story:
        good = await story.write()
        for each in error, 0:
            story.set_clocks(each)
            await trio.sleep(LONG)
            await story.write()

        with pytest.raises(HistoryCompacted):
            await story.value_at(good)
        assert await story.errors() == [0, error, 0]


async def test_clock_that_is_ahead_at_the_start_erases_nothing_and_is_corrected_at_once() -> None:
    async with story_of(1) as story:
        await story.write()
        await story.store()
        await story.restart(10 * DAY)
        await story.write()
        await trio.sleep(BRIEFLY)

        story.set_clocks(0)
        await story.write()

        assert await story.errors() == [0, 10 * DAY, 0]
        assert (await Admin(story.client).history.changes("/value", since=timedelta(hours=1))).gap


async def test_wrong_time_that_the_next_leader_continues_erases_nothing() -> None:
    """The next leader jumps later than the members end the wait after their start."""
    async with story_of(3) as story:
        await story.write()
        await story.store()
        await story.restart(10 * DAY)
        await story.write()
        story.world.kill_leader()
        await story.world.wait_for_leader()
        await trio.sleep(JUMP_DELAY / 2)

        story.set_clocks(0)
        await trio.sleep(LONG)
        await story.write()

        assert await story.errors() == [0, 10 * DAY, 0]


async def test_clock_that_is_late_at_the_start_does_not_turn_the_time_back() -> None:
    async with story_of(1) as story:
        good = await story.write()
        await trio.sleep(20)

        await story.restart(-2 * HOUR)
        await story.write()

        assert await story.value_at(good) == 0


@pytest.mark.parametrize("servers", [1, 3])
async def test_cluster_that_was_down_for_days_has_the_right_time_and_forgets_old_changes(servers: int) -> None:
    async with story_of(servers) as story:
        await story.write()
        await story.store()
        await story.client.create("/after-the-snapshot")

        await story.restart(10 * DAY)  # no server can tell this from a downtime
        await story.write()

        assert await story.errors() == [0, 10 * DAY]
        assert await story.value_at(timedelta(days=1)) == 0
        await trio.sleep(LONG)
        changes = await Admin(story.client).history.changes("/value")
        assert [change.zxid for change in changes.items] == story.zxids[1:]
