"""A call from a thread never waits for a task or an event loop that has died or gets no time."""

import asyncio
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import partial

import anyio
import pytest

from coord_client.sync._exit import close_scopes
from coord_client.sync._loop import AsyncioLoop
from coord_client.sync._portal import Portal
from coord_client.sync._scope import Scope
from tests.waiting import WAIT_TIMEOUT


@pytest.fixture
def portal() -> Iterator[Portal]:
    loop = AsyncioLoop(lambda error: started.on_loop_died(error))  # noqa: PLW0108
    started = Portal(loop)
    yield started
    if started.is_usable:
        loop.stop(partial(close_scopes, started), 5)


@asynccontextmanager
async def nothing() -> AsyncIterator[None]:
    yield


def cancel_other_tasks(own_task: asyncio.Task[object] | None) -> None:
    """Cancel all tasks but the loop's own task."""
    for task in asyncio.all_tasks() - {own_task}:
        task.cancel()


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_call_fails_if_its_task_is_cancelled_before_its_first_statement(portal: Portal) -> None:
    def start() -> object:
        asyncio.get_running_loop().call_soon(cancel_other_tasks, asyncio.current_task())  # before the call's task
        return asyncio.get_running_loop().create_future()

    with pytest.raises(RuntimeError, match="has ended with CancelledError"):
        portal.call(start)
    assert portal.call(int) == 0


def test_entry_fails_if_its_task_fails_in_its_first_statements(portal: Portal, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(anyio, "CancelScope", None)

    with pytest.raises(RuntimeError, match="has ended with TypeError"):
        Scope(portal, nothing()).enter()

    assert not portal.scopes


def test_tasks_run_although_the_queue_of_calls_is_never_empty(portal: Portal) -> None:
    """Many threads that read a replica refill the queue faster than the loop drains it. Heartbeats must continue."""
    has_task_run = False
    deadline = time.monotonic() + WAIT_TIMEOUT

    def refill() -> None:
        if not has_task_run and time.monotonic() < deadline:
            portal.post(refill)

    async def start_refilling() -> bool:
        nonlocal has_task_run
        portal.post(refill)
        for _ in range(5):  # enough iterations for the loop to begin with the queue
            await asyncio.sleep(0)
        has_task_run = True
        return time.monotonic() < deadline

    assert portal.call(start_refilling)


def test_failure_of_a_posted_function_does_not_end_the_loop(portal: Portal) -> None:
    portal.post(lambda: 1 / 0)

    assert portal.call(int) == 0


def test_present_and_later_calls_fail_if_the_loop_ends(portal: Portal) -> None:
    async def stop_the_loop() -> None:
        asyncio.get_running_loop().stop()
        await anyio.sleep_forever()

    with pytest.raises(RuntimeError, match="has ended with RuntimeError"):
        portal.call(stop_the_loop)
    with pytest.raises(RuntimeError, match="call connect"):
        portal.call(int)


@pytest.mark.ci
def test_client_is_closed_if_its_loop_has_ended() -> None:
    program = (
        "import asyncio, time; from coord_client.sync import connect\n"
        "client = connect('127.0.0.1:1', wait=False)\n"
        "client._portal.post(lambda: asyncio.get_running_loop().stop())\n"
        "while not client.is_closed: time.sleep(0.01)\n"
        "assert not connect('127.0.0.1:1', wait=False).is_closed"
    )

    subprocess.run([sys.executable, "-c", program], timeout=60, check=True)


@pytest.mark.ci
def test_connect_fails_if_a_library_has_broken_asyncio() -> None:
    """nest_asyncio has this effect."""
    program = (
        "import asyncio; asyncio.current_task = lambda loop=None: None;"
        "from coord_client.sync import connect; connect('127.0.0.1:1', connect_timeout=1)"
    )

    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)

    assert ended.returncode == 1
    assert "nest_asyncio patches" in ended.stderr
