"""Faults that must hit one particular request. Most tests try all moments of an operation, on a simulated cluster."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress

import pytest
import trio

import coord
from coord import SimulatedWorld
from coord.admin import Admin
from coord.admin.requests import child_pages
from coord_client import Client, Create, Delete, Item, NoNode
from coord_protocol.errors import ClientClosed, ConnectionLost, CoordError, LockLost, OperationTimeout
from coord_protocol.policies import policy_path
from coord_protocol.records import READ_ACL_UNSAFE
from tests.client.grants.kinds import taken_over

ONE_WAY = 0.05
"""Seconds from the slow client to its server."""


@pytest.fixture
async def world() -> AsyncIterator[SimulatedWorld]:
    async with coord.simulated(servers=1) as world:
        yield world


async def slow_client(world: SimulatedWorld) -> Client:
    client = await world.connect(session_timeout=2.0, retry_timeout=30.0)
    world.delay(client, ONE_WAY)
    return client


@pytest.mark.ci
@pytest.mark.parametrize(
    "grant",
    [
        lambda client: client.lock("/lock"),
        taken_over,
        lambda client: client.queue("/jobs").take(),
    ],
    ids=["lock", "lease", "item"],
)
async def test_body_does_not_begin_if_its_grant_has_ended_during_a_pause(
    world: SimulatedWorld, grant: Callable[[Client], AbstractAsyncContextManager[object]]
) -> None:
    """The reply that grants the lock waits in the socket. A body would run until its first `await`."""
    client, began = await slow_client(world), list[float]()
    await client.ensure_path("/lock")
    await client.queue("/jobs").put_all([b""] * 40)

    async def enter() -> None:
        with suppress(CoordError):
            async with grant(client):
                began.append(trio.current_time())

    for requests in [*range(9)] * 3:  # the order of the tasks after the pause is random
        async with trio.open_nursery() as nursery:
            nursery.start_soon(enter)
            await trio.sleep((2 * requests + 1) * ONE_WAY)
            world.pause(client)
            await trio.sleep(3)
            world.resume(client)
            resumed_at = trio.current_time()
        assert resumed_at not in began
        await trio.sleep(1.5)


async def crdt_client(world: SimulatedWorld, type_: str) -> Client:
    client = await slow_client(world)
    await client.create("/m")
    await client.create(policy_path("/m"), f"kind=crdt type={type_}".encode(), make_parents=True)
    return client


async def lose_reply(world: SimulatedWorld, client: Client, away: float) -> None:
    await trio.sleep(1.5 * ONE_WAY)
    world.drop(client)
    world.partition({client}, {1})
    await trio.sleep(away)
    world.heal()


async def test_addition_is_sent_again_in_the_next_session(world: SimulatedWorld, nursery: trio.Nursery) -> None:
    client = await crdt_client(world, "counter")
    nursery.start_soon(lose_reply, world, client, 5.0)

    assert await client.crdt.counter("/m").add(1) == 1


async def test_text_is_not_written_twice(world: SimulatedWorld, nursery: trio.Nursery) -> None:
    """Another client may have replaced it in between."""
    client = await crdt_client(world, "register")
    nursery.start_soon(lose_reply, world, client, 0.1)

    with pytest.raises(ConnectionLost) as caught:
        await client.crdt.register("/m").write("green")

    assert not caught.value.definite


async def test_update_is_not_lost_while_a_record_is_registered_again(world: SimulatedWorld) -> None:
    client, other = await slow_client(world), await world.connect()

    async with client.replicated("/servers", int) as servers, servers.register("a", -1):
        for moment in range(8):
            await other.transaction(Delete("/servers/a"), Delete("/servers"))
            await trio.sleep((moment + 0.5) * ONE_WAY)
            await servers.set("a", moment)
            await trio.sleep(1.5)
            data, stat = await other.get("/servers/a")
            assert (int(data), stat.ephemeral_owner) == (moment, client.session_id)


@pytest.mark.ci
async def test_watch_fires_if_the_connection_breaks_before_it_is_set_again(world: SimulatedWorld) -> None:
    """Answers that come before, such as that to the first of several setWatches, must not count as seen."""
    client, other = await slow_client(world), await world.connect()
    for number in range(3):
        await client.exists_and_watch(f"/{number}{'x' * 100_000}")

    for moment in range(30):
        _, change = await client.get_children_and_watch("/")
        world.drop(client)
        await other.create(f"/{moment}")
        await trio.sleep(0.01)
        await client.session.wait_connected()
        await trio.sleep(2 * ONE_WAY + moment * 0.0002)
        world.drop(client)
        await trio.sleep(3)
        assert change.has_fired


async def test_error_names_a_server_without_a_quorum(coord_world: SimulatedWorld) -> None:
    coord_world.kill(1)
    coord_world.kill(2)

    for servers in ([3], [1, 2, 3]):
        with pytest.raises(OperationTimeout, match=r"10\.1\.0\.3:2181: .*may have no quorum"):
            await coord_world.connect(servers=servers, connect_timeout=2.0)


async def test_client_that_had_a_plain_connection_suspects_the_quorum_before_tls(coord_world: SimulatedWorld) -> None:
    """A server that accepts only TLS closes the connection in the same way, so TLS is still named."""
    client = await coord_world.connect(servers=[3], retry_timeout=5)
    coord_world.kill(1)
    coord_world.kill(2)
    await trio.sleep(10)

    with pytest.raises(OperationTimeout) as raised:
        await client.create("/a")

    message = str(raised.value)
    assert message.index("no quorum") < message.index("TLS")


@pytest.mark.parametrize("write", ["add", "put", "consume"])
async def test_close_after_a_lost_reply_is_not_definite(world: SimulatedWorld, write: str) -> None:
    client = await crdt_client(world, "counter")
    queue = client.queue("/jobs")
    await queue.put(b"")
    is_over = trio.Event()

    async def hold_item(task_status: trio.TaskStatus[Item[bytes]]) -> None:
        """The item's block is in another task, because the close cancels that block."""
        with suppress(LockLost):
            async with queue.take() as item:
                task_status.started(item)
                with trio.CancelScope(shield=True):
                    await is_over.wait()

    writes: dict[str, Callable[[], Awaitable[object]]] = {
        "add": client.crdt.counter("/m").add,
        "put": lambda: queue.put(b""),
        "consume": lambda: item.consume(),  # noqa: PLW0108  (`item` is assigned later)
    }

    async def close() -> None:
        nursery.start_soon(lose_reply, world, client, 5.0)  # a closing client would otherwise recall the outcome
        await trio.sleep(0.5)
        await client.session.close()

    async with trio.open_nursery() as nursery:
        item = await nursery.start(hold_item)
        nursery.start_soon(close)
        try:
            with pytest.raises(ClientClosed) as caught:
                await writes[write]()
        finally:
            is_over.set()

    assert not caught.value.definite


