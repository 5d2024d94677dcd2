"""Helpers for tests of whole clusters."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import trio

from coord.admin import Admin
from coord.core.status import MemberStatus
from coord.testing.local.cluster import LocalCluster
from coord_client import connect
from tests.waiting import POLL_PAUSE, WAIT_TIMEOUT

TEST_TIMEOUT = 20.0  # seconds; reached only by a failing test


@contextmanager
def paused(cluster: LocalCluster, member: int) -> Iterator[None]:
    """Suspend a member's process within the scope, like a virtual machine that is moved, or a process that swaps."""
    cluster.pause(member)
    try:
        yield
    finally:
        cluster.resume(member)


async def until_peers_are(cluster: LocalCluster, member: int, condition: Callable[[MemberStatus], bool]) -> None:
    """Wait until each other member meets `condition` in the status of `member`."""
    with trio.fail_after(WAIT_TIMEOUT):
        async with connect(cluster.address(member)) as client:
            while True:
                status = await Admin(client).status()
                if all(condition(peer) for number, peer in status.members.items() if number != member):
                    return
                await trio.sleep(POLL_PAUSE)
