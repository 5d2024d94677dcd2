"""Tests of the client for threads with a portal that runs on trio."""

import threading

import pytest
import trio

from coord_client import connect
from coord_client.sync._facade import ClientFacade
from coord_client.sync._loop import Latch
from coord_client.sync._portal import Portal
from coord_protocol.errors import LockLost

pytestmark = pytest.mark.e2e


class TrioLoop:
    def __init__(self, nursery: trio.Nursery) -> None:
        self.post = trio.lowlevel.current_trio_token().run_sync_soon
        self.spawn = nursery.start_soon
        self.is_current = trio.lowlevel.in_trio_run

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
