"""Tests of the barrier: clients wait until it is removed, also when connections are lost."""

import anyio
import pytest

from coord_client.recipes import Barrier
from coord_protocol.errors import ConnectionLost, WaitTimeout
from coord_protocol.requests import OpCode
from tests.client.backends import on_both_backends
from tests.client.inline_server import Action, InlineServer
from tests.client.lost_answers import at_every_write
from tests.client.opening import client_of, cut
from tests.client.strangers import in_thread, kazoo_of
from tests.client.ways import ClientWorld, in_every_way

PATH = "/a/barrier"


@in_every_way
async def test_all_waiting_clients_continue_when_barrier_is_removed(world: ClientWorld) -> None:
    passed: list[str] = []

    async with world.connect() as client, world.connect() as other:

        async def wait(name: str) -> None:
            await world.recipes.Barrier(other, PATH).wait(timeout=10)
            passed.append(name)

        barrier = world.recipes.Barrier(client, PATH)
        await barrier.create()
        await barrier.create()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait, "one")
            tasks.start_soon(wait, "two")
            with pytest.raises(WaitTimeout):
                await barrier.wait(timeout=0.2)
            assert passed == []
            assert await barrier.remove()

        assert sorted(passed) == ["one", "two"]
        await barrier.wait(timeout=0)
        assert not await barrier.remove()


@in_every_way
async def test_barrier_works_with_kazoo(world: ClientWorld) -> None:
    async with world.connect() as client, kazoo_of(world) as kazoo:
        ours, theirs = world.recipes.Barrier(client, PATH), kazoo.Barrier(PATH)

        await ours.create()
        assert not await in_thread(theirs.wait, 0.1)
        assert await ours.remove()
        assert await in_thread(theirs.wait, 10)

        await in_thread(theirs.create)
        with pytest.raises(WaitTimeout):
            await ours.wait(timeout=0)
        assert await in_thread(theirs.remove)
        await ours.wait(timeout=10)


@at_every_write
async def test_create_and_remove_succeed_when_any_reply_is_lost(server: InlineServer) -> None:
    async with client_of(server) as client:
        barrier = Barrier(client, PATH)
        await barrier.create()
        assert server.children("/a") == ["barrier"]
        assert await barrier.remove()
        assert server.children("/a") == []


@on_both_backends
async def test_write_to_znode_does_not_open_barrier() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        barrier = Barrier(client, PATH)
        await barrier.create()
        with anyio.move_on_after(5.0):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(barrier.wait)
                await anyio.sleep(1.0)
                await client.set(PATH, b"touched")
                await anyio.sleep_forever()

        with pytest.raises(WaitTimeout):
            await barrier.wait(timeout=1.0)


@on_both_backends
async def test_waiting_client_notices_removal_after_reconnect() -> None:
    server = InlineServer()
    async with client_of(server, name="a") as client, client_of(server, name="b") as other:
        await Barrier(client, PATH).create()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(Barrier(client, PATH).wait)
            await anyio.sleep(1.0)
            server.is_reachable = False
            cut(server, client)
            await Barrier(other, PATH).remove()
            await anyio.sleep(3.0)
            server.is_reachable = True


@on_both_backends
async def test_waiting_client_continues_in_next_session() -> None:
    server = InlineServer()
    async with client_of(server, name="a") as client, client_of(server, name="b") as other:
        await Barrier(other, PATH).create()
        passed_at: list[float] = []

        async def wait() -> None:
            await Barrier(client, PATH).wait()
            passed_at.append(anyio.current_time())

        started = anyio.current_time()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait)
            await anyio.sleep(1.0)
            server.expire(client.session_id)
            await anyio.sleep(20.0)
            await Barrier(other, PATH).remove()

        assert passed_at[0] - started == pytest.approx(21.0)


@on_both_backends
async def test_unknown_outcome_is_not_definite() -> None:
    """The first attempt may have succeeded, although the second was never sent."""
    server = InlineServer()
    async with client_of(server, retry_timeout=2.0) as client:
        await Barrier(client, PATH).create()

        def cut_for_good(opcode: OpCode, _: object) -> Action:
            if opcode != OpCode.MULTI:
                return Action.SERVE
            server.is_reachable = False
            return Action.CUT_AFTER

        server.on_request = cut_for_good
        with pytest.raises(ConnectionLost) as unknown:
            await Barrier(client, PATH).remove()

        assert not unknown.value.definite
