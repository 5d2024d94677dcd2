"""The rules of a grant's block, as one table: each test is a rule, and names the runtimes on which it does not hold."""

import asyncio
from contextlib import aclosing, suppress

import anyio
import pytest

from coord_client import LockLost
from coord_client._grants import grant as grant_module
from coord_client._grants.messages import ScopeEnded
from tests.client.backends import block
from tests.client.grants.kinds import GRANTS
from tests.client.odd_errors import ODD_ERRORS, Frozen
from tests.client.runtimes import on_each_runtime

NO_LEFTOVERS = {"trio": "no task outlives its nursery", "threads": "the client sees no thread that a block starts"}


async def read_rows(client):
    async with client.lock("/lock") as held:
        while True:
            yield held


@on_each_runtime()
async def test_loss_interrupts_the_block_of_any_grant_and_raises_lock_lost(stage):
    for grant in GRANTS:
        with pytest.raises(LockLost):  # noqa: PT012
            async with grant(stage.client) as held:
                stage.revoke(held)
                await stage.wait_for_interruption()

        await stage.client.put("/after", b"")


@on_each_runtime()
async def test_block_that_swallows_its_interruption_cannot_write_and_still_raises(stage):
    with pytest.raises(LockLost):  # noqa: PT012
        async with stage.client.lock("/lock") as held:
            stage.revoke(held)
            await stage.swallow_interruption()
            with suppress(LockLost, ScopeEnded):
                await stage.client.create("/late")

    assert not await stage.client.exists("/late")


@pytest.mark.parametrize("lost", ["outer", "inner"])
@on_each_runtime()
async def test_loss_ends_the_blocks_inside_its_own_but_none_around_it(stage, lost):
    steps = []
    with suppress(LockLost):
        async with stage.client.lock("/outer") as outer:
            with suppress(LockLost):
                async with stage.client.lock("/inner") as inner:
                    stage.revoke(outer if lost == "outer" else inner)
                    await stage.wait_for_interruption()
            steps.append(await stage.client.create("/written"))
        steps.append("no error")

    assert steps == ([] if lost == "outer" else ["/written", "no error"])


@pytest.mark.parametrize("kind", [*ODD_ERRORS, Frozen])
@on_each_runtime()
async def test_error_of_any_class_passes_the_block_and_frees_the_grant(stage, kind):
    for grant in GRANTS[:-1]:  # the last one is wrapped in `asynccontextmanager`, which assigns to its errors
        error = kind()
        try:
            async with grant(stage.client) as held:
                raise error
        except kind as raised:
            assert raised is error  # noqa: PT017
        else:
            pytest.fail("the error was swallowed")

        assert not stage.is_taken(held)


@on_each_runtime()
async def test_error_of_the_cleanup_replaces_lock_lost(stage):
    with pytest.raises(KeyError):  # noqa: PT012
        async with stage.client.lock("/lock") as held:
            stage.revoke(held)
            await stage.swallow_interruption()
            raise KeyError


@on_each_runtime()
async def test_release_ends_a_block_silently_only_if_it_has_a_grace_period(stage):
    async with stage.client.lock("/lock", grace_period=0) as held:
        held.release()
        await stage.wait_for_interruption()
    with pytest.raises(RuntimeError):  # noqa: PT012
        async with stage.client.lock("/lock") as held:
            held.release()
            await stage.wait_for_interruption()

    assert not stage.is_taken(held)


@on_each_runtime()
async def test_block_keeps_its_lock_and_may_write_during_its_grace_period(stage):
    async with stage.client.lock("/lock", grace_period=60) as held:
        held.release()
        await stage.client.transaction(held.fence())
        outcome = held.should_stop(), stage.is_taken(held)

    assert outcome == (True, True)


@on_each_runtime(trio="its cancellation lasts, so a cleanup needs a shield")
async def test_stop_interrupts_a_block_only_once(stage):
    async with stage.client.lock("/lock", grace_period=0) as held:
        held.release()
        await stage.swallow_interruption()
        await stage.client.create("/saved")

    assert await stage.client.exists("/saved")


@on_each_runtime()
async def test_end_of_a_grace_period_interrupts_a_call_that_is_already_waiting(stage):
    async with stage.client.lock("/lock", grace_period=0.05) as held:
        held.release()
        await stage.wait_for_interruption()

    assert not stage.is_taken(held)


@on_each_runtime()
async def test_max_hold_limits_the_remaining_time(stage):
    async with stage.client.lock("/lock", max_hold=3) as held:
        assert 0 < held.remaining() < 4


@on_each_runtime()
async def test_lost_lock_stays_taken_until_its_block_has_ended(stage):
    with pytest.raises(LockLost):  # noqa: PT012
        async with stage.client.lock("/lock") as held:
            with suppress(ScopeEnded, anyio.get_cancelled_exc_class() if stage.runtime != "threads" else ScopeEnded):
                await stage.client.set(held.znode, b"changed")
                await stage.wait_for_interruption()
            was_taken = stage.is_taken(held)

    assert was_taken


@on_each_runtime()
async def test_cleanup_after_a_loss_gets_the_time_of_its_runtime(stage, monkeypatch):
    second = 0.02 if stage.runtime == "threads" else 1
    monkeypatch.setattr(grant_module, "CLEANUP_AFTER_LOSS", second)
    steps = 0
    with pytest.raises(LockLost):  # noqa: PT012
        async with stage.client.lock("/lock") as held:
            stage.revoke(held)
            await stage.swallow_interruption()
            while steps < 5:
                await stage.work(0.4 * second)
                steps += 1

    assert steps == {"trio": 0, "asyncio": 2, "eager": 2, "threads": 5}[stage.runtime]


@pytest.mark.parametrize("pings_for", [0, 30])
@on_each_runtime(
    asyncio="its timer runs in the next iteration",
    eager="its timer runs in the next iteration",
    threads="a thread's clock cannot jump",
)
async def test_block_is_cancelled_at_its_first_checkpoint_after_a_pause(stage, pings_for):
    steps = []
    with pytest.raises(LockLost):  # noqa: PT012
        async with stage.client.lock("/lock"):
            await anyio.sleep(pings_for)  # pings postpone the deadline
            steps.append("before")
            block(20)
            await anyio.lowlevel.checkpoint()
            steps.append("after")

    assert steps == ["before"]


@on_each_runtime()
async def test_closing_a_generator_releases_its_lock(stage):
    async with aclosing(read_rows(stage.client)) as rows:
        held = await anext(rows)

    assert not stage.is_taken(held)


@on_each_runtime()
async def test_closing_a_generator_after_a_loss_raises_lock_lost(stage):
    with pytest.raises(LockLost):  # noqa: PT012
        async with aclosing(read_rows(stage.client)) as rows:
            stage.revoke(await anext(rows))
            await stage.wait_for_interruption()

    await stage.client.create("/after")


@pytest.mark.parametrize("fails_after", [None, 0, 1])
@on_each_runtime(**NO_LEFTOVERS)
async def test_shielded_step_of_a_failed_gather_keeps_the_lock(stage, fails_after):
    async def fail():
        if fails_after is not None:
            await asyncio.sleep(fails_after)
        raise KeyError

    with suppress(KeyError):
        async with stage.client.lock("/lock") as held:
            await asyncio.gather(asyncio.shield(asyncio.sleep(3)), fail())
    await asyncio.sleep(1)
    assert stage.is_taken(held)

    await asyncio.sleep(3)
    assert not stage.is_taken(held)
