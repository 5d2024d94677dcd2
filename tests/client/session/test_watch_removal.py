"""A watch that has ended in the client ends on the server, and the watches of other tasks stay."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Final

import anyio
import pytest

from coord_client import Client, EventType, Watch
from coord_protocol.errors import NoAuth, WaitTimeout
from coord_protocol.jute import Record
from coord_protocol.requests import OpCode
from tests.client.backends import on_asyncio, on_both_backends
from tests.client.every_recipe import USES
from tests.client.inline_server import UNREADABLE, Action, InlineServer, Once
from tests.client.opening import client_of
from tests.client.records import Total, add

Call = Callable[[Client, str], Awaitable[object]]
Read = Callable[[Client, str], Awaitable[tuple[object, Watch]]]

READS: Final[dict[str, Read]] = {name: getattr(Client, name) for name in dir(Client) if name.endswith("_and_watch")}
MAX_REQUESTS: Final = 100  # per call


async def settle() -> None:
    """Let all other tasks run until they wait. This is too short for a ping, which would wake the writer."""
    await anyio.sleep(0.01)


@asynccontextmanager
async def delayed_replies(server: InlineServer) -> AsyncIterator[None]:
    """Hold back the replies to the newest connection, and deliver them together at the end of the block."""
    link = server.links[-1]
    link.held = []
    yield
    await settle()
    link.release()
    await settle()


async def enter_and_leave(
    open_scope: Callable[[Client, str], AbstractAsyncContextManager[object]], client: Client, path: str
) -> None:
    async with open_scope(client, path):
        await settle()


async def read_and_cancel(read: Read, client: Client, path: str) -> None:
    await client.create(path)
    _, watch = await read(client, path)
    watch.cancel()


async def watch_missing_znode(client: Client, path: str) -> None:
    _, watch = await client.exists_and_watch(path)
    watch.cancel()


async def fire_only_the_recursive_watch(client: Client, path: str, *, is_recursive_first: bool) -> None:
    child = await client.create(f"{path}/child", make_parents=True)
    async with client.watch(path, recursive=is_recursive_first), client.watch(path, recursive=not is_recursive_first):
        await client.set(child, b"")


async def wait_for_changes(client: Client, path: str) -> None:
    async with client.watch(path) as changes:
        await client.create(path)
        await changes.next()
        with suppress(WaitTimeout):
            await changes.next(timeout=1)


async def wait_for_leader(client: Client, path: str) -> None:
    async with client.election(path).watch_leader() as leaders:
        await leaders.next()
        with suppress(WaitTimeout):
            await leaders.next(timeout=1)


async def wait_for_lock(client: Client, path: str) -> None:
    with suppress(WaitTimeout):
        async with client.lock(path, timeout=1):
            pytest.fail("the lock has two holders")


async def behind_holder(call: Call, client: Client, path: str) -> None:
    await client.create(f"{path}/other__lock__", ephemeral=True, sequence=True, make_parents=True)
    await call(client, path)


async def wait_for_item(client: Client, path: str) -> None:
    with suppress(WaitTimeout):
        async with client.queue(path).take(timeout=1):
            pytest.fail("the queue is not empty")


async def give_item_back(client: Client, path: str) -> None:
    queue = client.queue(path)
    await queue.put(b"")
    async with queue.take() as item:
        item.release()


async def sync_replica(client: Client, path: str) -> None:
    async with client.replicated(path, Total) as totals:
        await totals.sync()


CALLS: Final[dict[str, Call]] = {
    **{name: partial(read_and_cancel, read) for name, read in READS.items()},
    **{name: partial(enter_and_leave, use) for name, use in USES.items()},
    "missing znode": watch_missing_znode,
    "watch": partial(enter_and_leave, Client.watch),
    "recursive watch": partial(enter_and_leave, partial(Client.watch, recursive=True)),
    "recursive and plain watch": partial(fire_only_the_recursive_watch, is_recursive_first=True),
    "plain and recursive watch": partial(fire_only_the_recursive_watch, is_recursive_first=False),
    "watch with timeout": wait_for_changes,
    "config": partial(enter_and_leave, lambda client, path: client.config(path, default=b"")),
    "watch_leader without leader": wait_for_leader,
    "watch_leader with leader": partial(behind_holder, wait_for_leader),
    "lock with timeout": partial(behind_holder, wait_for_lock),
    "queue with timeout": wait_for_item,
    "released item": give_item_back,
    "replica sync": sync_replica,
}
"""Each way to set a watch and end it, on a path that does not exist yet."""


async def cancel_at_request(server: InlineServer, position: int, call: Callable[[], Awaitable[object]]) -> bool:
    """Cancel `call` while its request number `position` is in flight. Return False if it sends fewer requests."""
    scope = anyio.CancelScope()
    server.seen.clear()

    async def deliver_replies() -> None:
        await settle()
        server.links[-1].release()

    def on_request(opcode: OpCode, record: Record | None) -> Action:
        if len(server.seen) != position:
            return Action.SERVE
        scope.cancel()
        tasks.start_soon(deliver_replies)
        return Action.HOLD

    async with anyio.create_task_group() as tasks:
        server.on_request = on_request
        with scope:
            await call()
        server.on_request = lambda opcode, record: Action.SERVE
    return scope.cancel_called


@pytest.mark.parametrize("name", CALLS)
@on_asyncio
async def test_ended_watch_leaves_nothing_on_the_server(name: str) -> None:
    """One connection repeats the call on new paths: cancelled at each of its requests, and finally to its end."""
    server = InlineServer()
    server.create("/app")
    async with client_of(server, hosts="a:1/app") as client:
        for position in range(1, MAX_REQUESTS):
            was_cancelled = await cancel_at_request(server, position, partial(CALLS[name], client, f"/{position}"))
            await settle()

            assert server.watch_count == 0, f"after request {position}"
            assert not client.session.watches.cancelled
            if not was_cancelled:
                break
        else:
            pytest.fail("the call never ends")
        assert len(server.links) == 1


@pytest.mark.parametrize(
    "name", ["lock", "reader", "semaphore", "election", "once_per", "lock with timeout", "queue", "released item"]
)
@on_asyncio
async def test_watch_on_own_znode_needs_no_removal(name: str) -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await CALLS[name](client, "/a")
        await settle()

        assert server.count(OpCode.REMOVE_WATCHES) == 0


@on_both_backends
async def test_watch_that_fires_or_is_replaced_needs_no_removal() -> None:
    server = InlineServer()
    async with client_of(server) as client, client.replicated("/totals", Total) as totals:
        _, watch = await client.exists_and_watch("/a")
        await client.create("/a")
        watch.cancel()
        await totals.update(add(1))
        await totals.sync()
        await settle()

        assert server.count(OpCode.REMOVE_WATCHES) == 0


@on_both_backends
async def test_no_call_waits_for_a_removal() -> None:
    server = InlineServer()
    server.on_request = Once(Action.HOLD, OpCode.REMOVE_WATCHES)
    async with client_of(server) as client:
        with anyio.fail_after(1):
            await enter_and_leave(Client.watch, client, "/a")
        await settle()
        with anyio.move_on_after(1):
            await client.exists_and_watch("/a")

        assert [opcode for opcode, _ in server.seen[-2:]] == [OpCode.REMOVE_WATCHES, OpCode.EXISTS]


@pytest.mark.parametrize("name", READS)
@pytest.mark.parametrize("moment", ["queued", "in flight", "in the same batch", "answered"])
@on_asyncio
async def test_cancel_keeps_the_watch_of_another_read(name: str, moment: str) -> None:
    server = InlineServer()
    server.create("/a")
    async with client_of(server) as client, anyio.create_task_group() as tasks:
        _, cancelled = await READS[name](client, "/a")
        _, trigger = await client.exists_and_watch("/trigger")
        trigger.add_callback(lambda _: cancelled.cancel())

        async def wait_for_deletion() -> None:
            if moment == "queued":
                cancelled.cancel()
            _, watch = await READS[name](client, "/a")
            assert (await watch.wait(timeout=1)).type is EventType.DELETED

        async with delayed_replies(server):
            if moment == "in the same batch":
                server.create("/trigger")
            tasks.start_soon(wait_for_deletion)
            await settle()
            if moment == "in flight":
                cancelled.cancel()
        cancelled.cancel()
        await settle()

        server.remove("/a")


@on_both_backends
async def test_closed_stream_keeps_the_watch_of_a_stream_whose_read_is_in_flight() -> None:
    server = InlineServer()
    async with client_of(server) as client, anyio.create_task_group() as tasks:

        async def wait_for_change() -> None:
            async with client.watch("/a", recursive=True) as changes:
                await changes.next(timeout=1)

        async with client.watch("/a"):
            server.on_request = Once(Action.HOLD, OpCode.READ_CHANGES)
            tasks.start_soon(wait_for_change)
            await settle()
        await settle()
        server.links[-1].release()
        await settle()

        server.create("/a")


@on_both_backends
async def test_cancelled_consumer_keeps_the_watch_of_a_consumer_whose_claim_is_in_flight() -> None:
    server = InlineServer()
    async with client_of(server) as client, anyio.create_task_group() as tasks:

        async def take() -> None:
            async with client.queue("/jobs").take(timeout=2):
                pass

        tasks.start_soon(wait_for_item, client, "/jobs")
        await settle()
        async with delayed_replies(server):
            tasks.start_soon(take)
            await anyio.sleep(1)  # the first consumer gives up

        await client.queue("/jobs").put(b"")


@on_both_backends
async def test_cancel_keeps_the_watch_of_a_claim_in_flight() -> None:
    server = InlineServer()
    async with client_of(server) as client, anyio.create_task_group() as tasks:
        queue = client.queue("/jobs")
        item = await queue.put(b"")
        claim = f"/jobs/items/{item}/claim-{server.zxid + 2}"  # the name that the next claim gets
        _, watch = await client.exists_and_watch(claim)

        async def hold_item() -> None:
            async with queue.take():
                await anyio.sleep(1)

        async with delayed_replies(server):
            tasks.start_soon(hold_item)
            await settle()
            watch.cancel()

        assert claim in server.znodes
        assert server.watch_count == 1


@on_both_backends
async def test_cancel_keeps_the_watch_of_a_contender_that_asks_again_after_a_reconnect() -> None:
    server = InlineServer()
    async with client_of(server) as client, anyio.create_task_group() as tasks:
        await client.create("/lock/other__lock__", ephemeral=True, sequence=True, make_parents=True)
        tasks.start_soon(client.lock("/lock").acquire)
        await settle()
        _, watch = await client.get_and_watch(f"/lock/{server.children('/lock')[-1]}")
        server.on_request = Once(Action.HOLD, OpCode.LOCK_STATUS)
        server.cut_all()
        await anyio.sleep(1)
        assert server.links[-1].held

        watch.cancel()
        await settle()
        server.links[-1].release()
        await settle()

        assert server.watch_count == 1
        tasks.cancel_scope.cancel()


@on_both_backends
async def test_postponed_removal_is_sent_if_the_read_in_flight_is_refused() -> None:
    server = InlineServer()
    server.create("/a")
    async with client_of(server) as client:
        _, watch = await client.get_and_watch("/a")
        server.set_acl("/a", UNREADABLE)

        async def read_in_vain() -> None:
            with pytest.raises(NoAuth):
                await client.get_and_watch("/a")

        async with anyio.create_task_group() as tasks, delayed_replies(server):
            tasks.start_soon(read_in_vain)
            await settle()
            watch.cancel()

        assert server.watch_count == 0


@on_both_backends
async def test_removal_is_not_carried_over_to_the_next_connection() -> None:
    server = InlineServer()
    server.on_request = Once(Action.CUT_BEFORE, OpCode.REMOVE_WATCHES)
    async with client_of(server) as client:
        _, before_outage = await client.exists_and_watch("/before")
        _, during_outage = await client.exists_and_watch("/during")
        _, restored = await client.exists_and_watch("/restored")

        server.is_reachable = False
        before_outage.cancel()
        await settle()
        during_outage.cancel()
        server.is_reachable = True
        await client.exists_and_watch("/before")
        await settle()
        assert server.count(OpCode.REMOVE_WATCHES) == 1
        assert server.watch_count == 2

        restored.cancel()
        await settle()
        assert server.watch_count == 1


@on_both_backends
async def test_removal_above_the_size_limit_does_not_break_the_connection() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        overhead = 13  # bytes of the header, the path's length and the watch flag
        await watch_missing_znode(client, "/".ljust(client.session.max_request_bytes - overhead, "a"))
        await settle()

        assert server.links[0].is_open


@on_both_backends
async def test_cancel_from_another_thread_is_refused_and_changes_nothing() -> None:
    async with client_of(InlineServer()) as client:
        _, watch = await client.exists_and_watch("/a")

        with pytest.raises(RuntimeError, match="belongs to another event loop"):
            await anyio.to_thread.run_sync(watch.cancel)

        await client.create("/a")
        assert watch.has_fired
        await anyio.to_thread.run_sync(watch.cancel)  # a watch that has ended needs no event loop
