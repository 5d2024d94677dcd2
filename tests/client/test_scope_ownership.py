"""Tests of scopes that are entered and left by different tasks or threads, and of exceptions that leave them."""

import asyncio
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, suppress
from typing import Any

import anyio
import pytest
import trio

from coord_client import Client, connect, sync
from coord_client.signals import running_trio
from coord_protocol.errors import ClientClosed, LeaseLost, LockLost
from tests.client.ways import World, in_every_way

pytestmark = pytest.mark.e2e

WAIT_TIMEOUT = 10.0
on_both_loops = in_every_way(extensions=True, cancels_body=True)


async def all_scopes(world: World, client: Client) -> list[Any]:
    recipes = world.recipes
    await recipes.LockingQueue(client, "/queue").put(b"job")
    return [
        world.connect_to(world.server),
        client.lock("/lock", timeout=0),
        recipes.ReadWriteLock(client, "/files", timeout=0).write(),
        recipes.Semaphore(client, "/permits", 1, timeout=WAIT_TIMEOUT),
        client.election("/election", timeout=0),
        client.election("/election").watch_leader(),
        client.lease(ttl=10),
        client.watch("/"),
        recipes.Party(client, "/party").join(),
        recipes.Party(client, "/party").watch_members(),
        recipes.ServiceRegistry(client, "/services").register(recipes.Service("mail", address="host", port=25)),
        recipes.ServiceRegistry(client, "/services").watch("mail"),
        recipes.TreeCache(client, "/tree"),
        recipes.ConfigCache(client, "/config", parse=bytes, default=b""),
        recipes.KeyValueMap(client, "/map"),
        recipes.LockingQueue(client, "/queue").take(timeout=WAIT_TIMEOUT),
        recipes.DoubleBarrier(client, "/round", 1),
    ]


@asynccontextmanager
async def in_generator(scope: Any) -> AsyncIterator[Any]:
    async with scope as value:
        yield value


@asynccontextmanager
async def in_exit_stack(scope: Any) -> AsyncIterator[Any]:
    async with AsyncExitStack() as stack:
        yield await stack.enter_async_context(scope)


class InClass:
    def __init__(self, scope: Any) -> None:
        self._scope = scope

    async def __aenter__(self) -> Any:
        return await self._scope.__aenter__()

    async def __aexit__(self, *error: object) -> Any:
        return await self._scope.__aexit__(*error)


WRAPPERS: list[Callable[[Any], Any]] = [lambda scope: scope, in_generator, in_exit_stack, InClass]


async def in_this_task(function: Callable[..., Awaitable[object]], *args: object) -> None:
    await function(*args)


async def in_new_task(function: Callable[..., Awaitable[object]], *args: object) -> None:
    if running_trio() is None:
        await asyncio.ensure_future(function(*args))
        return
    async with trio.open_nursery() as nursery:
        nursery.start_soon(function, *args)


@on_both_loops
async def test_any_task_can_leave_scopes_in_any_order(world: World) -> None:
    async with world.connect() as client:
        for wrap in (InClass, in_generator):
            for enter, leave in [(in_new_task, in_new_task), (in_this_task, in_new_task), (in_this_task, in_this_task)]:
                scopes: list[Any] = [wrap(scope) for scope in await all_scopes(world, client)]
                with anyio.fail_after(WAIT_TIMEOUT):
                    for scope in scopes:
                        await enter(scope.__aenter__)
                    for scope in scopes:
                        await leave(scope.__aexit__, None, None, None)

                assert await client.lock("/lock").holder() is None


@on_both_loops
async def test_scopes_outlive_the_task_group_that_entered_them_and_their_client(world: World) -> None:
    connection = world.connect()
    with anyio.fail_after(WAIT_TIMEOUT):
        client = await connection.__aenter__()
    scopes = await all_scopes(world, client)
    async with anyio.create_task_group() as tasks:
        for scope in scopes:
            tasks.start_soon(scope.__aenter__)

    await connection.__aexit__(None, None, None)

    for scope in scopes:
        with anyio.fail_after(WAIT_TIMEOUT), suppress(LockLost, LeaseLost):
            await scope.__aexit__(None, None, None)
    with pytest.raises(ClientClosed):
        await world.recipes.TreeCache(client, "/tree").__aenter__()


@on_both_loops
async def test_lost_lock_cancels_its_body_through_any_wrapper(world: World) -> None:
    async def hold(client: Client, lock: Any) -> None:
        async with lock as held:
            await client.delete(held.znode)
            await anyio.sleep_forever()

    async def hold_in_stack(client: Client) -> None:
        async with AsyncExitStack() as stack:
            await client.delete((await stack.enter_async_context(client.lock("/lock"))).znode)
            await anyio.sleep_forever()

    async with world.connect() as client:
        with anyio.fail_after(WAIT_TIMEOUT):
            for wrap in WRAPPERS:
                with pytest.raises(LockLost):
                    await hold(client, wrap(client.lock("/lock")))
            with pytest.raises(LockLost):
                await hold_in_stack(client)