async def test_consumer_that_lost_an_item_leaves_its_next_holder_alone(
    world: SimulatedWorld, nursery: trio.Nursery
) -> None:
    slow, other = await slow_client(world), await world.connect()
    await other.queue("/jobs").put(b"")

    async def hold(task_status: trio.TaskStatus[str]) -> None:
        with suppress(LockLost):
            async with slow.queue("/jobs").take() as item:
                task_status.started(item.path)
                await trio.sleep_forever()

    path = await nursery.start(hold)
    [claim] = await other.get_children(path)
    await other.delete(f"{path}/{claim}")

    async with other.queue("/jobs").take() as item:
        await trio.sleep(2)
        item.check()


async def test_parent_of_a_lock_stays_if_the_application_uses_it(world: SimulatedWorld) -> None:
    client = await world.connect()
    async with client.lock("/ids/lock"), client.lock("/protected/lock"), client.lock("/unused/lock"):
        await client.counter("/ids").add(1)
        await client.set_acl("/protected", READ_ACL_UNSAFE)

    await trio.sleep(10)

    assert await client.counter("/ids").value() == 1
    assert await client.exists("/protected")
    assert not await client.exists("/ids/lock")
    assert not await client.exists("/unused")


@pytest.mark.ci
async def test_long_list_of_children_skips_no_child_that_a_failed_multi_has_deleted() -> None:
    names = [f"{number:04}" for number in range(2500)]
    async with coord.simulated() as world, trio.open_nursery() as tasks:
        reader, writer = await world.connect(), await world.connect()
        await writer.transaction(Create("/a"), *(Create(f"/a/{name}") for name in names))
        await reader.sync()
        world.delay(reader, 0.05)

        async def fail_to_delete() -> None:
            for name in names:
                with pytest.raises(NoNode):
                    await writer.transaction(Delete(f"/a/{name}"), Delete("/missing"))

        tasks.start_soon(fail_to_delete)
        listed = await reader.get_children("/a", in_pages=True)
        tasks.cancel_scope.cancel()

    assert sorted(listed) == names


