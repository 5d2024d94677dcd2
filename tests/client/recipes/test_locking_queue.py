"""Tests of the locking queue: one consumer at a time holds an item, which stays until a consumer has finished it."""

import random
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress

import anyio
import pytest

from coord.core.state.leases import grace_ms
from coord_client import Client, Create, Set
from coord_client.recipes import Item, LockingQueue
from coord_protocol.errors import (
    BadVersion,
    ConnectionLost,
    LocalProtocolError,
    LockLost,
    SessionExpired,
    WaitTimeout,
)
from coord_protocol.requests import OpCode
from tests.client.backends import backend_of, on_both_backends
from tests.client.inline_server import TICK, Action, InlineServer, Once
from tests.client.lost_answers import at_every_write
from tests.client.opening import client_of, cut
from tests.client.strangers import in_thread, kazoo_of
from tests.client.ways import ClientWorld, in_every_way
from tests.tiers import seeds

PATH = "/a/jobs"
ENTRIES, TAKEN, WAITING = f"{PATH}/entries", f"{PATH}/taken", f"{PATH}/waiting"


def is_empty(server: InlineServer) -> bool:
    """Whether no items and no claims of consumers are left."""
    return not server.children(ENTRIES) and not server.children(TAKEN) and not server.children(WAITING)


# Real servers.


@in_every_way
async def test_items_are_taken_by_priority_and_then_in_order(world: ClientWorld) -> None:
    async with world.connect() as client:
        queue = world.recipes.LockingQueue(client, PATH)
        await queue.put_all([b"1", b"2"])
        await queue.put(b"urgent", priority=7)
        assert await queue.size() == 3

        values = []
        for _ in range(3):
            async with queue.take(timeout=0) as item:
                values.append(item.value)

        assert values == [b"urgent", b"1", b"2"]
        assert await queue.size() == 0
        with pytest.raises(WaitTimeout, match="no item in 0 s"):
            await queue.take(timeout=0).__aenter__()


@in_every_way
async def test_item_is_returned_when_body_fails(world: ClientWorld) -> None:
    async with world.connect() as client:
        queue = world.recipes.LockingQueue(client, PATH)
        await queue.put_all([b"1", b"2"])
        with pytest.raises(ZeroDivisionError):
            async with queue.take():
                raise ZeroDivisionError
        async with queue.take() as item:
            assert item.value == b"1"

        assert await queue.size() == 1


@in_every_way(cancels_body=True)
async def test_give_back_returns_the_item(world: ClientWorld) -> None:
    async with world.connect() as client:
        queue = world.recipes.LockingQueue(client, PATH)
        await queue.put_all([b"1", b"2"])
        async with queue.take() as item:
            item.give_back()
            await anyio.sleep_forever()
        async with queue.take() as item:
            assert item.value == b"1"

        assert await queue.size() == 1


@in_every_way
async def test_held_item_is_not_given_to_other_consumers(world: ClientWorld) -> None:
    async with world.connect() as client, world.connect() as other:
        queue, theirs = world.recipes.LockingQueue(client, PATH), world.recipes.LockingQueue(other, PATH)
        await queue.put_all([b"1", b"2"])
        async with queue.take() as one, theirs.take() as two:
            assert [one.value, two.value] == [b"1", b"2"]
            assert one.token < two.token
            with pytest.raises(WaitTimeout):
                await theirs.take(timeout=0.1).__aenter__()


@in_every_way
async def test_writes_in_consume_are_atomic_with_it(world: ClientWorld) -> None:
    async with world.connect() as client:
        queue = world.recipes.LockingQueue(client, PATH)
        await client.create("/results")
        await queue.put(b"1")

        async with queue.take() as item:
            with pytest.raises(BadVersion) as refused:
                await item.consume(Create("/results/1"), Set("/results", b"", 7))
            assert refused.value.op_index == 1
            await item.consume(Create("/results/1", item.value))
            assert item.is_over
            with pytest.raises(LocalProtocolError, match="already consumed"):
                await item.consume()

        assert await client.get_children("/results") == ["1"]
        assert await queue.size() == 0


@in_every_way
async def test_concurrent_consumers_process_each_item_once(world: ClientWorld) -> None:
    done: list[bytes] = []
    values = [b"%d" % number for number in range(20)]

    async with world.connect() as client, world.connect() as other, anyio.create_task_group() as tasks:

        async def work(queue: LockingQueue) -> None:
            while True:
                async with queue.take() as item:
                    done.append(item.value)
                if len(done) == len(values):
                    tasks.cancel_scope.cancel()

        for each in (client, client, other):
            tasks.start_soon(work, world.recipes.LockingQueue(each, PATH))
        for value in values:
            await world.recipes.LockingQueue(client, PATH).put(value)

    assert sorted(done) == sorted(values)


