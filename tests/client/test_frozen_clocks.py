"""Tests of the advice on frozen clocks in the guide on testing."""

import time
from contextlib import AbstractContextManager
from datetime import date
from typing import Any

import anyio
import pytest

import coord_client
from coord import EmbeddedServer
from coord_client import Create, WaitTimeout, sync

pytestmark = [pytest.mark.e2e, pytest.mark.needs("ci group")]

SESSION_TIMEOUT = 1.0
LEAP_DAY = date(2024, 2, 29)


def frozen(**options: Any) -> AbstractContextManager[object]:
    from freezegun import freeze_time

    return freeze_time(LEAP_DAY, **options)


def test_client_for_threads_keeps_its_lock_during_and_after_a_freeze(coord_server: EmbeddedServer) -> None:
    with frozen():
        client = sync.connect(coord_server.address, session_timeout=SESSION_TIMEOUT)
        held = client.lock("/lock").acquire()

    with client:
        assert held.remaining() <= SESSION_TIMEOUT
        with frozen():
            time.sleep(1.2 * SESSION_TIMEOUT)
        client.transaction(held.fence(), Create("/written"))
        assert held.lost is None


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_timers_of_client_and_server_work_with_the_advised_options(backend: str, coord_server: EmbeddedServer) -> None:
    async def main() -> None:
        async with coord_client.connect(coord_server.address) as client:
            jobs = client.queue("/jobs")
            with pytest.raises(WaitTimeout):
                async with jobs.take(timeout=0.1):
                    pass
            await jobs.put(b"", delay=0.2)
            async with jobs.take(timeout=2):
                assert date.today() == LEAP_DAY

    with frozen(real_asyncio=True, ignore=["trio"]):
        anyio.run(main, backend=backend)
