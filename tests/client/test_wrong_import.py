"""A name of the async API that is used with the client for threads, or the reverse, raises a `TypeError`."""

import inspect
from collections.abc import AsyncIterable, Iterator
from contextlib import AbstractAsyncContextManager
from typing import Any, Final

import pytest

import coord_client
from coord_client import sync
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of, open_sync_client

CALLS: Final = {
    "Client": "connect",
    "ConfigCache": "client.config",
    "Counter": "client.counter",
    "Election": "client.election",
    "Lock": "client.lock",
    "Partitioner": "client.partitions",
    "Queue": "client.queue",
    "Replicated": "client.replicated",
}


@pytest.fixture
def threads() -> Iterator[Any]:
    """A client for threads."""
    with open_sync_client("a", dial=InlineServer().dial) as client:
        yield client


@pytest.mark.parametrize("name", CALLS)
async def test_class_of_a_recipe_names_the_call_that_returns_it(name: str, threads: Any) -> None:
    async with client_of(InlineServer()) as tasks:
        for package in coord_client, sync:
            for client in tasks, threads:
                with pytest.raises(TypeError, match=rf"`{name}` is only for annotations; call `{CALLS[name]}\("):
                    getattr(package, name)(client, "/a")


async def test_stop_on_signals_names_the_other_import(threads: Any) -> None:
    tasks: Any
    async with client_of(InlineServer()) as tasks:
        with pytest.raises(TypeError, match=r"import it from coord_client\.sync$"):
            await coord_client.stop_on_signals(tasks, threads).__aenter__()
        with pytest.raises(TypeError, match=r"import it from coord_client$"):
            sync.stop_on_signals(threads, tasks).__enter__()
        stop_threads: Any = sync.stop_on_signals
        with pytest.raises(TypeError, match=r"import it from coord_client$"):
            async with stop_threads(tasks):
                pass


async def test_async_with_on_an_object_for_threads_names_the_other_import(threads: Any) -> None:
    for each in threads, threads.lock("/a"), threads.election("/a"), threads.replicated("/a"), threads.watch("/a"):
        with pytest.raises(TypeError, match=r"needs a plain `with`; for `async with`, use coord_client\.connect$"):
            async with each:
                pass


def test_frameworks_do_not_take_an_object_for_threads_for_an_async_one(threads: Any) -> None:
    """They await a result that is awaitable, and prefer `async for` for the body of a response."""
    with threads.watch("/a") as events:
        assert not inspect.isawaitable(threads)
        assert not isinstance(events, AsyncIterable)
    for each in threads, threads.lock("/a"):
        assert not isinstance(each, AbstractAsyncContextManager)


async def do_nothing(_: object) -> None:
    """An async function, for arguments that need a plain function."""


async def test_work_of_the_other_kind_is_refused_before_a_grant_is_taken(threads: Any) -> None:
    def runners(client: Any) -> list[Any]:
        return [client.election("/a"), client.queue("/a"), client.partitions("/a", [1])]

    async with client_of(InlineServer()) as tasks:
        for runner in runners(tasks):
            with pytest.raises(TypeError, match=r"use coord_client\.sync"):
                await runner.run(print)
            with pytest.raises(TypeError, match=r"use coord_client\.sync"):
                runner.running(print)
    for runner in runners(threads):
        for call in runner.run, runner.running:
            with pytest.raises(TypeError, match=r"needs coord_client\.connect"):
                call(do_nothing)


async def yield_nothing(_: object) -> AsyncIterable[None]:
    """An async generator, for arguments that need a plain function."""
    yield


@pytest.mark.parametrize("condition", [do_nothing, yield_nothing])
async def test_async_condition_does_not_count_as_true(condition: Any) -> None:
    async with client_of(InlineServer()) as client, client.replicated("/a") as replica:
        with pytest.raises(TypeError, match=f"{condition.__name__} must be a plain function"):
            await replica.wait(condition)


async def test_async_callback_of_a_watch_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    callback: Any = do_nothing
    async with client_of(InlineServer()) as client:
        _, watch = await client.exists_and_watch("/a")
        watch.add_callback(callback)
        await client.create("/a")

        assert "do_nothing must be a plain function" in caplog.text
        with pytest.raises(TypeError, match="do_nothing must be a plain function"):
            watch.add_callback(callback)


async def test_draft_refuses_a_queue_of_the_other_client(threads: Any) -> None:
    queue = threads.queue("/jobs")
    async with client_of(InlineServer()) as client, client.replicated("/a") as replica:
        with pytest.raises(ValueError, match="belongs to another client"):
            await replica.update(lambda draft: draft.put(queue, b""))
