"""Tests of the semaphore: limited number of holders, granted in order of arrival. Faults: `test_lock_family.py`."""

from typing import Any

import anyio
import pytest

from coord_client import Client, Delete
from coord_protocol.errors import (
    WaitTimeout,
)
from coord_protocol.requests import OpCode
from tests.client.backends import on_both_backends
from tests.client.inline_server import Action, InlineServer, Once
from tests.client.opening import client_of

PATH = "/downloads"
QUEUE = "/downloads-__lock__"


async def hold(client: Client, name: str, log: list[str], seconds: float = 1.0) -> None:
    async with client.lock(PATH, permits=2, name=name):
        log.append(f"+{name}")
        await anyio.sleep(seconds)
        log.append(f"-{name}")


@on_both_backends
async def test_number_of_holders_is_limited_and_others_wait() -> None:
    server = InlineServer()
    log: list[str] = []
    async with client_of(server) as client, anyio.create_task_group() as tasks:
        for name in "abcd":
            tasks.start_soon(hold, client, name, log)
            await anyio.sleep(0.1)
        semaphore = client.lock(PATH, permits=2)
        assert [each.name for each in await semaphore.holders()] == ["a", "b"]
        assert [each.name for each in await semaphore.contenders()] == ["a", "b", "c", "d"]

    assert log == ["+a", "+b", "-a", "+c", "-b", "+d", "-c", "-d"]


@on_both_backends
async def test_new_client_does_not_overtake_waiting_one() -> None:
    """A permit is free, but the first client of the queue has not been notified yet. A new client waits behind it."""
    server = InlineServer()
    log: list[str] = []
    async with client_of(server) as a, client_of(server, name="b") as b, anyio.create_task_group() as tasks:
        async with a.lock(PATH, permits=2), a.lock(PATH, permits=2):
            tasks.start_soon(hold, b, "b", log)
            await anyio.sleep(0.5)
            server.cut_off.add("b")
        with pytest.raises(WaitTimeout):
            await a.lock(PATH, permits=2, timeout=0).__aenter__()
        server.heal()

    assert log == ["+b", "-b"]


@on_both_backends
async def test_layout_is_that_of_kazoo() -> None:
    """One child (32 hex digits) per permit in use, with the holder's name. The path stores the number of permits."""
    server = InlineServer()
    async with client_of(server, name="worker 7") as client, client.lock(PATH, permits=3) as permit:
        (name,) = server.children(PATH)
        assert permit.znode == f"{PATH}/{name}"
        assert len(name) == 32
        assert int(name, 16)
        assert server.znodes[permit.znode].data == b"worker 7"
        assert server.znodes[PATH].data == b"3"
        assert server.children(QUEUE) == [], "who has a permit does not wait for one"


@on_both_backends
async def test_only_first_of_queue_watches_permits() -> None:
    server = InlineServer()
    async with client_of(server) as client, anyio.create_task_group() as tasks:
        async with client.lock(PATH, layout="kazoo-semaphore"):
            for _ in range(10):
                tasks.start_soon(once, client)
            await anyio.sleep(0.5)
            server.seen.clear()
        await anyio.sleep(0.5)

        seen = [opcode for opcode, _ in server.seen]
        assert seen.count(OpCode.MULTI) == 1
        assert seen.count(OpCode.GET_CHILDREN2) == 1, "only the next contender watches the permits"
        assert seen.count(OpCode.CHILDREN_RANGE) == 1, "only the contender behind it reads the queue"
        tasks.cancel_scope.cancel()


async def once(client: Client) -> None:
    async with client.lock(PATH, layout="kazoo-semaphore"):
        await anyio.sleep(600)


# The number of permits.


@on_both_backends
async def test_different_number_of_permits_is_refused() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        async with client.lock(PATH, permits=3):
            with pytest.raises(ValueError, match="has 3 permits, not 4"):
                await client.lock(PATH, permits=4).__aenter__()
        assert server.children(PATH) == server.children(QUEUE) == []

        await client.delete(PATH)
        async with client.lock(PATH, permits=4):
            pass


@pytest.mark.parametrize(("data", "after"), [(b"", b"3"), (b"see the wiki", b"see the wiki")])
def test_znode_without_a_number_is_accepted(data: bytes, after: bytes) -> None:
    """Empty data: another client is about to write the number, as kazoo does. Text that is not a number is ignored."""

    @on_both_backends
    async def story() -> None:
        server = InlineServer()
        async with client_of(server) as client:
            await client.create(PATH, data)
            async with client.lock(PATH, permits=3):
                assert server.znodes[PATH].data == after

    for backend in ("trio", "asyncio"):
        story(backend)


