"""Only its owner ends a grant, and work that was cut short does not count as done."""

import asyncio
from contextlib import suppress

import anyio
import pytest

from coord_client import LockLost
from tests.client.backends import on_each_asyncio, on_each_backend
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of


@pytest.mark.parametrize("way", ["block", "lock_all", "acquire", "hand_over"])
@on_each_backend
async def test_release_that_finds_its_znode_gone_raises_lock_lost(way):
    """The holder does not await between the deletion and its release, so it has not seen the event."""
    server = InlineServer()
    async with client_of(server) as client, client_of(server, name="rival") as rival:
        with pytest.raises(LockLost):  # noqa: PT012
            if way == "acquire":
                lock = client.lock("/lock")
                server.remove((await lock.acquire()).znode)
                await lock.release()
            elif way == "lock_all":
                async with client.lock_all("/a", "/b") as [_, held]:
                    server.remove(held.znode)
            elif way == "block":
                async with client.lock("/lock") as held:
                    server.remove(held.znode)
            else:
                election = client.election("/lock", grace_period=5)
                async with election as held, rival.election("/lock").running(anyio.sleep):
                    await anyio.sleep(1)
                    await held.hand_over("rival")
                    server.remove(held.znode)


@on_each_backend
async def test_bare_release_in_a_block_frees_no_permit_of_another_task():
    async def acquire():
        permits.append(await semaphore.acquire())

    permits = []
    async with client_of(InlineServer()) as client:
        semaphore = client.lock("/permits", permits=3)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(acquire)

        async with semaphore:
            with pytest.raises(RuntimeError):
                await semaphore.release()
            await acquire()
            await semaphore.release()

        assert [permit.lost is None for permit in permits] == [True, False]
        await semaphore.release()  # outside the block, any task may release the only grant
        assert permits[0].lost


@on_each_asyncio
async def test_bare_release_in_a_block_frees_a_permit_that_a_helper_task_has_acquired_for_the_caller():
    async with client_of(InlineServer()) as client:
        semaphore = client.lock("/permits", permits=2)
        async with semaphore:
            permit = await asyncio.create_task(semaphore.acquire())
            await asyncio.create_task(semaphore.release())

            assert permit.lost


@pytest.mark.parametrize(
    ("way", "is_kept"),
    [("should_stop", True), ("wait_for_stop", True), ("outer grant", True), ("consume", False), ("never asks", False)],
)
@on_each_backend
async def test_job_that_returns_after_it_was_told_to_stop_keeps_its_item_and_its_attempt(way, is_kept, caplog):
    async def work(item):
        if way == "wait_for_stop":
            await item.wait_for_stop()
        elif way == "never asks":
            await item.sleep(5)
        else:
            while not (leadership if way == "outer grant" else item).should_stop():
                await anyio.sleep(0.1)
        if way == "consume":
            await item.consume()

    async with client_of(InlineServer()) as client:
        queue = client.queue("/jobs", max_attempts=1)
        await queue.put(b"")
        async with client.election("/leader", grace_period=5) as leadership, queue.running(work):
            await anyio.sleep(1)
            leadership.release()
            await anyio.sleep(1)

        assert (await queue.size(), await queue.dead_letters.size()) == (is_kept, 0)
        assert ("consume()" in caplog.text) == is_kept
        if is_kept:
            async with queue.take(timeout=0) as item:
                assert item.attempt == 1


@on_each_backend
async def test_job_that_stops_a_lock_of_its_own_has_finished():
    async with client_of(InlineServer()) as client:
        queue = client.queue("/jobs")
        await queue.put(b"")
        async with queue.take(), client.lock("/lock", grace_period=5) as held:
            held.release()
            assert held.should_stop()

        assert await queue.size() == 0


@pytest.mark.parametrize(("held_for", "most_calls", "warnings"), [(0, 15, 1), (1.25, 8, 0)])
@on_each_backend
async def test_leader_that_keeps_giving_up_at_once_is_slowed_down(held_for, most_calls, warnings, caplog):
    async def lead(leadership):
        calls.append(leadership.token)
        with suppress(LockLost):
            await leadership.sleep(held_for)
        leadership.release()

    calls = []
    async with client_of(InlineServer()) as client, client.election("/leader").running(lead):
        await anyio.sleep(9.9)

    assert most_calls - 2 <= len(calls) <= most_calls
    assert len(caplog.records) == warnings
