"""Mistakes in the use of the client raise an error that names the remedy."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import anyio
import pytest

from coord_client import Create, NoNode, connect, sync
from coord_client.fencing import FileFence
from coord_protocol.address import parse_hosts
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of, open_sync_client
from tests.client.records import KEY, Total, add


async def test_configuration_refuses_reads_after_its_scope() -> None:
    async with client_of(InlineServer()) as client:
        async with client.config("/app", default=b"") as config:
            pass

        assert not config.is_live
        for name in "value", "stat", "version", "refused":
            with pytest.raises(RuntimeError, match="open it again"):
                getattr(config, name)
        for call in config.refresh, config.changes().__aenter__:
            with pytest.raises(RuntimeError, match="open it again"):
                await call()


async def test_replicas_refuse_calls_after_their_scopes() -> None:
    async with client_of(InlineServer()) as client:
        async with client.replicated("/app", Total) as totals:
            reads: list[Callable[[], object]] = [
                *(
                    partial(list, totals),
                    partial(len, totals),
                    totals.snapshot,
                    totals.keys,
                    totals.values,
                    totals.items,
                ),
                *(lambda: totals[KEY], lambda: totals.get(KEY), lambda: KEY in totals),
            ]
            calls: list[Callable[[], Awaitable[object]]] = [
                *(partial(totals.update, add(1)), partial(totals.set, KEY, Total()), partial(totals.delete, "a")),
                *(totals.sync, partial(totals.wait, bool)),
            ]
            for call in calls:
                await call()
            for read in reads:
                read()

        for call in *calls, lambda: totals.changes().__aenter__(), lambda: totals.register("a", Total()).__aenter__():
            with pytest.raises(RuntimeError, match="open it again"):
                await call()
        for read in reads:
            with pytest.raises(RuntimeError, match="open it again"):
                read()


async def test_replicas_refuse_a_relative_path() -> None:
    async with client_of(InlineServer()) as client:
        with pytest.raises(ValueError, match="invalid path"):
            await client.replicated("app", Total).__aenter__()


async def test_recipe_refuses_an_invalid_path_at_once() -> None:
    """A background task would only log the error, or close the client with it."""
    async with client_of(InlineServer()) as client:
        partitions = partial(client.partitions, ids=[1])
        makers: list[Callable[[str], object]] = [client.lock, client.election, client.queue, client.counter, partitions]
        for make in *makers, partial(client.once_per, interval=60):
            with pytest.raises(ValueError, match="invalid path 'app'"):
                make("app")
        for scope in client.config("app", default=b""), client.watch("app"):
            with pytest.raises(ValueError, match="invalid path 'app'"):
                await scope.__aenter__()


SCOPES: dict[str, Callable[[Any], Any]] = {
    "connect": lambda client: connect("a"),
    "watch": lambda client: client.watch("/a"),
    "take_over": lambda client: client.lock("/a").lease("ann").take_over(),
    "once_per": lambda client: client.once_per("/a", 60),
    "replicated": lambda client: client.replicated("/a"),
    "watch_leader": lambda client: client.election("/a").watch_leader(),
    "take": lambda client: client.queue("/a").take(),
    "config": lambda client: client.config("/a"),
}


async def test_scope_that_is_not_entered_with_async_with_names_the_remedy() -> None:
    async with client_of(InlineServer()) as client:
        for name, make in SCOPES.items():
            with pytest.warns(RuntimeWarning, match=f"`{name}.*never entered: use `async with`"):
                make(client)
            with pytest.raises(TypeError, match="needs `async with`"), make(client):
                pass


async def test_scope_is_not_its_value_and_is_entered_once() -> None:
    scope: Any = connect("127.0.0.1:1", wait=False)
    with pytest.raises(AttributeError, match="`as`"):
        scope.get("/")
    async with scope:
        pass
    with pytest.raises(RuntimeError, match="only once"):
        await scope.__aenter__()


def test_threads_are_told_of_a_scope_without_effect() -> None:
    with open_sync_client("a", dial=InlineServer().dial) as client:

        def omit_the_entry() -> None:
            client.watch("/a")
            client.exists("/")  # the event loop has then released the scope

        with pytest.warns(RuntimeWarning) as warned:
            omit_the_entry()

    assert ["never entered" in str(each.message) for each in warned] == [True]


def test_file_fence_warns_without_a_block(tmp_path: Path) -> None:
    with pytest.warns(RuntimeWarning, match="`admit.*never entered: use `with`") as warned:
        FileFence(tmp_path / "fence").admit(7)

    assert warned[0].filename == __file__


def test_stop_on_signals_for_threads_warns_without_a_block() -> None:
    with open_sync_client("a", dial=InlineServer().dial) as client, pytest.warns(RuntimeWarning, match="never entered"):
        sync.stop_on_signals(client)


async def test_loop_over_a_stream_after_its_scope_is_refused() -> None:
    async with (
        client_of(InlineServer()) as client,
        client.config("/a", default=b"") as cache,
        client.replicated("/a") as replica,
    ):
        with client.states() as states:
            streams: list[Any] = [states]
        for scope in (
            *(
                client.watch("/a"),
                client.election("/a").watch_leader(),
                cache.changes(),
                replica.changes(),
            ),
        ):
            async with scope as stream:
                streams.append(stream)
        for stream in streams:
            with pytest.raises(RuntimeError, match="inside of the block"):
                aiter(stream)


async def test_states_of_a_closed_client_end() -> None:
    async with client_of(InlineServer()) as client:
        pass
    with anyio.fail_after(1), client.states() as states:
        assert len([state async for state in states]) == 1


def test_client_refuses_calls_from_another_event_loop() -> None:
    async def main() -> None:
        async with client_of(InlineServer()) as client:
            with ThreadPoolExecutor(1) as pool, pytest.raises(RuntimeError, match="another event loop"):
                pool.submit(asyncio.run, asyncio.wait_for(client.exists("/"), 1)).result()

    asyncio.run(main())


@pytest.mark.parametrize("hosts", ["a:1/app,b:1/app", "a/app,b", "a:1/app;b:1/app", "a:1/app b:1", "a/app:2181"])
def test_server_in_the_chroot_is_refused(hosts: str) -> None:
    with pytest.raises(ValueError, match="write the chroot once"):
        parse_hosts(hosts)


@pytest.mark.parametrize("hosts", ["http://a:2181", "zk://a:1,b:1/app", "a:1, https://b", "tcp://[::1]:1", "://a"])
def test_url_is_refused_with_the_form_of_a_server_list(hosts: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COORD_SERVERS", hosts)

    with pytest.raises(ValueError, match=r"COORD_SERVERS: .* remove '\w*://', .* zk1:2181,zk2:2181"):
        sync.connect()


@pytest.mark.parametrize(("hosts", "chroot"), [("a:1/app:7", "/app:7"), ("a/my app", "/my app"), ("a/app\n", "/app")])
def test_unusual_chroot_is_accepted(hosts: str, chroot: str) -> None:
    assert parse_hosts(hosts)[1] == chroot


async def test_create_names_the_missing_parent() -> None:
    async with client_of(InlineServer()) as client:
        lease = client.lock("/lock").lease("ann")
        await lease.acquire(ttl=60)
        for create in client.create, client.put, lease.create, lambda *it: client.transaction(Create(*it)):
            with pytest.raises(NoNode, match=r"^/a/b: its parent /a does not exist: .*make_parents") as raised:
                await create("/a/b", b"")
            assert raised.value.path == "/a/b"
    async with client_of(InlineServer(), hosts="a/app") as client:
        with pytest.raises(NoNode, match="the chroot /app does not exist: pass make_parents=True"):
            await client.create("/a")


async def test_grant_in_place_of_its_fence_names_the_call() -> None:
    held: Any
    async with client_of(InlineServer()) as client, client.replicated("/r") as replica, client.lock("/l") as held:
        queue = client.queue("/q")
        await queue.put(b"")
        async with queue.take() as item:
            writes: list[Callable[..., Awaitable[object]]] = [
                *(partial(client.counter("/c").add, 1), partial(queue.put, b""), partial(queue.put_all, [b""])),
                *(partial(replica.update, len), partial(replica.set, "a", b""), partial(replica.delete, "a")),
                lambda fence: replica.register("a", b"", fence=fence).__aenter__(),
                lambda fence: client.transaction(Create("/a"), fence),
                item.consume,
            ]
            for write in writes:
                for mistake in held, held.fence, held.token:
                    with pytest.raises(TypeError, match=r"`held\.fence\(\)`"):
                        await write(fence=mistake)


async def test_object_in_a_plain_with_names_the_remedy() -> None:
    async with client_of(InlineServer()) as client:
        objects: list[Any] = [client.lock("/a"), client.election("/a")]
        for each in objects:
            with pytest.raises(TypeError, match=f"`{type(each).__name__}` needs `async with`"), each:
                pass


async def test_cancelled_watch_does_not_wait_forever() -> None:
    async def wait() -> None:
        with anyio.fail_after(1), pytest.raises(RuntimeError, match="was cancelled"):
            await change.wait()

    async with client_of(InlineServer()) as client, anyio.create_task_group() as tasks:
        _, change = await client.exists_and_watch("/a")
        tasks.start_soon(wait)
        await client.exists("/")

        change.cancel()

        await wait()


async def test_release_in_another_thread_is_refused_and_changes_nothing() -> None:
    async with client_of(InlineServer()) as client:
        lock, queue = client.lock("/lock"), client.queue("/queue")
        held = await lock.acquire()
        await queue.put(b"")
        async with queue.take() as item:
            for release in (held.release, item.release, lambda: asyncio.run(lock.release())):
                with ThreadPoolExecutor(1) as pool, pytest.raises(RuntimeError, match="another event loop"):
                    pool.submit(release).result()

        await lock.release()

        assert (await lock.holders(), await queue.size()) == ([], 0)


async def test_empty_profile_is_refused() -> None:
    with pytest.raises(ValueError, match="profile is empty"):
        await connect(profile="").__aenter__()
