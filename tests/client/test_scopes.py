"""Tests of scopes that are cancelled under their body: on an event loop anywhere, in a thread only in client calls."""

import anyio
import pytest

from coord_client import Client
from coord_protocol.errors import LockLost
from tests.client.client_world import ClientWorld, in_every_way


@in_every_way(extensions=True)
async def test_cancelled_contender_leaves_the_queue(world: ClientWorld) -> None:
    async with world.connect() as client, world.connect() as other, other.lock("/lock"):
        with anyio.move_on_after(0.1) as waiting:
            async with client.lock("/lock"):
                raise AssertionError("two holders")

        assert waiting.cancelled_caught
        assert len(await client.get_children("/lock")) == 1


@in_every_way(extensions=True)
async def test_waiting_call_of_holder_ends_with_its_lock(world: ClientWorld) -> None:
    """A call that waits for an event must end when the lock is lost."""

    async def wait_while_holding(client: Client, other: Client) -> None:
        async with client.lock("/lock") as held:
            _, watch = await client.exists_and_watch("/never")
            await other.delete(held.znode)
            await watch.wait()

    async with world.connect() as client, world.connect() as other:
        with anyio.fail_after(5), pytest.raises(LockLost):
            await wait_while_holding(client, other)


@in_every_way(extensions=True)
async def test_no_new_call_starts_within_a_lost_lock(world: ClientWorld) -> None:
    async def take_another(client: Client, other: Client) -> None:
        async with client.lock("/lock") as held:
            _, gone = await client.get_and_watch(held.znode)
            await other.delete(held.znode)
            await gone.wait()
            async with client.lock("/another"):
                raise AssertionError("the body went on")

    async with world.connect() as client, world.connect() as other:
        with anyio.fail_after(5), pytest.raises(LockLost):
            await take_another(client, other)

        assert await client.lock("/another").contenders() == []


@in_every_way(extensions=True)
async def test_lost_lock_closes_inner_scopes_first(world: ClientWorld) -> None:
    left: list[str] = []

    async def hold_both(client: Client, other: Client) -> None:
        async with client.lock("/outer") as outer:
            try:
                async with client.lock("/inner"):
                    await other.delete(outer.znode)
                    async with client.config("/never", default=b"") as config, config.changes() as changes:
                        async for _ in changes:
                            continue
            finally:
                left.append("inner")

    async with world.connect() as client, world.connect() as other:
        with anyio.fail_after(5), pytest.raises(LockLost, match="/outer"):
            await hold_both(client, other)

        assert left == ["inner"]
        assert await client.lock("/inner").contenders() == []


@in_every_way(extensions=True)
async def test_release_raises_no_lock_lost(world: ClientWorld) -> None:
    async with world.connect() as client:
        with pytest.raises(RuntimeError, match="has cut off"):  # noqa: PT012
            async with client.lock("/lock") as held:
                held.release()
                await held.sleep(60)

        assert await client.get_children("/lock") == []


@in_every_way(extensions=True, cancels_body=True)
async def test_body_is_cancelled_in_any_wait(world: ClientWorld) -> None:
    async def sleep_while_holding(client: Client, other: Client) -> None:
        async with client.lock("/lock") as held:
            await other.delete(held.znode)
            await anyio.sleep_forever()

    async with world.connect() as client, world.connect() as other:
        with anyio.fail_after(5), pytest.raises(LockLost):
            await sleep_while_holding(client, other)


@pytest.mark.ci
@in_every_way(extensions=True)
async def test_released_lock_can_be_left_at_once(world: ClientWorld) -> None:
    """The cancellation must not interrupt the exit from the scope, whichever the event loop processes first."""

    async def give_up_again_and_again(client: Client, path: str) -> None:
        for _ in range(50):
            async with client.lock(path) as held:
                held.release()

    async with world.connect() as client, anyio.create_task_group() as tasks:
        for number in range(4):
            tasks.start_soon(give_up_again_and_again, client, f"/lock-{number}")
