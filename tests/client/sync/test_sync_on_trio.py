"""Tests of the client for threads with a portal that runs on trio."""

import threading
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
import trio

from coord_client import connect
from coord_client.sync._facade import ClientFacade
from coord_client.sync._loop import Latch
from coord_client.sync._portal import Portal
from coord_protocol.errors import LockLost

pytestmark = pytest.mark.e2e


class TrioLoop:
    cancelled_class: type[BaseException] = trio.Cancelled

    def __init__(self, nursery: trio.Nursery) -> None:
        self.post = trio.lowlevel.current_trio_token().run_sync_soon
        self._nursery = nursery
        self.is_current = trio.lowlevel.in_trio_run

    def spawn(self, function: Callable[..., Coroutine[Any, Any, None]], *args: Any, on_death: object = None) -> None:
        self._nursery.start_soon(function, *args)

    def new_latch(self) -> Latch:
        return threading.Semaphore(0)


async def test_lost_lock_wakes_its_thread_when_portal_runs_on_trio(coord_address: str) -> None:
    def work(portal: Portal) -> None:
        with ClientFacade.opened(connect(coord_address), portal) as client, client.lock("/portal-on-trio") as held:
            _, change = client.exists_and_watch("/never")
            client.delete(held.znode)
            change.wait()

    async with trio.open_nursery() as nursery:
        with pytest.raises(LockLost):
            await trio.to_thread.run_sync(work, Portal(TrioLoop(nursery)))