async def test_long_list_of_children_is_read_without_a_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.core.frontend.pages.MAX_PAGE_ITEMS", 1)
    async with coord.simulated() as world:
        writer = await world.connect()
        await writer.transaction(Create("/a"), Create("/a/x"), Create("/a/y"))
        await Admin(writer).set_policy("/a", "reads=any")
        await trio.sleep(1)
        world.partition({1, 2}, {3})
        await trio.sleep(5)
        reader = await world.connect(servers=[3], read_only=True)

        assert sorted(await reader.get_children("/a", in_pages=True)) == ["x", "y"]


async def test_pages_skip_no_child_after_the_server_has_loaded_a_snapshot(
    world: SimulatedWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coord.core.frontend.pages.MAX_PAGE_ITEMS", 2)
    client = await world.connect()
    await client.transaction(Create("/a"), *(Create(f"/a/{name}") for name in "uvwxyz"))
    for _ in range(3):  # a simulated server takes a snapshot after each MiB of the log
        await client.put("/filler", bytes(500_000))
    await trio.sleep(1)
    assert (await Admin(client).status()).snapshot.index
    pages = child_pages(client, "/a")
    names = await anext(pages)

    world.kill(1)
    world.start(1)
    async for page in pages:
        names += page

    assert set(names) == set("uvwxyz")


@pytest.mark.ci
async def test_long_list_of_children_ends_although_a_producer_is_faster() -> None:
    items = [Create(f"/a/{'job' * 200}-", sequence=True)] * 250
    async with coord.simulated() as world, trio.open_nursery() as tasks:
        reader, writer = await world.connect(), await world.connect()
        await writer.transaction(Create("/a"), Create("/a/first"), Create("/a/last"))
        for _ in range(5):
            await writer.transaction(*items)
        await reader.sync()
        world.delay(reader, 0.1)

        async def produce() -> None:
            for _ in range(40):
                await writer.transaction(*items)
                await trio.sleep(0.15)
            pytest.fail("the list does not end")

        tasks.start_soon(produce)
        listed = await reader.get_children("/a", in_pages=True)
        tasks.cancel_scope.cancel()

    assert len(listed) >= 1250


async def test_long_list_of_children_ends_with_the_smallest_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.core.frontend.pages.MAX_PAGE_ITEMS", 1)
    names = [f"job-{number}" for number in range(5)]
    async with coord.simulated() as world:
        client = await world.connect()
        await client.transaction(Create("/a"), *(Create(f"/a/{name}") for name in names))
        world.delay(client, 0.05)

        with trio.fail_after(5):
            assert await client.get_children("/a", in_pages=True) == names
