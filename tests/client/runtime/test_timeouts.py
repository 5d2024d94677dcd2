"""Each timeout is kept, also 0, and also if the server is silent. A pause of the client is not the server's silence."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from itertools import count, product
from typing import Any, NamedTuple

import anyio
import anyio.lowlevel
import pytest
import trio.testing

import coord
from coord.admin import Admin
from coord_client import Client, ConnectionLost, OperationTimeout, Replicated, Stream, WaitTimeout
from coord_client._connecting import open_client
from coord_client._runtime.event_loop import Mailbox
from coord_client._runtime.timeouts import REPLY_TIMEOUT
from coord_protocol.errors import NoAuth
from coord_protocol.records import ACL, OPEN_ACL_UNSAFE, Permission
from coord_protocol.requests import OpCode
from tests.client.backends import block, on_both_backends
from tests.client.client_world import ClientWorld, in_every_way
from tests.client.inline_server import Action, InlineServer, Once
from tests.client.opening import client_of, cut
from tests.client.records import Total, add

SHORT = 0.05  # seconds
CLEAN_UP = 1.1  # seconds by which a call may exceed its timeout, for a last answer and to undo its writes


async def enter(scope: AbstractAsyncContextManager[object], server: InlineServer) -> bool:
    """Enter the scope, and leave it with a working server: a timeout applies only to the entry."""
    async with scope:
        server.on_request = lambda opcode, record: Action.SERVE
        return True


class Given(NamedTuple):
    """A client with a queue that has an item, a policy, and a replica."""

    server: InlineServer
    client: Client
    totals: Replicated[Total]


CALLS: dict[str, Callable[[Given, float], Awaitable[object]]] = {
    "Queue.take": lambda it, timeout: enter(it.client.queue("/jobs").take(timeout=timeout), it.server),
    "Replicated.update": lambda it, timeout: it.totals.update(add(1), timeout=timeout),
    "Replicated.set": lambda it, timeout: it.totals.set("new", Total(1), timeout=timeout),
    "Replicated.delete": lambda it, timeout: it.totals.delete("old", timeout=timeout),
    "Replicated.sync": lambda it, timeout: it.totals.sync(timeout=timeout),
    "set_policy": lambda it, timeout: Admin(it.client).set_policy("/new", "reads=linearizable", timeout=timeout),
    "clear_policy": lambda it, timeout: Admin(it.client).clear_policy("/old", timeout=timeout),
}
WITHOUT_RESULT = (
    "Replicated.set",
    "Replicated.sync",
    "set_policy",
)


@asynccontextmanager
async def given() -> AsyncIterator[Given]:
    server = InlineServer()
    async with (
        client_of(server, timeout=30) as client,
        client.replicated("/totals", Total) as totals,
    ):
        await totals.set("old", Total())
        await client.queue("/jobs").put(b"item")
        await client.create("/old")
        await Admin(client).set_policy("/old", "reads=linearizable")
        yield Given(server, client, totals)


@on_both_backends
async def test_timeout_of_zero_makes_one_attempt_and_a_negative_timeout_is_refused() -> None:
    async with given() as it:
        for name, call in CALLS.items():
            for invalid in -1, float("nan"):
                with pytest.raises(ValueError, match="timeout is"):
                    await call(it, invalid)
            assert await call(it, 0) or name in WITHOUT_RESULT, name


@on_both_backends
async def test_wait_for_a_true_condition_returns_at_once_and_refuses_a_negative_timeout() -> None:
    async with given() as it:
        assert await it.totals.wait(lambda _: True, timeout=0)
        for invalid in -1, float("nan"):
            with pytest.raises(ValueError, match="timeout is"):
                await it.totals.wait(lambda _: True, timeout=invalid)


@on_both_backends
async def test_timeout_of_zero_does_not_wait_for_other_clients() -> None:
    async with client_of(InlineServer()) as client:
        await client.create("/closed")
        async with (
            client.lock("/lock") as held,
            client.replicated("/totals", Total) as totals,
            totals.changes() as changes,
        ):
            await changes.next(0)
            for call in (
                client.queue("/jobs").take(timeout=0).__aenter__(),
                (await client.get_and_watch("/closed"))[1].wait(0),
                held.wait_lost(0),
                changes.next(0),
                totals.wait(lambda _: False, timeout=0),
            ):
                with pytest.raises(WaitTimeout):
                    await call
        assert anyio.current_time() < 0.01


@on_both_backends
async def test_timeout_of_zero_returns_what_has_happened_already() -> None:
    async with (
        client_of(InlineServer()) as client,
        client.config("/a", default=b"") as config,
        config.changes() as states,
    ):
        _, change = await client.exists_and_watch("/a")
        async with client.lock("/lock") as held:
            await client.create("/a")

        assert (await change.wait(0)).path == "/a"
        assert (await states.next(0)).is_live
        assert await held.wait_lost(0)


@in_every_way(extensions=True)
async def test_each_wait_raises_a_timeout_error(world: ClientWorld) -> None:
    async with (
        world.connect() as client,
        world.connect() as other,
        other.lock("/lock") as held,
        AsyncExitStack() as stack,
    ):
        await client.create("/closed")
        _, change = await client.get_and_watch("/closed")
        async with client.once_per("/job", 60):
            pass
        waits: list[Callable[[], Awaitable[object]]] = [
            lambda: change.wait(SHORT),
            lambda: held.wait_lost(SHORT),
            lambda: client.lock("/lock").acquire(timeout=SHORT),
            lambda: client.once_per("/job", 60, wait=True, timeout=SHORT).__aenter__(),
        ]
        if world.is_coord:
            waits.append(lambda: client.queue("/jobs").take(timeout=SHORT).__aenter__())
            totals = await stack.enter_async_context(client.replicated("/totals", Total))
            waits.append(lambda: totals.wait(lambda _: False, timeout=SHORT))
        for wait in waits:
            with pytest.raises(TimeoutError, match=f" {SHORT} s"):
                await wait()


@in_every_way(extensions=True)
async def test_each_stream_continues_after_a_timeout(world: ClientWorld) -> None:
    async with world.connect() as client, AsyncExitStack() as stack:
        enter = stack.enter_async_context
        leaders = await enter(client.election("/election").watch_leader())
        states = await enter((await enter(client.config("/a", default=b""))).changes())
        assert (await leaders.next(10), (await states.next(10)).stat) == (None, None)
        streams: list[Stream[Any]] = [leaders, states]
        if world.is_coord:
            totals = await enter(client.replicated("/totals", Total))
            changes = await enter(totals.changes())
            assert await changes.next(10) == set()
            streams += [await enter(client.watch("/a")), changes]

        for stream in streams:
            with pytest.raises(TimeoutError):
                await stream.next(SHORT)
        await client.create("/a")
        if world.is_coord:
            await totals.set("a", Total())

        async with client.election("/election"):
            for stream in streams:
                assert await stream.next(10)


Wait = Callable[[float], Awaitable[object]]


async def new_waits(client: Client, other: Client, stack: AsyncExitStack) -> dict[str, Wait]:
    """Return calls of `client` that wait for `other`, or for a change that never comes."""
    open_ = stack.enter_async_context
    own = client.lock("/own")
    await own.acquire()
    for taken in other.lock("/lock"), other.lock("/permits", permits=2), other.lock("/permits", permits=2):
        await taken.acquire()
    await other.election("/election").acquire()
    async with other.once_per("/job", 60):
        pass
    _, watch = await client.exists_and_watch("/never")
    changes = await open_(client.watch("/never"))
    leaders = await open_(client.election("/election").watch_leader())
    totals = await open_(client.replicated("/totals", Total))
    keys = await open_(totals.changes())
    values = await open_((await open_(client.config("/never", default=b""))).changes())
    for stream in leaders, keys, values:
        await stream.next(1)
    return {
        "lock": lambda timeout: client.lock("/lock").acquire(timeout=timeout),
        "shared lock": lambda timeout: client.lock("/lock", shared=True).acquire(timeout=timeout),
        "permit": lambda timeout: client.lock("/permits", permits=2).acquire(timeout=timeout),
        "lock of another task": lambda timeout: own.acquire(timeout=timeout),
        "election": lambda timeout: client.election("/election").acquire(timeout=timeout),
        "once_per": lambda timeout: client.once_per("/job", 60, wait=True, timeout=timeout).__aenter__(),
        "take": lambda timeout: client.queue("/jobs").take(timeout=timeout).__aenter__(),
        "one-shot watch": watch.wait,
        "watch": changes.next,
        "leaders": leaders.next,
        "condition": lambda timeout: totals.wait(lambda _: False, timeout=timeout),
        "keys": keys.next,
        "configuration": values.next,
    }


@on_both_backends
async def test_wait_timeout_means_that_a_server_has_answered() -> None:
    """The server is healthy, or it becomes silent or unreachable: before the calls, or while they wait."""
    for outage, begins_at, timeout in (
        *((None, 0, timeout) for timeout in (0, 2)),
        *product(("silent", "unreachable"), [0], (0, 2)),
        *product(("silent", "unreachable"), [1], [2]),
    ):
        errors = await errors_of_waits(outage, begins_at, timeout)

        assert errors == dict.fromkeys(errors, OperationTimeout if outage else WaitTimeout), (outage, begins_at)
        assert len(errors) == 13


async def errors_of_waits(outage: str | None, begins_at: float, timeout: float) -> dict[str, type]:
    server = InlineServer()
    errors: dict[str, type] = {}

    async def note(name: str, wait: Wait) -> None:
        began = anyio.current_time()
        with pytest.raises(TimeoutError) as raised:
            await wait(timeout)
        errors[name] = raised.type
        assert anyio.current_time() - began <= max(timeout, REPLY_TIMEOUT) + CLEAN_UP + 0.01, name

    async with client_of(server, timeout=30) as client, client_of(server) as other, AsyncExitStack() as stack:
        waits = await new_waits(client, other, stack)
        async with anyio.create_task_group() as tasks:
            for name, wait in waits.items():
                tasks.start_soon(note, name, wait)
            if begins_at:
                await anyio.sleep(begins_at)
            server.is_silent = outage is not None
            if outage == "unreachable":
                cut(server, client)
        server.heal()
    return errors


@pytest.mark.trio
async def test_server_that_was_just_partitioned_does_not_say_that_a_lock_is_held(
    coord_world: coord.SimulatedWorld,
) -> None:
    async def partition_soon() -> None:
        await anyio.sleep(1.95)
        coord_world.partition([follower], {1, 2, 3} - {follower})

    leader = await coord_world.wait_for_leader()
    follower = leader % 3 + 1
    holder, waiter = await coord_world.connect(servers=[leader]), await coord_world.connect(servers=[follower])
    async with holder.lock("/lock"), anyio.create_task_group() as tasks:
        tasks.start_soon(partition_soon)
        with pytest.raises(OperationTimeout):
            await waiter.lock("/lock").acquire(timeout=2)


@on_both_backends
async def test_uncontended_lock_is_acquired_although_the_server_answers_after_the_timeout() -> None:
    server = InlineServer()
    async with client_of(server) as client, anyio.create_task_group() as tasks:

        async def answer_late() -> None:
            await anyio.sleep(0.5)
            server.links[0].release()

        server.on_request = Once(Action.HOLD, OpCode.CONTEND)
        tasks.start_soon(answer_late)
        async with client.lock("/lock", timeout=SHORT):
            assert anyio.current_time() >= 0.5


@on_both_backends
async def test_request_without_a_connection_raises_a_timeout_error() -> None:
    server = InlineServer()
    async with client_of(server, retry_timeout=1) as client:
        server.is_silent = True
        cut(server, client)
        with pytest.raises(TimeoutError) as raised:
            await client.get("/")
        assert isinstance(raised.value, ConnectionLost)


@pytest.mark.ci
@pytest.mark.parametrize("timeout", [0, 3])
@pytest.mark.parametrize("name", CALLS)
def test_timeout_is_kept_whenever_the_server_becomes_silent(name: str, timeout: float) -> None:
    trio.run(call_with_late_silence, name, timeout, clock=trio.testing.MockClock(autojump_threshold=0))


async def call_with_late_silence(name: str, timeout: float) -> None:
    """The server answers the first requests of the call, from none of them to all of them."""
    for answered in range(30):
        async with given() as it:
            requests = count()

            def hold_late(*_: object, requests: Iterator[int] = requests, answered: int = answered) -> Action:
                return Action.SERVE if next(requests) < answered else Action.HOLD

            it.server.on_request = hold_late
            began = anyio.current_time()
            with suppress(OperationTimeout, WaitTimeout):
                await CALLS[name](it, timeout)
            took = anyio.current_time() - began

            assert took <= (timeout or REPLY_TIMEOUT) + CLEAN_UP + 0.01
            if all(link.held is None for link in it.server.links):
                assert answered, "the call has sent a request"
                return
    pytest.fail("the call never gets all its replies")


@on_both_backends
async def test_connect_timeout_of_zero_makes_one_attempt() -> None:
    server = InlineServer()
    async with open_client("a", dial=server.dial, connect_timeout=0):
        pass
    server.is_silent = True
    with pytest.raises(OperationTimeout):
        await open_client("a", dial=server.dial, connect_timeout=0).__aenter__()
    assert anyio.current_time() == pytest.approx(REPLY_TIMEOUT)


@on_both_backends
async def test_idle_connection_survives_a_pause_of_the_client() -> None:
    server = InlineServer()
    async with client_of(server, timeout=9) as client:
        await anyio.sleep(0.1)
        block(7)
        await client.create("/a")
        await anyio.sleep(20)
        assert client.session.connections == 1


@on_both_backends
async def test_replies_that_have_arrived_count_before_the_server_is_called_silent() -> None:
    """The ping of 3 s is answered at the last moment, behind a large reply. The timer is due at the same time."""
    server = InlineServer()
    async with client_of(server, timeout=9) as client, anyio.create_task_group() as tasks:
        await client.create("/a", bytes(500_000))
        server.on_request = Once(Action.HOLD, OpCode.GET_DATA)
        tasks.start_soon(client.get, "/a")
        await anyio.sleep(5.9)
        server.links[0].release()
        block(0.2)
        await anyio.sleep(20)
        assert client.session.connections == 1


async def test_stream_continues_after_an_error() -> None:
    async with coord.simulated() as world:
        client = await world.connect()
        await client.create("/election", acl=[ACL(Permission.ADMIN, "world", "anyone")])

        async with client.election("/election").watch_leader() as leaders:
            with pytest.raises(NoAuth):
                await leaders.next(5)
            await client.set_acl("/election", OPEN_ACL_UNSAFE)

            assert await leaders.next(5) is None


async def test_consumer_gets_an_item_before_its_timeout_although_the_first_consumer_is_frozen() -> None:
    async with coord.simulated() as world, trio.open_nursery() as tasks:
        frozen, consumer, producer = [await world.connect(servers=[1]) for _ in range(3)]

        async def take_first() -> None:
            async with frozen.queue("/queue").take():
                pytest.fail("a frozen consumer has got the item")

        async def put_later() -> None:
            await trio.sleep(0.1)
            await producer.queue("/queue").put(b"job")

        tasks.start_soon(take_first)
        await trio.sleep(0.5)
        world.partition({frozen}, world.servers)

        tasks.start_soon(put_later)
        async with consumer.queue("/queue").take(timeout=0.9) as item:
            assert item.data == b"job"
        tasks.cancel_scope.cancel()


@on_both_backends
async def test_item_that_arrives_before_the_answer_to_the_last_sync_is_returned() -> None:
    def create_first(opcode: OpCode, _: object) -> Action:
        if opcode == OpCode.SYNC:
            server.on_request = lambda *_: Action.SERVE
            server.create(paths.pop())
        return Action.SERVE

    server, paths = InlineServer(), ["/b", "/a"]
    async with client_of(server) as client, client.watch("/b") as changes:
        _, watch = await client.exists_and_watch("/a")
        for wait in watch.wait, changes.next:
            server.on_request = create_first

            assert await wait(0)


@on_both_backends
async def test_mailbox_returns_an_item_that_arrives_during_its_last_question() -> None:
    async def answer(_: str) -> None:
        mailbox.put("item")

    mailbox: Mailbox[str] = Mailbox(1, answer)

    assert [await mailbox.next(0), await mailbox.next(SHORT)] == ["item", "item"]
