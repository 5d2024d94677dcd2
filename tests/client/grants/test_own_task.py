"""On asyncio, each call of an application's function has a task of its own, and otherwise behaves like a plain call."""

import asyncio
from contextvars import ContextVar

import pytest

from tests.client.backends import on_asyncio, on_both_backends
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of


@pytest.mark.parametrize("name", ["queue", "election", "partitions"])
@on_asyncio
async def test_application_can_cancel_and_await_the_task_of_a_call(name):
    async def work(_):
        tasks.append(asyncio.current_task())
        await asyncio.sleep(600)

    tasks = []
    async with client_of(InlineServer()) as client:
        await client.queue("/queue").put(b"")
        recipe = getattr(client, name)(f"/{name}", *[[0]] * (name == "partitions"), grace_period=0)
        async with recipe.running(work):
            await asyncio.sleep(1)
            tasks[0].cancel()
            await asyncio.sleep(5)

            assert [task.cancelled() for task in tasks] == [True, False]


@on_asyncio
async def test_task_of_a_call_comes_from_the_task_factory():
    def factory(loop, coroutine, **options):
        made.append(asyncio.Task(coroutine, loop=loop, **options))
        return made[-1]

    async def work(_):
        return asyncio.current_task()

    made = []
    asyncio.get_running_loop().set_task_factory(factory)
    async with client_of(InlineServer()) as client:
        assert await client.election("/leader").run(work) in made


@on_asyncio
async def test_context_variable_of_a_task_factory_does_not_pass_from_job_to_job():
    depth = ContextVar("depth", default=0)

    async def trace(coroutine):
        depth.set(depth.get() + 1)
        return await coroutine

    async def work(_):
        depths.append(depth.get())

    depths = []
    async with client_of(InlineServer()) as client:
        await client.queue("/queue").put_all([b""] * 3)
        loop = asyncio.get_running_loop()
        loop.set_task_factory(lambda loop, coroutine, **options: asyncio.Task(trace(coroutine), loop=loop, **options))
        async with client.queue("/queue").running(work):
            await asyncio.sleep(1)
        loop.set_task_factory(None)

    assert depths == depths[:1] * 3


@on_both_backends
async def test_jobs_of_one_consumer_share_context_variables_and_locks():
    count = ContextVar("count", default=0)

    async def work(_):
        count.set(count.get() + 1)
        if count.get() == 1:
            await client.lock("/lock").acquire()
            return
        with pytest.raises(RuntimeError):
            await client.lock("/lock").acquire()
        raise SystemExit(count.get())

    async with client_of(InlineServer()) as client:
        await client.queue("/queue").put_all([b"", b""])
        with pytest.raises(SystemExit, match="2"):
            await client.queue("/queue").run(work)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # anyio's, which the factory did not get
@on_asyncio
async def test_connect_raises_the_error_of_a_task_factory_without_keyword_arguments():
    loop = asyncio.get_running_loop()
    loop.set_task_factory(lambda loop, coroutine, context=None: asyncio.Task(coroutine, loop=loop, context=context))
    try:
        with pytest.raises(TypeError, match="unexpected keyword argument"):
            async with asyncio.timeout(1) as timeout, client_of(InlineServer()):
                pytest.fail("a client without a session was returned")
    finally:
        loop.set_task_factory(None)

    assert not timeout.expired()
