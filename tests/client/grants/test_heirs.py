"""A loss stops the code of a block on asyncio, even if the task that has entered the block has ended."""

import asyncio
from contextlib import AsyncExitStack, aclosing, suppress

import pytest

from coord_client import LockLost
from tests.client.backends import on_each_asyncio
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of


async def inline(step):
    return await step


async def in_gather(step):
    return (await asyncio.gather(asyncio.wait_for(asyncio.ensure_future(step), 600), asyncio.sleep(0)))[0]


async def in_wait(step):
    task = asyncio.ensure_future(step)
    await asyncio.wait([task])
    return task.result()


async def export(lock, seconds):
    async with lock:
        yield
        while True:
            await asyncio.sleep(seconds)
            yield


async def slow_generator(lock, call):
    async with aclosing(export(lock, 600)) as rows:
        for _ in range(2):
            await call(anext(rows))


async def slow_reader(lock, call):
    async with aclosing(export(lock, 0)) as rows:
        await call(anext(rows))
        await asyncio.sleep(600)


async def exit_stack(lock, call):
    async with AsyncExitStack() as stack:
        await call(stack.enter_async_context(lock))
        await asyncio.sleep(600)


async def revoke(client, path="/lock"):
    [holder] = await client.lock(path).holders()
    await client.delete(holder.znode)


@pytest.mark.parametrize("call", [inline, asyncio.ensure_future, asyncio.shield, in_gather, in_wait])
@pytest.mark.parametrize("holder", [slow_generator, slow_reader, exit_stack])
@on_each_asyncio
async def test_loss_ends_the_block_with_lock_lost(holder, call):
    async with client_of(InlineServer()) as client:
        task = asyncio.create_task(holder(client.lock("/lock"), call))
        await asyncio.sleep(1)

        await revoke(client)
        await asyncio.sleep(0.1)

        assert isinstance(task.exception(), LockLost)
        assert task.cancelling() == 0


@on_each_asyncio
async def test_loss_cancels_the_new_reader_of_a_generator_and_not_its_first():
    async with client_of(InlineServer()) as client:
        rows = export(client.lock("/lock"), 600)
        await asyncio.ensure_future(anext(rows))
        reader = asyncio.create_task(inline(anext(rows, None)))
        await asyncio.sleep(1)

        await revoke(client)
        await asyncio.sleep(5)

        assert isinstance(reader.exception(), LockLost)


@pytest.mark.parametrize("call", [inline, asyncio.ensure_future])
@on_each_asyncio
async def test_loss_cancels_no_supervisor_of_a_reader_that_leaves_its_generator_open(call):
    async def read():
        await call(anext(rows))
        await asyncio.sleep(600)

    async def disturb():
        await asyncio.sleep(1)
        await revoke(client)
        await asyncio.sleep(10)

    async with client_of(InlineServer()) as client, aclosing(export(client.lock("/lock"), 0)) as rows:
        outcomes = await asyncio.gather(read(), disturb(), return_exceptions=True)

    assert [type(outcome) for outcome in outcomes] == [asyncio.CancelledError, type(None)]


@on_each_asyncio
async def test_block_that_a_job_has_left_open_does_not_cancel_the_next_job():
    async def work(item):
        if item.value == b"first":
            await asyncio.ensure_future(anext(rows))
        else:
            await revoke(client)
            await asyncio.sleep(5)

    async with client_of(InlineServer()) as client, aclosing(export(client.lock("/lock"), 0)) as rows:
        queue = client.queue("/jobs", max_attempts=1)
        await queue.put_all([b"first", b"second"])
        async with queue.running(work):
            await asyncio.sleep(10)

        assert (await queue.size(), await queue.dead_letters.size()) == (0, 0)


@pytest.mark.parametrize("way", ["check", "wait_lost", "should_stop", "sleep", "wait_for_stop"])
@on_each_asyncio
async def test_supervisor_is_spared_if_another_task_looks_after_the_grant(way):
    async def watch():
        with suppress(LockLost):
            async with stack:
                if way not in ("check", "should_stop"):
                    await getattr(held, way)(600)
                while not getattr(held, way if way == "should_stop" else "check")():
                    await asyncio.sleep(0.1)

    async with client_of(InlineServer()) as client:
        stack = AsyncExitStack()
        [held] = await asyncio.gather(stack.enter_async_context(client.lock("/lock")))
        watcher = asyncio.create_task(watch())
        await asyncio.sleep(1)

        await revoke(client)
        await asyncio.sleep(5)

        assert watcher.result() is None


@on_each_asyncio
async def test_close_does_not_cancel_its_own_task_for_a_block_that_was_left_open():
    stack = AsyncExitStack()
    async with client_of(InlineServer()) as client:
        await asyncio.create_task(stack.enter_async_context(client.lock("/lock")))
    await asyncio.sleep(5)

    with pytest.raises(LockLost):
        await stack.aclose()
