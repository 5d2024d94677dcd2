"""Common tests of lock, read/write lock, semaphore and election: no orphans and no second holder after any loss.

Each test runs for every lock that can be held exclusively, while another client holds a conflicting lock.
"""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, NamedTuple

import anyio
import pytest

from coord_client import Client
from coord_client.recipes import Election, Held, Lock, ReadWriteLock, Semaphore
from coord_protocol.errors import (
    ConnectionLost,
    LocalProtocolError,
    LockLost,
    LockTimeout,
    SessionExpired,
)
from coord_protocol.requests import OpCode
from tests.client.backends import on_both_backends
from tests.client.inline_server import Action, InlineServer, Once
from tests.client.opening import client_of, cut

PATH = "/locks/x"

MakeLock = Callable[..., AbstractAsyncContextManager[Held]]


def write(client: Client, **options: Any) -> AbstractAsyncContextManager[Held]:
    return ReadWriteLock(client, PATH, **options).write()


def read(client: Client, **options: Any) -> AbstractAsyncContextManager[Held]:
    return ReadWriteLock(client, PATH, **options).read()


def permit(client: Client, **options: Any) -> AbstractAsyncContextManager[Held]:
    return Semaphore(client, PATH, 1, **options)


def lock(client: Client, **options: Any) -> AbstractAsyncContextManager[Held]:
    return Lock(client, PATH, **options)


def curators_lock(client: Client, **options: Any) -> AbstractAsyncContextManager[Held]:
    return Lock(client, PATH, layout="curator", **options)


def leadership(client: Client, **options: Any) -> AbstractAsyncContextManager[Held]:
    return Election(client, PATH, **options)


class Case(NamedTuple):
    """A lock, and another one that conflicts with it."""

    lock: MakeLock
    other: MakeLock


CASES: dict[str, Case] = {
    "lock": Case(lock, lock),
    "lock as Curator's": Case(curators_lock, curators_lock),
    "write": Case(write, write),
    "read": Case(read, write),
    "permit": Case(permit, permit),
    "leadership": Case(leadership, leadership),
}

Story = Callable[[InlineServer, Case], Awaitable[None]]


def for_every_lock(story: Story) -> Callable[..., None]:
    """Create a test for each lock, on both backends, in virtual time."""

    @pytest.mark.parametrize("name", CASES)
    def run(name: str) -> None:
        @on_both_backends
        async def once() -> None:
            with anyio.fail_after(3600):
                await story(InlineServer(), CASES[name])

        for backend in ("trio", "asyncio"):
            once(backend)

    run.__name__ = getattr(story, "__name__", "")
    run.__doc__ = story.__doc__
    return run


def left_behind(server: InlineServer) -> list[str]:
    """Paths of all ephemeral znodes that still exist."""
    return [path for path, znode in server.znodes.items() if znode.owner]


async def hold(log: list[str], lock: AbstractAsyncContextManager[Held], name: str) -> None:
    async with lock:
        log.append(f"{name} begins")
        await anyio.sleep(1.0)
        log.append(f"{name} ends")


# Holding.


@for_every_lock
async def test_lock_passes_to_the_next_client(server: InlineServer, case: Case) -> None:
    log: list[str] = []
    async with (
        client_of(server, name="a") as a,
        client_of(server, name="b") as b,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(hold, log, case.other(a), "a")
        await anyio.sleep(0.1)
        tasks.start_soon(hold, log, case.lock(b), "b")

    assert log == ["a begins", "a ends", "b begins", "b ends"]
    assert left_behind(server) == []


@for_every_lock
async def test_holder_has_the_common_attributes(server: InlineServer, case: Case) -> None:
    async with client_of(server, name="worker 7") as client:
        async with case.lock(client) as held:
            assert (held.path, held.name) == (PATH, "worker 7")
            stat = await client.exists(held.znode)
            assert stat is not None
            assert held.token == stat.czxid
            assert held.remaining() > 0
            await client.transaction(held.fence()).create("/fenced").commit()
        assert held.lost == "it was given up"


@for_every_lock
async def test_tokens_increase(server: InlineServer, case: Case) -> None:
    tokens = []
    async with client_of(server) as client:
        for each in (case.lock, case.other, case.lock):
            async with each(client) as held:
                tokens.append(held.token)

    assert tokens == sorted(set(tokens))


# Timeout and cancellation.


@for_every_lock
async def test_timeout_leaves_no_znode(server: InlineServer, case: Case) -> None:
    async with client_of(server) as a, client_of(server) as b, case.other(a) as held:
        for seconds in (0, 5):
            started = anyio.current_time()
            with pytest.raises(LockTimeout, match=f"in {seconds} s"):
                await case.lock(b, timeout=seconds).__aenter__()
            assert anyio.current_time() - started == pytest.approx(seconds)
        assert left_behind(server) == [held.znode]


@for_every_lock
async def test_cancelled_contender_leaves_no_znode(server: InlineServer, case: Case) -> None:
    async with client_of(server) as a, client_of(server) as b, case.other(a) as held:
        with anyio.move_on_after(1.0):
            await hold([], case.lock(b), "b")
        assert left_behind(server) == [held.znode]


@for_every_lock
async def test_waiting_continues_after_reconnect(server: InlineServer, case: Case) -> None:
    log: list[str] = []
    async with client_of(server) as a, client_of(server) as b, anyio.create_task_group() as tasks:
        tasks.start_soon(hold, log, case.other(a), "a")
        await anyio.sleep(0.1)
        tasks.start_soon(hold, log, case.lock(b), "b")
        await anyio.sleep(0.1)
        server.is_reachable = False
        cut(server, b)
        await anyio.sleep(2.0)
        assert log == ["a begins", "a ends"]
        server.is_reachable = True

    assert log == ["a begins", "a ends", "b begins", "b ends"]


@for_every_lock
async def test_waiting_ends_when_session_expires(server: InlineServer, case: Case) -> None:
    async with client_of(server) as a, client_of(server) as b, case.other(a) as held:

        async def wait() -> None:
            with pytest.raises(SessionExpired):
                await case.lock(b).__aenter__()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait)
            await anyio.sleep(1.0)
            server.expire(b.session_id)
        assert left_behind(server) == [held.znode]


