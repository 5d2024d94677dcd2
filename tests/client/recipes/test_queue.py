"""Tests of the queue: each item goes to one consumer, once, in order."""

from contextlib import suppress

import anyio
import pytest

from coord_client.recipes import Queue
from coord_protocol.errors import BadArguments, SessionExpired, WaitTimeout
from coord_protocol.requests import OpCode
from tests.client.backends import on_both_backends
from tests.client.inline_server import Action, InlineServer
from tests.client.lost_answers import at_every_write
from tests.client.opening import client_of, cut
from tests.client.strangers import in_thread, kazoo_of
from tests.client.ways import ClientWorld, in_every_way

PATH = "/a/queue"


@in_every_way
async def test_items_are_taken_by_priority_and_then_in_order(world: ClientWorld) -> None:
    async with world.connect() as client:
        queue = world.recipes.Queue(client, PATH)
        with pytest.raises(WaitTimeout):
            await queue.get(timeout=0)
        for value, priority in ((b"1", 100), (b"2", 100), (b"urgent", 7), (b"late", 999)):
            await queue.put(value, priority)
        assert await queue.size() == 4

        assert [await queue.get(timeout=0) for _ in range(4)] == [b"urgent", b"1", b"2", b"late"]
        with pytest.raises(BadArguments, match="0 to 999"):
            await queue.put(b"", 1000)


@in_every_way
async def test_consumer_waits_for_an_item(world: ClientWorld) -> None:
    got: list[bytes | None] = []

    async with world.connect() as client, world.connect() as other:

        async def get() -> None:
            got.append(await world.recipes.Queue(other, PATH).get(timeout=10))

        with pytest.raises(WaitTimeout):
            await world.recipes.Queue(other, PATH).get(timeout=0.1)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(get)
            await world.recipes.Queue(client, PATH).put(b"")

    assert got == [b""]


@in_every_way
async def test_item_goes_to_one_of_many_consumers(world: ClientWorld) -> None:
    got: list[bytes] = []
    values = [b"%d" % number for number in range(20)]

    async with world.connect() as client, world.connect() as other, anyio.create_task_group() as tasks:

        async def consume(queue: Queue) -> None:
            while len(got) < len(values):
                with suppress(WaitTimeout):
                    got.append(await queue.get(timeout=0.1))

        for each in (client, client, other):
            tasks.start_soon(consume, world.recipes.Queue(each, PATH))
        for value in values:
            await world.recipes.Queue(client, PATH).put(value)

    assert sorted(got) == sorted(values)


@in_every_way
async def test_queue_works_with_kazoo(world: ClientWorld) -> None:
    async with world.connect() as client, kazoo_of(world) as kazoo:
        ours, theirs = world.recipes.Queue(client, PATH), kazoo.Queue(PATH)
        await ours.put(b"ours 1")
        await in_thread(theirs.put, b"theirs 1")
        await ours.put(b"ours 2")
        await in_thread(theirs.put, b"theirs 2", 50)
        assert len(theirs) == 4

        assert await ours.get(timeout=0) == b"theirs 2"
        assert await in_thread(theirs.get) == b"ours 1"
        assert await ours.get(timeout=0) == b"theirs 1"
        assert await in_thread(theirs.get) == b"ours 2"
        assert await in_thread(theirs.get) is None


@at_every_write
async def test_item_is_delivered_once_when_any_reply_is_lost(server: InlineServer) -> None:
    async with client_of(server) as client, client_of(server) as other:
        for value in (b"1", b"2", b"3"):
            await Queue(client, PATH).put(value)
        got = [await Queue(each, PATH).get(timeout=0) for each in (client, other, client)]
        with pytest.raises(WaitTimeout):
            await Queue(other, PATH).get(timeout=0)

    assert got == [b"1", b"2", b"3"]


@at_every_write
async def test_item_is_delivered_once_when_taken_before_put_is_repeated(server: InlineServer) -> None:
    """The item is already taken when the producer reconnects. Without a receipt, a retry would add it twice."""
    got: list[bytes | None] = []

    async def consume() -> None:
        while True:
            got.append(await Queue(other, PATH).get())

    async with client_of(server) as client, client_of(server) as other, anyio.create_task_group() as tasks:
        tasks.start_soon(consume)
        await Queue(client, PATH).put(b"1")
        await Queue(client, PATH).put(b"2")
        await anyio.sleep(10.0)
        tasks.cancel_scope.cancel()

    assert got == [b"1", b"2"]


@on_both_backends
async def test_waiting_consumer_continues_after_reconnect_and_session_expiry() -> None:
    server = InlineServer()
    got: list[bytes | None] = []

    async def consume() -> None:
        for _ in range(2):
            got.append(await Queue(client, PATH).get())

    async with (
        client_of(server, name="a") as client,
        client_of(server, name="b") as other,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(consume)
        await anyio.sleep(1.0)
        cut(server, client)
        await Queue(other, PATH).put(b"1")
        await anyio.sleep(5.0)
        assert got == [b"1"]
        server.expire(client.session_id)
        await Queue(other, PATH).put(b"2")

    assert got == [b"1", b"2"]


@on_both_backends
async def test_timeout_loses_no_item() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        started = anyio.current_time()
        with pytest.raises(WaitTimeout):
            await Queue(client, PATH).get(timeout=5.0)
        assert anyio.current_time() - started == pytest.approx(5.0)

        await Queue(client, PATH).put(b"1")
        assert await Queue(client, PATH).size() == 1


@on_both_backends
async def test_put_has_unknown_outcome_when_session_expires_before_reply() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await Queue(client, PATH).put(b"1")

        def expire(opcode: OpCode, _: object) -> Action:
            if opcode != OpCode.MULTI:
                return Action.SERVE
            server.on_request = lambda opcode, record: Action.SERVE
            server.unresumable.add(client.session_id)
            return Action.CUT_AFTER

        server.on_request = expire
        with pytest.raises(SessionExpired) as unknown:
            await Queue(client, PATH).put(b"2")

        assert not unknown.value.definite
        assert await Queue(client, PATH).size() == 2
