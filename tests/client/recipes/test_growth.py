"""The requests and the received bytes of one operation do not grow with the number of waiters, items or writers."""

from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any

import anyio
import pytest

from coord_client import Client, OperationTimeout, Queue
from coord_protocol.errors import Code
from coord_protocol.requests import OpCode
from tests.client.inline_server import Action, InlineServer, Link, Reply
from tests.client.opening import client_of

PATH = "/recipe"
OPERATIONS = 10

Operate = Callable[[], Awaitable[object]]
Body = Callable[[Client], Coroutine[Any, Any, object]]
Scene = Callable[[InlineServer, int], AbstractAsyncContextManager[Operate]]
"""Prepares a recipe of a size, and returns the function that causes `OPERATIONS` operations."""


@asynccontextmanager
async def crowd(server: InlineServer, size: int, body: Body) -> AsyncIterator[Client]:
    """Run `body` for `size` clients. Return another client."""
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(client_of(server, timeout=600)) for _ in range(size + 1)]
        async with anyio.create_task_group() as tasks:
            for client in clients[1:]:
                tasks.start_soon(body, client)
            await anyio.sleep(0.1)
            yield clients[0]
            tasks.cancel_scope.cancel()


@asynccontextmanager
async def hand_offs(
    make: Callable[[Client], AbstractAsyncContextManager[object]], server: InlineServer, size: int
) -> AsyncIterator[Operate]:
    releases: list[anyio.Event] = []

    async def contend(client: Client) -> None:
        while True:
            async with make(client):
                releases.append(anyio.Event())
                await releases[-1].wait()

    async def operate() -> None:
        for _ in range(OPERATIONS):
            releases.pop(0).set()
            await anyio.sleep(0.01)

    async with crowd(server, size, contend):
        yield operate


async def take(queue: Queue[bytes]) -> None:
    async with queue.take():
        pass


@asynccontextmanager
async def idle_consumers(server: InlineServer, size: int) -> AsyncIterator[Operate]:
    async def consume(client: Client) -> None:
        while True:
            await take(client.queue(PATH))

    async def operate() -> None:
        for _ in range(OPERATIONS):
            await producer.queue(PATH).put(b"job")
            await anyio.sleep(0.6)  # time for the server to wake further consumers
        assert await producer.queue(PATH).size() == 0

    async with server.expiring_in_time(), crowd(server, size, consume) as producer:
        yield operate


@asynccontextmanager
async def busy_consumers(server: InlineServer, size: int) -> AsyncIterator[Operate]:
    async def hold(client: Client) -> None:
        await client.queue(PATH).put(b"delayed", delay=600)
        await client.queue(PATH).put(b"held")
        async with client.queue(PATH).take():
            await anyio.sleep_forever()

    async def operate() -> None:
        for _ in range(OPERATIONS):
            await other.queue(PATH).put(b"job")
            await take(other.queue(PATH))

    async with crowd(server, size, hold) as other:
        yield operate


@asynccontextmanager
async def backlog(server: InlineServer, size: int) -> AsyncIterator[Operate]:
    async def operate() -> None:
        for _ in range(OPERATIONS):
            await take(queue)

    async with client_of(server) as client:
        queue = client.queue(PATH)
        for _ in range(3 * size):
            await queue.put(b"job")
        yield operate


async def cost(scene: Scene, size: int, patch: pytest.MonkeyPatch) -> tuple[int, int]:
    """Return the requests and the received bytes of the scene's operations."""
    server, received, answer = InlineServer(), [0], Link.answer

    def count(link: Link, body: bytes) -> None:
        received[0] += len(body)
        answer(link, body)

    async with scene(server, size) as operate:
        server.seen.clear()
        with patch.context() as counting:
            counting.setattr(Link, "answer", count)
            await operate()
        return len(server.seen) - server.count(OpCode.PING), received[0]


SCENES: dict[str, Scene] = {
    "lock": partial(hand_offs, lambda client: client.lock(PATH)),
    "readers": partial(hand_offs, lambda client: client.lock(PATH, shared=True)),
    "semaphore": partial(hand_offs, lambda client: client.lock(PATH, permits=3)),
    "idle consumers": idle_consumers,
    "busy consumers": busy_consumers,
    "items": backlog,
}


@pytest.mark.ci
@pytest.mark.parametrize("scene", SCENES.values(), ids=list(SCENES))
async def test_cost_does_not_grow(scene: Scene, monkeypatch: pytest.MonkeyPatch, autojump_clock: object) -> None:
    (few_requests, few_bytes), (requests, size) = await cost(scene, 10, monkeypatch), await cost(scene, 80, monkeypatch)

    assert 0 < requests <= 1.2 * few_requests
    assert 0 < size <= 1.2 * few_bytes


@pytest.mark.ci
async def test_requests_of_an_addition_do_not_grow_with_the_writers(autojump_clock: object) -> None:
    async def requests_per_addition(writers: int) -> float:
        server = InlineServer()
        async with crowd(server, writers, lambda client: client.counter(PATH).add(1)) as reader:
            assert await reader.counter(PATH).value() == writers
            return len(server.seen) / writers

    assert await requests_per_addition(80) <= 1.2 * await requests_per_addition(10)


async def test_consumer_whose_claims_are_refused_pauses(autojump_clock: object) -> None:
    server = InlineServer()
    async with client_of(server) as client:
        server.on_request = lambda opcode, _: Reply(Code.NOT_READ_ONLY) if opcode == OpCode.CLAIM else Action.SERVE

        with pytest.raises(OperationTimeout):
            await client.queue(PATH).take(timeout=5).__aenter__()

        assert 0 < server.count(OpCode.CLAIM) <= 13
