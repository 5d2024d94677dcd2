"""An item that always fails does not block a `LockingQueue`."""

import asyncio
from contextlib import suppress

import anyio
import pytest

import coord
from coord_client import ACL, LockLost, NoNode, WaitTimeout, connect
from coord_client.recipes import Item, LockingQueue
from coord_protocol.records import READ_ACL_UNSAFE
from coord_protocol.requests import OpCode
from tests.client.inline_server import Action, InlineServer
from tests.client.opening import client_of


async def consume_for(seconds: float, queue: LockingQueue) -> list[tuple[int, bytes, int]]:
    """Take items, and fail for the item "bad". Return the second, the value and the attempt of each take."""
    takes = []
    with anyio.move_on_after(seconds):
        while True:
            with suppress(KeyError):
                async with queue.take() as item:
                    takes.append((round(anyio.current_time()), item.value, item.attempt))
                    if item.value == b"bad":
                        raise KeyError("bug")
    return takes


@pytest.mark.parametrize("extensions", [True, False], ids=["coord", "ZooKeeper"])
async def test_other_items_pass_a_bad_item_until_it_moves_to_the_dead_letters(
    autojump_clock: object, *, extensions: bool
) -> None:
    async with client_of(InlineServer(extensions=extensions)) as client:
        queue = LockingQueue(client, "/jobs", max_attempts=4)
        await queue.put_all([b"bad", b"good"], priority=7)

        takes = await consume_for(60, queue)

        assert takes == [(0, b"bad", 1), (0, b"bad", 2), (0, b"good", 1), (1, b"bad", 3), (4, b"bad", 4)]
        assert await queue.size() == 0
        async with queue.dead_letters.take(timeout=0) as dead:
            assert (dead.value, dead.attempt, dead.name[:10]) == (b"bad", 1, "entry-007-")


async def test_run_continues_after_errors_and_an_expired_session(
    autojump_clock: object, caplog: pytest.LogCaptureFixture
) -> None:
    server, done = InlineServer(), list[bytes]()

    async def work(item: Item) -> None:
        if item.value == b"bad":
            raise KeyError("bug")
        if item.attempt == 1:
            server.expire(client.session_id)
            await anyio.sleep_forever()
        done.append(item.value)

    async with client_of(server) as client:
        queue = LockingQueue(client, "/jobs", max_attempts=2)
        await queue.put_all([b"bad", b"one", b"two"])
        with anyio.move_on_after(60):
            await queue.run(work)

        assert (done, await queue.dead_letters.size()) == ([b"one", b"two"], 1)
        assert caplog.text.count("KeyError: 'bug'") == 2


async def test_item_that_kills_its_consumers_moves_too(autojump_clock: object) -> None:
    server = InlineServer()
    async with client_of(server) as client:
        queue = LockingQueue(client, "/jobs", max_attempts=2)
        await queue.put_all([b"fatal", b"good"])
        for _ in range(2):
            with suppress(LockLost):
                async with queue.take():
                    server.expire(client.session_id)
                    await anyio.sleep_forever()

        async with queue.take() as item:
            assert item.value == b"good"

        assert (await queue.size(), await queue.dead_letters.size()) == (0, 1)


async def test_fence_ends_with_the_block_although_the_item_is_kept(autojump_clock: object) -> None:
    async with client_of(InlineServer()) as client:
        queue = LockingQueue(client, "/jobs")
        await queue.put(b"bad")
        for _ in range(2):
            with suppress(KeyError):
                async with queue.take() as item:
                    raise KeyError("bug")

        with pytest.raises(NoNode):
            await client.transaction(item.fence()).commit()
        with pytest.raises(WaitTimeout):
            await queue.take(timeout=0).__aenter__()


async def test_dead_letter_keeps_its_acl_and_read_only_item_is_still_taken(autojump_clock: object) -> None:
    server, private = InlineServer(), (ACL(31, "ip", "0.0.0.0/0"),)
    async with client_of(server) as client:
        queue = LockingQueue(client, "/jobs", max_attempts=1)
        await queue.put_all([b"bad", b"read-only"])
        for name, acl in zip(sorted(server.children("/jobs/entries")), (private, READ_ACL_UNSAFE), strict=True):
            await client.set_acl(f"/jobs/entries/{name}", acl)

        assert [value for _, value, _ in await consume_for(1, queue)] == [b"bad", b"read-only"]

        async with queue.dead_letters.take() as dead:
            assert (await client.get_acl(dead.path))[0] == private


async def test_item_that_cannot_move_is_kept_and_reported(
    autojump_clock: object, caplog: pytest.LogCaptureFixture
) -> None:
    server = InlineServer()
    async with client_of(server) as client:
        queue = LockingQueue(client, "/jobs", max_attempts=1)
        await queue.put_all([b"bad", b"good"])
        await client.create("/jobs/dead", acl=READ_ACL_UNSAFE)

        takes = await consume_for(200, queue)

        assert [value for _, value, _ in takes] == [b"bad", b"good"]
        assert await queue.size() == 1
        assert "cannot move the item to /jobs/dead" in caplog.text