@in_every_way
async def test_queue_works_with_kazoo(world: ClientWorld) -> None:
    async with world.connect() as client, kazoo_of(world) as kazoo:
        ours, theirs = world.recipes.LockingQueue(client, PATH), kazoo.LockingQueue(PATH)
        await ours.put(b"ours")
        await in_thread(theirs.put, b"theirs")
        await in_thread(theirs.put, b"theirs, urgent", 50)

        async with ours.take() as item:
            assert item.value == b"theirs, urgent"
            assert await in_thread(theirs.get, 10) == b"ours"
            async with ours.take() as another:
                assert another.value == b"theirs"
            assert await in_thread(theirs.release)
        assert await in_thread(theirs.get, 10) == b"ours"
        assert await in_thread(theirs.consume)

        assert await ours.size() == 0


@in_every_way
async def test_returned_items_pass_between_kazoo_and_us(world: ClientWorld) -> None:
    got: list[bytes] = []

    async with world.connect() as client, kazoo_of(world) as kazoo:
        ours, theirs = world.recipes.LockingQueue(client, PATH), kazoo.LockingQueue(PATH)

        async def take() -> None:
            with suppress(ZeroDivisionError):
                async with ours.take(timeout=20) as item:
                    got.append(item.value)
                    raise ZeroDivisionError

        await ours.put(b"1")
        assert await in_thread(theirs.get, 10) == b"1"
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(take)
            await client.ensure_path(WAITING)
            while not await client.get_children(WAITING):
                await anyio.lowlevel.checkpoint()
            assert await in_thread(theirs.release)

        assert got == [b"1"]
        assert await in_thread(theirs.get, 10) == b"1"


# Waiting.


async def wait_for_items(client: Client, got: list[bytes]) -> None:
    """Process items forever, one second each."""
    while True:
        async with LockingQueue(client, PATH).take() as item:
            got.append(item.value)
            await anyio.sleep(1.0)


@on_both_backends
async def test_put_notifies_only_one_consumer() -> None:
    server = InlineServer()
    got: list[bytes] = []
    async with client_of(server) as client, anyio.create_task_group() as tasks:
        await client.ensure_path(f"{PATH}/entries")
        await client.ensure_path(f"{PATH}/taken")
        for _ in range(10):
            tasks.start_soon(wait_for_items, client, got)
        await anyio.sleep(1.0)
        before = server.count(OpCode.CHILDREN_RANGE)
        await LockingQueue(client, PATH).put(b"1")
        await anyio.sleep(0.5)

        # The consumer that takes the item reads the entries, `taken` and its fences. The next consumer reads the queue
        # of consumers, the entries and `taken`, and the last two again when the item is consumed.
        assert 0 < server.count(OpCode.CHILDREN_RANGE) - before <= 3 + 3 + 2
        assert got == [b"1"]
        tasks.cancel_scope.cancel()


@on_both_backends
async def test_waiting_consumers_get_items_in_order_of_arrival() -> None:
    server = InlineServer()
    served: list[str] = []

    async def take(name: str) -> None:
        async with LockingQueue(client, PATH).take():
            served.append(name)
            await anyio.sleep(1.0)

    async with client_of(server) as client, anyio.create_task_group() as tasks:
        for name in "bca":
            tasks.start_soon(take, name)
            await anyio.sleep(0.1)
        for _ in range(3):
            await LockingQueue(client, PATH).put(b"")

    assert served == ["b", "c", "a"]


