"""examples/worker_pool.py with workers that are stopped, killed and suspended: each item has exactly one result."""

import re
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from coord import EmbeddedServer
from coord.admin import Admin
from coord.cli.demo.items import Items
from coord.cli.demo.worker_pool import (
    LEADER,
    RESULTS,
    SESSION_TIMEOUT,
    WorkerPool,
    find_worker_program,
    is_late_write_refused,
    open_pool,
)
from coord.testing.local.cluster import running
from coord_client import Client, connect
from coord_protocol.extensions.history import DeletionReason
from tests.e2e.clusters import TEST_TIMEOUT
from tests.waiting import until

pytestmark = pytest.mark.e2e

NAMES = ("w1", "w2", "w3")
ITEM_COUNT = 24


class PoolWithProducer:
    """Three workers, and a client that creates items and checks the results."""

    def __init__(self, pool: WorkerPool, client: Client) -> None:
        self.pool = pool
        self.client = client
        self.items = Items(client)

    async def put_items(self) -> None:
        await self.items.add(ITEM_COUNT)

    async def all_ready(self) -> None:
        with trio.fail_after(TEST_TIMEOUT):
            while len(await self.client.election(LEADER).candidates()) < len(NAMES):
                await trio.sleep(0.05)

    async def leader(self) -> str:
        """The current leader. Waits until an item was done."""
        await until(lambda: self.pool.done > 0 and self.pool.token > 0)
        return self.pool.leader

    async def another_leads(self, old: str) -> None:
        token = self.pool.token
        await until(lambda: self.pool.token > token)
        assert self.pool.leader != old

    async def expect_one_result_each(self) -> None:
        with trio.fail_after(TEST_TIMEOUT):
            await self.items.check()
        assert len(await self.client.get_children(RESULTS)) == ITEM_COUNT


@asynccontextmanager
async def pool_at_work(directory: Path) -> AsyncIterator[PoolWithProducer]:
    async with (
        running(directory, size=1) as cluster,
        connect(cluster.servers) as client,
        open_pool(cluster.servers) as pool,
    ):
        for name in NAMES:
            await pool.start(name)
        yield PoolWithProducer(pool, client)


@pytest.mark.ci
async def test_sigterm_releases_the_leadership_and_repeats_no_item(tmp_path: Path) -> None:
    async with pool_at_work(tmp_path) as scene:
        await scene.all_ready()
        await scene.put_items()
        await until(lambda: len(scene.pool.begun) >= len(NAMES) and scene.pool.token > 0)
        leader = scene.pool.leader

        scene.pool.stop(leader)

        await scene.another_leads(leader)
        await scene.expect_one_result_each()
        assert await scene.pool.processes[leader].wait() == 0
        assert set(scene.pool.begun.values()) == {1}
        ends = {holder.reason for holder in (await Admin(scene.client).history.holders(LEADER)).items}
        assert ends == {DeletionReason.RELEASED, None}


@pytest.mark.ci
async def test_next_worker_leads_when_leader_is_killed(tmp_path: Path) -> None:
    """Another worker does the unfinished item of the old leader."""
    async with pool_at_work(tmp_path) as scene:
        await scene.put_items()
        leader = await scene.leader()

        scene.pool.processes[leader].kill()

        await scene.another_leads(leader)
        await scene.expect_one_result_each()


@pytest.mark.ci
async def test_worker_starts_while_the_server_is_silent_for_longer_than_a_session(tmp_path: Path) -> None:
    async with running(tmp_path, size=1) as cluster, open_pool(cluster.servers) as pool:
        cluster.pause(1)
        await pool.start("w1")
        await trio.sleep(2 * SESSION_TIMEOUT)

        cluster.resume(1)

        await until(lambda: pool.leader == "w1")


@pytest.mark.ci
async def test_worker_restarts_while_its_last_session_lives(tmp_path: Path) -> None:
    async with pool_at_work(tmp_path) as scene:
        await scene.all_ready()
        follower = next(name for name in NAMES if name != scene.pool.leader)

        scene.pool.processes[follower].kill()
        await scene.pool.start(follower)

        await scene.put_items()
        await scene.expect_one_result_each()


@pytest.mark.ci
async def test_suspended_leader_is_refused_by_fencing_token(tmp_path: Path) -> None:
    """It resumes when another worker leads, and becomes a candidate again."""
    async with pool_at_work(tmp_path) as scene:
        await scene.put_items()
        leader = await scene.leader()
        old = await scene.client.election(LEADER).leader()
        assert old is not None
        assert not await is_late_write_refused(scene.client, old)

        scene.pool.processes[leader].send_signal(signal.SIGSTOP)
        await scene.another_leads(leader)
        scene.pool.processes[leader].send_signal(signal.SIGCONT)

        assert await is_late_write_refused(scene.client, old)
        await scene.all_ready()
        await scene.expect_one_result_each()


@pytest.mark.slow
async def test_items_that_compute_for_longer_than_a_session_get_one_result_each(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    computation = f"    end = time.monotonic() + {SESSION_TIMEOUT + 2}\n    while time.monotonic() < end: pass"
    source, replacements = re.subn(".*your work goes here", computation, find_worker_program().read_text())
    assert replacements == 1
    program = tmp_path / "computing_pool.py"
    program.write_text(source)
    monkeypatch.setattr("coord.cli.demo.worker_pool.find_worker_program", lambda: program)

    async def count_repeats(fault: signal.Signals) -> int:
        """Signal one of three busy workers, check the results, and return the number of repeated items."""
        await scene.all_ready()
        await scene.items.add(len(NAMES))
        items = scene.items.added[-len(NAMES) :]
        await until(lambda: all(pool.begun[item] for item in items))

        if fault is signal.SIGTERM:
            pool.stop("w1")
        else:
            pool.processes["w1"].send_signal(fault)
        if fault is signal.SIGSTOP:
            await until(lambda: any(pool.begun[item] > 1 for item in items))
            pool.processes["w1"].send_signal(signal.SIGCONT)
        else:
            await pool.processes["w1"].wait()
            await pool.start("w1")

        await scene.items.check()
        return sum(pool.begun[item] - 1 for item in items)

    async with pool_at_work(tmp_path) as scene:
        pool = scene.pool
        assert await count_repeats(signal.SIGTERM) == 0
        assert await count_repeats(signal.SIGKILL) == 1
        assert await count_repeats(signal.SIGSTOP) == 1


@pytest.mark.ci
async def test_name_of_a_worker_may_contain_a_slash(coord_server: EmbeddedServer) -> None:
    async with connect(coord_server.address) as client, open_pool(coord_server.address) as pool:
        items = Items(client)
        await items.add(1)

        await pool.start("eu/w1")

        with trio.fail_after(TEST_TIMEOUT):
            await items.check()