@pytest.mark.parametrize("how", ["give_back", "cancellation"])
async def test_item_that_returns_without_an_error_does_not_use_up_its_attempts_at_once(how: str) -> None:
    attempts = []
    async with coord.simulated() as world:
        queue = LockingQueue(await world.connect(), "/queue")
        await queue.put(b"job")

        with anyio.move_on_after(10):
            while True:
                with anyio.CancelScope() as scope:
                    async with queue.take() as item:
                        attempts.append(item.attempt)
                        (item.give_back if how == "give_back" else scope.cancel)()
                        await anyio.sleep_forever()

        assert attempts == [1, 2, 3, 4]
        assert await queue.dead_letters.size() == 0


async def test_take_that_has_locked_an_item_delivers_it_after_its_timeout() -> None:
    async with coord.simulated() as world:
        client = await world.connect()
        queue = LockingQueue(client, "/queue", max_attempts=1)
        await queue.put(b"job")
        world.delay(client, 0.05)

        async with queue.take(timeout=0.25) as item:
            assert item.attempt == 1


@pytest.mark.parametrize("delay", [0.01, 0.3], ids=["near", "far"])
@pytest.mark.parametrize("earlier_attempts", [0, 1])
async def test_take_that_ends_before_its_body_is_no_attempt(delay: float, earlier_attempts: int) -> None:
    async with coord.simulated() as world:
        client = await world.connect()
        queue = LockingQueue(client, "/queue", max_attempts=earlier_attempts + 1)
        await queue.put(b"job")
        for _ in range(earlier_attempts):
            async with queue.take() as item:
                item.give_back()
        world.delay(client, delay)

        for one_way_trips in range(1, 10):  # a take needs at least five round trips
            with anyio.move_on_after((one_way_trips + 0.5) * delay):
                async with queue.take():
                    pytest.fail("the take had too little time")
            await anyio.sleep(5)

        async with queue.take(timeout=10) as item:
            assert item.attempt == earlier_attempts + 1


async def test_cancelled_take_keeps_a_count_that_another_client_has_written() -> None:
    async def count_and_cancel() -> None:
        while not (names := await other.get_children("/queue/taken")):
            await anyio.sleep(0.01)
        await other.set(f"/queue/attempts/{min(names)}", b"5")
        tasks.cancel_scope.cancel()

    async with coord.simulated() as world:
        client, other = await world.connect(), await world.connect()
        queue = LockingQueue(client, "/queue")
        await queue.put(b"job")
        async with queue.take() as item:
            item.give_back()
        await other.sync()
        world.delay(client, 0.1)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(count_and_cancel)
            async with queue.take():
                pytest.fail("the take was not cancelled")

        async with queue.take(timeout=10) as item:
            assert item.attempt == 6


@pytest.mark.parametrize("timeout", [0, 0.5])
async def test_item_without_attempts_does_not_block_takes_with_a_short_timeout(timeout: float) -> None:
    taken = []
    async with coord.simulated() as world:
        client = await world.connect()
        queue = LockingQueue(client, "/queue", max_attempts=1)
        await queue.put_all([b"bad", b"good"])
        async with queue.take() as item:
            item.give_back()
        world.delay(client, 0.095)

        for _ in range(3):
            with suppress(WaitTimeout):
                async with queue.take(timeout=timeout) as item:
                    taken.append(item.value)

        assert (taken, await queue.dead_letters.size()) == ([b"good"], 1)


async def test_slow_move_to_the_dead_letters_ends_in_the_background_of_run() -> None:
    async def fail(item: Item) -> None:
        world.delay(client, 0.2)
        raise KeyError("bug")

    async with coord.simulated() as world:
        client = await world.connect()
        queue = LockingQueue(client, "/queue", max_attempts=1)
        await queue.put(b"bad")

        with anyio.move_on_after(10):
            await queue.run(fail)

        assert (await queue.size(), await queue.dead_letters.size()) == (0, 1)


async def test_run_that_is_stopped_during_a_lost_consume_leaves_no_lock(autojump_clock: object) -> None:
    def stop_and_cut(opcode: OpCode, _: object) -> Action:
        if opcode is not OpCode.MULTI or running.cancel_called:
            return Action.SERVE
        running.cancel()
        return Action.CUT_BEFORE

    async def work(item: Item) -> None:
        server.on_request = stop_and_cut

    server = InlineServer()
    async with client_of(server) as client:
        queue = LockingQueue(client, "/jobs")
        await queue.put(b"job")

        with anyio.CancelScope() as running:
            await queue.run(work)
        await anyio.sleep(60)

        assert not server.children("/jobs/taken")


def test_work_that_awaits_a_cancelled_task_does_not_end_the_consumer() -> None:
    async def main() -> bool:
        async def work(item: Item) -> None:
            if item.value == b"bad":
                task = asyncio.create_task(asyncio.sleep(1))
                task.cancel()
                await task
            until_good.cancel()

        async with coord.embedded() as server, connect(server.address) as client:
            queue = LockingQueue(client, "/queue", retry_delay=30)
            await queue.put_all([b"bad", b"good"])
            with anyio.fail_after(10), anyio.CancelScope() as until_good:
                await queue.run(work)
        return until_good.cancelled_caught

    assert asyncio.run(main())