@on_both_backends
async def test_waiting_continues_after_reconnect_and_session_expiry() -> None:
    server = InlineServer()
    got: list[bytes] = []
    async with (
        client_of(server, name="a") as client,
        client_of(server, name="b") as other,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(wait_for_items, client, got)
        tasks.start_soon(wait_for_items, client, got)
        await anyio.sleep(1.0)
        cut(server, client)
        await LockingQueue(other, PATH).put(b"1")
        await anyio.sleep(5.0)
        server.expire(client.session_id)
        await LockingQueue(other, PATH).put(b"2")
        await anyio.sleep(5.0)
        tasks.cancel_scope.cancel()

    assert got == [b"1", b"2"]
    assert is_empty(server)


@on_both_backends
async def test_timeout_leaves_no_znode() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        started = anyio.current_time()
        with pytest.raises(WaitTimeout, match="no item in 5 s"):
            await LockingQueue(client, PATH).take(timeout=5.0).__aenter__()

        assert anyio.current_time() - started == pytest.approx(5.0)
        assert is_empty(server)


# Lost replies.


@at_every_write
async def test_item_is_processed_once_when_any_reply_is_lost(server: InlineServer) -> None:
    done: list[bytes] = []
    async with client_of(server) as client, client_of(server) as other:
        await LockingQueue(client, PATH).put_all([b"1", b"2"])
        await LockingQueue(client, PATH).put(b"3")
        for each in (client, other, client):
            async with LockingQueue(each, PATH).take(timeout=0) as item:
                done.append(item.value)
        await anyio.sleep(5.0)

        assert done == [b"1", b"2", b"3"]
        assert is_empty(server)


@pytest.mark.ci
@at_every_write
async def test_waiting_consumer_processes_item_once_when_any_reply_is_lost(server: InlineServer) -> None:
    done: list[bytes] = []

    async def work(client: Client) -> None:
        while len(done) < 4:
            async with LockingQueue(client, PATH).take() as item:
                done.append(item.value)
        tasks.cancel_scope.cancel()

    async with client_of(server) as client, client_of(server) as other:
        async with anyio.create_task_group() as tasks:
            for each in (client, other):
                tasks.start_soon(work, each)
            for value in (b"1", b"2", b"3", b"4"):
                await anyio.sleep(3.0)
                await LockingQueue(client, PATH).put(value)
        await anyio.sleep(5.0)

        assert sorted(done) == [b"1", b"2", b"3", b"4"]
        assert is_empty(server)


@at_every_write
async def test_consumers_of_one_session_distinguish_their_claims(server: InlineServer) -> None:
    """One broken connection loses the replies to both, and the znodes of both belong to one session."""
    got: list[bytes] = []

    async def take() -> None:
        async with LockingQueue(client, PATH).take(timeout=0) as item:
            got.append(item.value)
            await anyio.sleep(1.0)

    async with client_of(server) as client:
        await LockingQueue(client, PATH).put_all([b"1", b"2", b"3"])
        async with anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(take)

    assert sorted(got) == [b"1", b"2", b"3"]


@at_every_write
async def test_writes_in_consume_happen_once_when_any_reply_is_lost(server: InlineServer) -> None:
    async with client_of(server) as client:
        await LockingQueue(client, PATH).put(b"1")
        async with LockingQueue(client, PATH).take() as item:
            await item.consume(Create("/result-", item.value, sequence=True))
            await anyio.sleep(1.0)

        assert [name for name in server.children("/") if name.startswith("result")] == ["result-0000000002"]
        assert is_empty(server)


@at_every_write
async def test_item_is_returned_when_any_reply_is_lost(server: InlineServer) -> None:
    async with client_of(server) as client:
        await LockingQueue(client, PATH).put(b"1")
        async with LockingQueue(client, PATH).take() as item:
            item.give_back()
            await anyio.sleep_forever()
        await anyio.sleep(5.0)

        assert len(server.children(ENTRIES)) == 1
        assert server.children(TAKEN) == []


@on_both_backends
async def test_consumer_cancelled_before_reply_returns_the_item() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        queue = LockingQueue(client, PATH)
        await queue.put(b"1")
        server.on_request = Once(Action.HOLD, OpCode.MULTI)
        with anyio.move_on_after(2.0):
            await queue.take().__aenter__()
        assert len(server.children(TAKEN)) == 2  # with the fence

        server.links[-1].release()
        await anyio.sleep(5.0)

        assert server.children(TAKEN) == []


# Loss of an item.


async def hold_until_lost(client: Client, lose: Callable[[Item], Awaitable[None]]) -> None:
    """Put an item, take it, run `lose`, and wait until cancelled."""
    await LockingQueue(client, PATH).put(b"1")
    async with LockingQueue(client, PATH).take() as item:
        await lose(item)
        await anyio.sleep(600)


@on_both_backends
async def test_body_is_cancelled_before_another_consumer_gets_the_item() -> None:
    """Behind a partition, the holder stops by its own clock. The next holder starts only after that."""
    server = InlineServer()
    log: list[tuple[str, float]] = []

    async def be_cut_off(_: Item) -> None:
        server.cut_off.add("a")
        try:
            await anyio.sleep_forever()
        finally:
            log.append(("stopped", anyio.current_time()))

    async def isolated() -> None:
        async with client_of(server, name="a", timeout=9.0) as a:
            with pytest.raises(LockLost, match="could not be confirmed in time"):
                await hold_until_lost(a, be_cut_off)

    async with (
        server.expiring_in_time(),
        client_of(server, name="b", timeout=9.0) as b,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(isolated)
        await anyio.sleep(1.0)
        async with LockingQueue(b, PATH).take() as item:
            log.append((item.value.decode(), anyio.current_time()))

    assert [what for what, _ in log] == ["stopped", "1"]
    assert log[1][1] - log[0][1] == pytest.approx(9.0 * 0.1 + grace_ms(9000) / 1000, abs=5 * TICK)


@on_both_backends
async def test_session_expiry_cancels_holder_and_keeps_the_item() -> None:
    server = InlineServer()
    async with client_of(server, timeout=60.0) as client:

        async def lose(_: Item) -> None:
            server.expire(client.session_id)

        with pytest.raises(LockLost, match="session has expired") as lost:
            await hold_until_lost(client, lose)

        assert lost.value.definite
        async with LockingQueue(client, PATH).take(timeout=0) as item:
            assert item.value == b"1"


@on_both_backends
async def test_holder_is_cancelled_when_its_claim_is_deleted() -> None:
    server = InlineServer()
    async with client_of(server) as client, client_of(server) as other:

        async def lose(item: Item) -> None:
            await other.delete(f"{TAKEN}/{item.name}")

        with pytest.raises(LockLost, match="DELETED"):
            await hold_until_lost(client, lose)


@on_both_backends
async def test_old_holder_cannot_consume_the_item() -> None:
    """The znodes of both holders have the same name; only the session distinguishes them."""
    server = InlineServer()
    async with client_of(server, name="a") as client, client_of(server, name="b") as other:
        items: list[Item] = []

        async def lose(item: Item) -> None:
            items.append(item)
            server.expire(client.session_id)

        with pytest.raises(LockLost):
            await hold_until_lost(client, lose)
        async with LockingQueue(other, PATH).take() as item:
            assert item.name == items[0].name
            with pytest.raises(LockLost, match="session has expired"):
                await items[0].consume()
            with pytest.raises(LockLost):
                items[0].check()
            item.check()


@on_both_backends
async def test_consume_reports_unknown_outcome() -> None:
    server = InlineServer()

    async def consume(client: Client) -> None:
        async with LockingQueue(client, PATH).take():
            server.on_request = expire

    async with client_of(server) as client:

        def expire(opcode: OpCode, _: object) -> Action:
            if opcode != OpCode.MULTI:
                return Action.SERVE
            server.on_request = lambda opcode, record: Action.SERVE
            server.unresumable.add(client.session_id)
            return Action.CUT_AFTER

        await LockingQueue(client, PATH).put(b"1")
        with pytest.raises(LockLost, match="may have been consumed") as lost:
            await consume(client)

        assert not lost.value.definite


@pytest.mark.parametrize("seed", seeds(range(6), default=2))
def test_no_item_is_lost_or_held_twice_under_faults(seed: int) -> None:
    """Consumers and producers, with random faults. The server expires sessions by its clock."""

    @on_both_backends
    async def story() -> None:
        rng = random.Random(seed)
        server = InlineServer()
        held: set[bytes] = set()
        acknowledged: list[bytes] = []
        done: Counter[bytes] = Counter()

        async def produce(name: str) -> None:
            async with client_of(server, name=name, timeout=6.0, retry_timeout=3.0) as client:
                for number in range(10):
                    value = f"{name}{number}".encode()
                    try:
                        await LockingQueue(client, PATH).put(value, rng.choice([50, 100]))
                        acknowledged.append(value)
                    except (SessionExpired, ConnectionLost):
                        pass
                    await anyio.sleep(rng.random() * 4)

        async def consume(name: str) -> None:
            async with client_of(server, name=name, timeout=6.0, retry_timeout=3.0) as client:
                while True:
                    try:
                        async with LockingQueue(client, PATH).take(timeout=rng.choice([None, 5.0])) as item:
                            assert item.value not in held
                            held.add(item.value)
                            try:
                                await anyio.sleep(rng.random() * 2)
                            finally:
                                held.remove(item.value)
                            done[item.value] += 1
                    except (LockLost, WaitTimeout, SessionExpired, ConnectionLost):
                        await anyio.sleep(rng.random())

        async def trouble() -> None:
            for _ in range(50):
                await anyio.sleep(rng.random() * 3)
                match rng.randrange(4):
                    case 0:
                        server.cut_off.add(rng.choice("abcpq"))
                    case 1:
                        server.heal()
                    case 2:
                        server.on_request = Once(
                            rng.choice([Action.CUT_BEFORE, Action.CUT_AFTER]),
                            rng.choice([OpCode.MULTI, OpCode.MULTI, OpCode.DELETE, OpCode.CREATE2, OpCode.PING]),
                        )
                    case 3:
                        server.cut_all()
            server.heal()

        async with server.expiring_in_time(), anyio.create_task_group() as consumers:
            for name in "abc":
                consumers.start_soon(consume, name)
            async with anyio.create_task_group() as tasks:
                for name in "pq":
                    tasks.start_soon(produce, name)
                tasks.start_soon(trouble)
            await anyio.sleep(60.0)
            assert is_empty_but_for_waiting(server)
            consumers.cancel_scope.cancel()

        assert len(acknowledged) > 5
        assert set(acknowledged) <= set(done)

    story(backend_of(seed))


def is_empty_but_for_waiting(server: InlineServer) -> bool:
    """Whether all items are processed."""
    return not server.children(ENTRIES) and not server.children(TAKEN)
