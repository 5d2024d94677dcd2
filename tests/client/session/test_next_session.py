"""A call that depends on no session continues in the next session."""

from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from typing import Any

import anyio
import pytest

from coord_client import Client, Create, LockLost, OperationTimeout, SessionExpired
from coord_protocol.errors import Code
from coord_protocol.requests import OpCode
from tests.client.backends import block, on_asyncio, on_both_backends
from tests.client.grants.kinds import taken_over
from tests.client.inline_server import Action, InlineServer, Once, Reply
from tests.client.opening import client_of, cut

Call = Callable[[Client], Coroutine[Any, Any, object]]


async def enter(scope: AbstractAsyncContextManager[object]) -> None:
    async with scope as value:
        assert value is not None


async def register(client: Client) -> None:
    async with client.replicated("/group", int) as group, group.register("a", 1):
        assert group["a"] == 1


CALLS: dict[str, Call] = {
    "get": lambda client: client.get("/a"),
    "sync": lambda client: client.sync(),
    "set": lambda client: client.set("/a", b"1"),
    "ephemeral": lambda client: client.create("/b", ephemeral=True),
    "lock": lambda client: enter(client.lock("/lock")),
    "lease": lambda client: enter(taken_over(client)),
    "once_per": lambda client: enter(client.once_per("/job", 60)),
    "put": lambda client: client.queue("/queue", int).put(2),
    "take": lambda client: enter(client.queue("/queue", int).take(timeout=0)),
    "add": lambda client: client.counter("/count").add(1),
    "replica": register,
    "config": lambda client: enter(client.config("/a")),
    "watch": lambda client: enter(client.watch("/a")),
}


async def outcomes_across_expiry(server: InlineServer, client: Client, *calls: Call) -> list[object]:
    """Start the calls in their order. Let the session expire while they wait, and return their results or errors."""
    outcomes: list[object] = [None] * len(calls)

    async def run(number: int) -> None:
        try:
            outcomes[number] = await calls[number](client)
        except (SessionExpired, LockLost) as error:
            outcomes[number] = error

    server.is_reachable = False
    async with anyio.create_task_group() as tasks:
        for number in range(len(calls)):
            tasks.start_soon(run, number)
            await anyio.sleep(0.01)
        server.expire(client.session_id)
        server.is_reachable = True
    return outcomes


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
@on_asyncio
async def test_call_continues_after_an_outage(call: Call) -> None:
    server = InlineServer()
    server.create("/a")
    async with client_of(server) as client:
        await client.queue("/queue", int).put(1)
        server.is_reachable = False
        cut(server, client)
        await anyio.sleep(0.01)

        (outcome,) = await outcomes_across_expiry(server, client, call)

        assert not isinstance(outcome, Exception)


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
@on_asyncio
async def test_first_call_after_a_freeze_succeeds(call: Call) -> None:
    """The client has not noticed that its connection is closed."""
    server = InlineServer()
    server.create("/a")
    async with client_of(server) as client, anyio.create_task_group() as tasks:
        await client.queue("/queue", int).put(1)
        server.is_silent = True
        server.expire(client.session_id)
        block(60)

        tasks.start_soon(call, client)
        await anyio.sleep(0.01)
        server.heal()


RELIANCES: dict[str, Call] = {
    "acquire": lambda client: client.lock("/lock").acquire(),
    "create": lambda client: client.create("/owner", ephemeral=True),
    "transaction": lambda client: client.transaction(Create("/owner", ephemeral=True)),
}


@pytest.mark.parametrize("rely", RELIANCES.values(), ids=RELIANCES)
@on_asyncio
async def test_write_fails_if_the_program_relies_on_the_session(rely: Call) -> None:
    server = InlineServer()
    server.create("/a")
    async with client_of(server) as client:
        await rely(client)
        server.is_reachable = False
        cut(server, client)
        await anyio.sleep(0.01)

        written, read = await outcomes_across_expiry(server, client, CALLS["set"], CALLS["get"])

        assert isinstance(written, SessionExpired)
        assert written.definite
        assert not isinstance(read, Exception)
        assert server.znodes["/a"].data == b""


@pytest.mark.parametrize("is_given_up", [False, True])
@on_asyncio
async def test_write_fails_behind_an_awaited_write_of_unknown_outcome(*, is_given_up: bool) -> None:
    async def first(client: Client) -> None:
        with anyio.move_on_after(0.005 if is_given_up else None):
            await client.create("/first")

    server = InlineServer()
    server.create("/a")
    async with client_of(server) as client:
        server.on_request = Once(Action.CUT_BEFORE, OpCode.CREATE2)

        unknown, second = await outcomes_across_expiry(server, client, first, CALLS["set"])

        assert isinstance(unknown, SessionExpired) == isinstance(second, SessionExpired) == (not is_given_up)
        assert "/first" not in server.znodes


@on_both_backends
async def test_expiry_before_the_claim_does_not_look_like_the_run_of_another_worker() -> None:
    server = InlineServer()
    async with client_of(server) as client, anyio.create_task_group() as tasks:
        server.on_request = Once(Action.HOLD, OpCode.CONTEND)
        tasks.start_soon(CALLS["once_per"], client)
        await anyio.sleep(0.1)

        server.links[0].release()
        server.expire(client.session_id)
        block(60)


@on_both_backends
async def test_server_without_a_quorum_does_not_confirm_that_nothing_has_changed() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        _, watch = await client.exists_and_watch("/a")
        server.on_request = lambda opcode, _: Reply(Code.NOT_READ_ONLY) if opcode is OpCode.SYNC else Action.SERVE

        with pytest.raises(OperationTimeout):
            await watch.wait(1)


@on_both_backends
async def test_write_beside_a_block_relies_on_the_session() -> None:
    """It may come from a thread of a pool that works for the holder, and has no copy of its context."""

    async def write_in_block(client: Client) -> None:
        async with client.lock("/lock"):
            server.is_reachable = False
            cut(server, client)
            await anyio.sleep(0.001)
            await client.create("/late")

    server = InlineServer()
    server.create("/a")
    async with client_of(server) as client:
        inside, outside = await outcomes_across_expiry(server, client, write_in_block, CALLS["set"])

        assert isinstance(inside, LockLost)
        assert isinstance(outside, SessionExpired)
        assert "/late" not in server.znodes
