"""Work without a timeout waits while a quota or the disks are full."""

import signal
from collections.abc import Awaitable, Callable, Coroutine
from math import inf
from typing import Any, Final

import anyio
import pytest

from coord_client import Client, ClientClosed, Grant, Partition, QuotaExceeded, stop_on_signals
from coord_client.recipes._common.recovery import ROOM_PAUSE
from tests.client.backends import on_asyncio, on_both_backends
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of
from tests.client.quotas import limit

Work = Callable[[Any], Awaitable[None]]
WARNING: Final = "waiting for room"


async def run_periods(client: Client, work: Work, timeout: float | None = None) -> None:
    while True:
        async with client.once_per("/shop/job", 60, wait=True, timeout=timeout) as run:
            await work(run)


WORKERS: Final[dict[str, Callable[[Client, Work], Coroutine[Any, Any, object]]]] = {
    "election": lambda client, work: client.election("/shop/leader").run(work),
    "election with an infinite timeout": lambda client, work: client.election("/shop/leader", timeout=inf).run(work),
    "partitions": lambda client, work: client.partitions("/shop/orders", [0]).run(work),
    "once_per": run_periods,
}


async def wait_for_stop(grant: Grant) -> None:
    await grant.wait_for_stop()


@pytest.mark.parametrize("cause", ["quota", "disk"])
@pytest.mark.parametrize("worker", WORKERS)
@on_asyncio
async def test_worker_warns_and_begins_when_there_is_room(
    worker: str, cause: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def work(grant: Grant) -> None:
        grants.append(grant)
        await grant.wait_for_stop()

    server, grants = InlineServer(), list[Grant]()
    async with client_of(server) as client, anyio.create_task_group() as tasks:
        await limit(client, "/shop", max_znodes=1 if cause == "quota" else 100)
        server.set_room(has_room=cause != "disk")
        tasks.start_soon(WORKERS[worker], client, work)
        await anyio.sleep(4 * ROOM_PAUSE)
        assert grants == []
        assert 1 <= caplog.text.count(WARNING) <= 2, "a partitioner has two znodes"

        server.set_room(has_room=True)
        await limit(client, "/shop", max_znodes=100)
        await anyio.sleep(ROOM_PAUSE + 1)

        assert len(grants) == 1
        grants[0].release()
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize("worker", WORKERS)
@on_both_backends
async def test_signal_ends_the_wait_at_once(worker: str) -> None:
    async def send_signal() -> None:
        await anyio.sleep(1)
        signal.raise_signal(signal.SIGTERM)

    async with client_of(InlineServer()) as client, anyio.create_task_group() as tasks:
        await limit(client, "/shop", max_znodes=1)
        tasks.start_soon(send_signal)

        with anyio.fail_after(1.1):
            async with stop_on_signals(client):
                await WORKERS[worker](client, wait_for_stop)


@pytest.mark.parametrize("worker", WORKERS)
@on_asyncio
async def test_closing_the_client_ends_the_wait_at_once(worker: str) -> None:
    async def run(client: Client) -> None:
        with pytest.raises(ClientClosed):
            await WORKERS[worker](client, wait_for_stop)

    with anyio.fail_after(1.1):
        async with anyio.create_task_group() as tasks, client_of(InlineServer()) as client:
            await limit(client, "/shop", max_znodes=1)
            tasks.start_soon(run, client)
            await anyio.sleep(1)


@on_asyncio
async def test_call_with_a_timeout_reports_the_quota() -> None:
    async with client_of(InlineServer()) as client:
        await limit(client, "/shop", max_znodes=1)

        with pytest.raises(QuotaExceeded):
            await client.election("/shop/leader", timeout=60).run(wait_for_stop)
        with pytest.raises(QuotaExceeded):
            await run_periods(client, wait_for_stop, timeout=60)


@on_asyncio
async def test_quota_error_of_the_leaders_function_is_raised() -> None:
    async def lead(_: Grant) -> None:
        await client.create("/shop/a")

    async with client_of(InlineServer()) as client:
        await limit(client, "/shop", max_znodes=1)

        with pytest.raises(QuotaExceeded), anyio.fail_after(60):
            await client.election("/leader").run(lead)


@on_asyncio
async def test_once_per_waits_without_its_lock(caplog: pytest.LogCaptureFixture) -> None:
    server = InlineServer()
    async with client_of(server, name="a") as client, anyio.create_task_group() as tasks:
        await limit(client, "/shop", max_bytes=30)  # enough for the lock, but not for the claim
        tasks.start_soon(run_periods, client, wait_for_stop)
        await anyio.sleep(1)

        assert WARNING in caplog.text
        assert "/shop/job/lock" in server.znodes
        assert server.children("/shop/job/lock") == []
        tasks.cancel_scope.cancel()


@on_asyncio
async def test_worker_keeps_its_partitions_while_it_has_no_room_for_further_ones() -> None:
    async def own(partition: Partition[int]) -> None:
        owned.append(partition.id)
        await partition.wait_for_stop()

    server, owned = InlineServer(), list[int]()
    async with client_of(server) as staying, client_of(server) as leaving, anyio.create_task_group() as tasks:
        async with leaving.partitions("/shop/orders", [0, 1]).running(wait_for_stop):
            await anyio.sleep(1)
            tasks.start_soon(staying.partitions("/shop/orders", [0, 1]).run, own)
            await anyio.sleep(1)
            await limit(staying, "/shop", max_znodes=1)
        await anyio.sleep(4 * ROOM_PAUSE)
        assert len(owned) == 1

        await limit(staying, "/shop", max_znodes=100)
        await anyio.sleep(ROOM_PAUSE + 1)

        assert sorted(owned) == [0, 1]
        tasks.cancel_scope.cancel()