# Loss of the lock.


@for_every_lock
async def test_body_is_cancelled_when_session_is_lost(server: InlineServer, case: Case) -> None:
    async with client_of(server) as client:

        async def hold_until_lost() -> None:
            async with case.lock(client):
                server.expire(client.session_id)
                await anyio.sleep(600)

        with pytest.raises(LockLost, match="the session has expired"):
            await hold_until_lost()
        async with case.lock(client, timeout=0):
            pass


@for_every_lock
async def test_body_is_cancelled_when_znode_is_deleted(server: InlineServer, case: Case) -> None:
    async with client_of(server) as client, client_of(server) as other:

        async def hold_until_lost() -> None:
            async with case.lock(client) as held:
                await other.delete(held.znode)
                await anyio.sleep(600)

        with pytest.raises(LockLost, match="DELETED"):
            await hold_until_lost()


# Lost replies.


@for_every_lock
async def test_lost_reply_leaves_no_orphan(server: InlineServer, case: Case) -> None:
    """Runs once for each request of the client."""
    for opcode in (OpCode.CREATE2, OpCode.MULTI, OpCode.GET_DATA, OpCode.GET_CHILDREN2, OpCode.DELETE):
        for action in (Action.CUT_BEFORE, Action.CUT_AFTER):
            async with client_of(server) as client:
                async with case.lock(client) as held:
                    assert left_behind(server) == [held.znode]
                server.on_request = Once(action, opcode)
                async with case.lock(client) as held:
                    assert left_behind(server) == [held.znode]
                await anyio.sleep(5.0)
                assert left_behind(server) == []


@for_every_lock
async def test_contender_cancelled_before_reply_leaves_no_orphan(server: InlineServer, case: Case) -> None:
    """The server applies the request, while the client is disconnected for some time."""
    for opcode in (OpCode.CREATE2, OpCode.MULTI):
        async with client_of(server, timeout=60.0) as client:
            async with case.lock(client):
                pass

            def cut_for_good(seen: OpCode, _: object, opcode: OpCode = opcode) -> Action:
                if seen != opcode:
                    return Action.SERVE
                server.is_reachable = False
                return Action.CUT_AFTER

            server.on_request = cut_for_good
            with anyio.move_on_after(2.0):
                await hold([], case.lock(client), "a")
            server.on_request = lambda *_: Action.SERVE
            server.is_reachable = True
            await anyio.sleep(10.0)

            assert left_behind(server) == []


@for_every_lock
async def test_connection_lost_is_raised_without_server(server: InlineServer, case: Case) -> None:
    async with client_of(server, retry_timeout=2.0) as client:
        server.is_reachable = False
        server.cut_all()
        await anyio.sleep(0.1)
        with pytest.raises(ConnectionLost):
            await case.lock(client).__aenter__()


# No re-entry.


@pytest.mark.parametrize("recipe", [Lock, Election, lambda client, path: Semaphore(client, path, 2)])
def test_object_is_not_reentrant(recipe: Callable[..., Any]) -> None:
    @on_both_backends
    async def story() -> None:
        async with client_of(InlineServer()) as client:
            lock = recipe(client, PATH)
            for _ in range(2):
                async with lock:
                    with pytest.raises(LocalProtocolError, match="in use, and not re-entrant"):
                        await lock.__aenter__()

    for backend in ("trio", "asyncio"):
        story(backend)


@on_both_backends
async def test_read_lock_cannot_be_upgraded() -> None:
    async with client_of(InlineServer()) as client:
        files = ReadWriteLock(client, PATH)
        async with files.read():
            for scope in (files.read(), files.write()):
                with pytest.raises(LocalProtocolError, match="in use, and not re-entrant"):
                    await scope.__aenter__()
