"""A time limit of asyncio around a call in anyio's threads, such as FastAPI's `run_in_threadpool`."""

import asyncio
import threading
import time
from contextlib import suppress

import anyio.to_thread
import pytest

from coord_client import WaitTimeout, connect


@pytest.mark.e2e
def test_lock_is_taken_until_the_thread_ends_although_the_limit_has_passed(coord_address):
    async def hold(client):
        def step():
            loop.call_soon_threadsafe(expire)
            may_end.wait(60)

        def expire():
            limit.reschedule(0)
            has_expired.set()

        loop = asyncio.get_running_loop()
        with suppress(TimeoutError):
            async with client.lock("/lock"), asyncio.timeout(None) as limit:
                await anyio.to_thread.run_sync(step)

    async def main():
        async with connect(coord_address) as client:
            holder = asyncio.create_task(hold(client))
            try:
                await has_expired.wait()
                await asyncio.wait([holder], timeout=0.2)
                assert not holder.done()
                with pytest.raises(WaitTimeout):
                    await client.lock("/lock").acquire(timeout=0.1)
            finally:
                may_end.set()

            async with client.lock("/lock", timeout=20):
                await holder

    has_expired, may_end = asyncio.Event(), threading.Event()
    asyncio.run(main())


@pytest.mark.e2e
def test_lock_is_taken_until_the_end_of_a_call_that_is_abandoned_before_its_thread_has_begun_it(coord_address):
    def step():
        running.append(True)
        time.sleep(0.05)
        running.pop()

    async def main():
        async with connect(coord_address) as client:
            for iterations in range(8):
                async with client.lock("/lock"):
                    call = asyncio.create_task(anyio.to_thread.run_sync(step, abandon_on_cancel=True))
                    for _ in range(iterations):
                        await asyncio.sleep(0)
                    call.cancel()
                    await asyncio.wait([call])
                async with client.lock("/lock"):
                    await asyncio.sleep(0.01)
                    assert not running

    running = []
    asyncio.run(main())