@on_both_loops
async def test_lost_lock_without_running_body_fails_only_its_exit(world: World) -> None:
    async with world.connect() as client:
        for wrap, enter in [(InClass, in_this_task), *((wrap, in_new_task) for wrap in WRAPPERS)]:
            lock = wrap(client.lock("/lock"))
            await enter(lock.__aenter__)

            await client.delete(f"/lock/{(await client.get_children('/lock'))[0]}")
            await client.exists("/")

            with pytest.raises(LockLost):
                await lock.__aexit__(None, None, None)


@on_both_loops
async def test_inner_lock_cancels_its_body_after_outer_lock_was_left(world: World) -> None:
    async def hand_over_hand(client: Client) -> None:
        outer = AsyncExitStack()
        await outer.enter_async_context(client.lock("/outer"))
        async with client.lock("/inner") as held:
            await outer.aclose()
            await client.delete(held.znode)
            await anyio.sleep_forever()

    async with world.connect() as client:
        with anyio.fail_after(WAIT_TIMEOUT), pytest.raises(LockLost, match="/inner"):
            await hand_over_hand(client)


@in_every_way(extensions=True)
async def test_exception_leaves_every_scope_unchanged(world: World) -> None:
    def fail(error: Exception) -> None:
        try:
            int("port")
        except ValueError:
            raise error  # noqa: B904  (the implicit context is under test)

    async with world.connect() as client:
        for cause in (None, KeyError()):
            for scope in await all_scopes(world, client):
                error: Exception = ExceptionGroup("one error", [OSError()])
                if cause is not None:
                    error = RuntimeError()
                    error.__cause__ = cause

                with pytest.raises(type(error)) as raised:
                    async with scope:
                        fail(error)

                assert raised.value is error
                assert (error.__cause__, error.__suppress_context__) == (cause, cause is not None)
                assert isinstance(error.__context__, ValueError)
                assert traceback.extract_tb(error.__traceback__)[-1].name == "fail"


# Threads.


@pytest.fixture
def client(coord_address: str) -> Iterator[sync.Client]:
    with sync.connect(coord_address) as client:
        yield client


@contextmanager
def dependency(client: sync.Client) -> Iterator[Any]:
    with client.lock("/lock") as held:
        yield held


def lose_and_wait(client: sync.Client, held: Any) -> None:
    _, change = client.exists_and_watch("/never")
    client.delete(held.znode)
    change.wait()


def test_lost_lock_does_not_affect_other_work_of_entering_thread(client: sync.Client) -> None:
    plain, wrapped, stack = client.lock("/lock"), dependency(client), ExitStack()
    entries: list[tuple[Any, Callable[[], Any]]] = [
        (plain, plain.__enter__),
        (wrapped, wrapped.__enter__),
        (stack, lambda: stack.enter_context(client.lock("/lock"))),
    ]
    with ThreadPoolExecutor(1) as pool:
        for scope, enter in entries:
            held = pool.submit(enter).result(WAIT_TIMEOUT)
            waiting = pool.submit(held.wait_lost)

            client.delete(held.znode)

            assert waiting.result(WAIT_TIMEOUT)
            assert pool.submit(client.exists, "/").result(WAIT_TIMEOUT)
            with pytest.raises(LockLost):
                scope.__exit__(None, None, None)


def test_lost_lock_interrupts_its_body_through_any_wrapper(client: sync.Client) -> None:
    def acquire(stack: ExitStack) -> Any:
        return stack.enter_context(client.lock("/lock"))

    with pytest.raises(LockLost), dependency(client) as held:
        lose_and_wait(client, held)
    with pytest.raises(LockLost), ExitStack() as stack:
        lose_and_wait(client, acquire(stack))


def test_lost_lock_interrupts_generator_that_changed_threads(client: sync.Client) -> None:
    def stream() -> Iterator[None]:
        with client.lock("/lock") as held:
            yield
            lose_and_wait(client, held)

    steps = stream()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lambda: next(steps)).result(WAIT_TIMEOUT)

    with pytest.raises(LockLost):
        next(steps)


def test_connect_ends_if_all_tasks_are_cancelled_at_its_start() -> None:
    """`asyncio.run` does that when its main task ends."""

    async def work() -> None:
        async with connect("127.0.0.1:1"):
            pass

    async def main() -> None:
        worker = asyncio.create_task(work())
        await asyncio.sleep(0)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        await asyncio.wait([worker], timeout=WAIT_TIMEOUT)
        assert worker.cancelled()

    asyncio.run(main())
