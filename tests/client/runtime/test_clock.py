"""The timers of a client share one alarm of the event loop."""

import tracemalloc

import anyio
import pytest

from coord_client._backends import new_backend
from tests.client.backends import block, on_both_backends


@on_both_backends
async def test_each_timer_runs_at_its_time_unless_it_is_cancelled():
    clock = new_backend().clock
    began, calls = clock.now(), []
    timers = {
        seconds: clock.call_at(began + seconds, lambda: calls.append(clock.now() - began)) for seconds in (5, 1, 3, 2)
    }
    timers[1].cancel()

    await anyio.sleep(10)
    clock.call_at(began + 11, lambda: calls.append(clock.now() - began))
    await anyio.sleep(10)

    assert calls == pytest.approx([2, 3, 5, 11], abs=0.001)


@on_both_backends
async def test_timers_that_are_overdue_run_in_the_order_of_their_times():
    clock = new_backend().clock
    calls = []
    for seconds in 3, 1, 2:
        clock.call_at(clock.now() + seconds, lambda seconds=seconds: calls.append(seconds))

    block(5)
    await anyio.sleep(0.001)

    assert calls == [1, 2, 3]


@on_both_backends
async def test_cancelled_timers_take_no_memory_until_their_time():
    clock = new_backend().clock
    calls = []
    clock.call_at(clock.now() + 1, lambda: calls.append("kept"))

    tracemalloc.start()
    try:
        for _ in range(5000):
            clock.call_at(clock.now() + 60, print).cancel()
        size, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    await anyio.sleep(2)

    assert size < 100_000
    assert calls == ["kept"]