@pytest.mark.parametrize("action", [Action.CUT_BEFORE, Action.CUT_AFTER])
@pytest.mark.parametrize("opcode", [OpCode.CREATE2, OpCode.SET_DATA])
def test_lost_reply_to_writing_the_number_is_harmless(opcode: OpCode, action: Action) -> None:
    @on_both_backends
    async def story() -> None:
        server = InlineServer()
        async with client_of(server) as client:
            if opcode == OpCode.SET_DATA:
                await client.create(PATH)
            server.on_request = Once(action, opcode)
            async with client.lock(PATH, permits=3):
                assert server.znodes[PATH].data == b"3"

    for backend in ("trio", "asyncio"):
        story(backend)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"permits": 0}, "at least 1"),
        ({"permits": 2, "shared": True}, "no readers"),
        ({"layout": "kazoo-semaphore", "shared": True}, "no readers"),
        ({"permits": 2, "extra_patterns": ("-lock-",)}, "extra_patterns"),
        ({"permits": 2, "layout": "curator"}, "no permits"),
        ({"permits": 2, "layout": "curator-read-write"}, "no permits"),
        ({"shared": True, "layout": "curator"}, "curator-read-write"),
        ({"layout": "redis"}, "layout must be one of"),
    ],
)
async def test_lock_refuses_arguments_that_contradict_each_other(options: dict[str, Any], message: str) -> None:
    async with client_of(InlineServer()) as client:
        with pytest.raises(ValueError, match=f"{PATH}: .*{message}"):
            client.lock(PATH, **options)


async def test_layout_of_a_semaphore_refuses_a_change_from_one_permit_and_back() -> None:
    server = InlineServer()
    async with client_of(server) as client, client_of(server) as other:
        for path, old, new in (("/more", 1, 3), ("/fewer", 3, 1)):
            async with client.lock(path, permits=old, layout="kazoo-semaphore"):
                with pytest.raises(ValueError, match=f"has {old} permits, not {new}"):
                    await other.lock(path, permits=new, layout="kazoo-semaphore").acquire()


# Special cases.


@on_both_backends
async def test_client_that_lost_its_place_gets_no_permit() -> None:
    """The client saw a free permit and was delayed. Another client is first when its transaction arrives."""
    server = InlineServer()
    async with client_of(server) as client:
        await client.ensure_path(QUEUE)
        await client.ensure_path(PATH)

        def remove_place(opcode: OpCode, _: object) -> Action:
            if opcode == OpCode.MULTI and server.children(QUEUE):
                server.on_request = lambda *_: Action.SERVE
                (place,) = server.children(QUEUE)
                server.remove(f"{QUEUE}/{place}")
            return Action.SERVE

        server.on_request = remove_place
        async with client.lock(PATH, layout="kazoo-semaphore"):
            assert server.count(OpCode.MULTI) == 4  # each attempt joins the queue, and takes a permit
            assert len(server.children(PATH)) == 1
            assert server.children(QUEUE) == []


@on_both_backends
async def test_deleted_first_of_queue_joins_again() -> None:
    server = InlineServer()
    log: list[str] = []
    async with (
        client_of(server) as client,
        anyio.create_task_group() as tasks,
        client.lock(PATH, permits=2),
        client.lock(PATH, permits=2),
    ):
        tasks.start_soon(hold, client, "a", log)
        await anyio.sleep(0.5)
        (place,) = server.children(QUEUE)
        await client.delete(f"{QUEUE}/{place}")
        await anyio.sleep(0.5)
        assert len(server.children(QUEUE)) == 1
        assert log == []

    assert log == ["+a", "-a"]


@on_both_backends
async def test_waiting_client_handles_deletion_of_the_path() -> None:
    """All permits are free then, and their number is stored again."""
    server = InlineServer()
    log: list[str] = []
    async with client_of(server) as client, anyio.create_task_group() as tasks:
        await client.create(PATH, b"2")
        permits = [await client.create(f"{PATH}/{digit * 32}", ephemeral=True) for digit in "01"]
        tasks.start_soon(hold, client, "a", log)
        await anyio.sleep(0.5)
        assert log == []
        await client.transaction(Delete(permits[0]), Delete(permits[1]), Delete(PATH))

    assert log == ["+a", "-a"]
    assert server.znodes[PATH].data == b"2"


@on_both_backends
async def test_nested_semaphore_takes_no_permit_of_its_parent() -> None:
    """The name of the second nested semaphore looks like the name of a permit."""
    for extensions in (True, False):
        async with client_of(InlineServer(extensions=extensions)) as client:
            outer = client.lock(PATH, layout="kazoo-semaphore", name="outer", timeout=0)
            async with (
                client.lock(f"{PATH}/host", layout="kazoo-semaphore"),
                client.lock(f"{PATH}/{'a' * 32}", layout="kazoo-semaphore"),
                outer,
            ):
                assert [each.name for each in await outer.holders()] == ["outer"]
