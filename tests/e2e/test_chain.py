"""A chain subtree on real servers: reads stay linearizable while members are frozen and killed."""

from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest
import trio

from coord.admin import Admin
from coord.testing.local.cluster import LocalCluster, running
from coord_client import Client, connect
from coord_protocol.errors import ConnectionLost
from tests.e2e.clusters import TEST_TIMEOUT, paused
from tests.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120)]

PATH = "/flags/number"


class Register:
    """A znode whose version only increases. No read may show an older version than any client has seen before."""

    def __init__(self) -> None:
        self.seen = 0
        self.reads: dict[int, int] = {}
        """Version that the latest read at each member has shown."""

    async def write(self, client: Client) -> None:
        while True:
            with suppress(ConnectionLost):
                version = (await client.set(PATH, b"")).version
                self.seen = max(self.seen, version)

    async def read(self, member: int, client: Client) -> None:
        while True:
            with suppress(ConnectionLost):
                before = self.seen
                self.reads[member] = version = (await client.get(PATH)).stat.version
                assert version >= before, f"a stale read at member {member}"
                self.seen = max(self.seen, version)

    async def progress(self, *members: int) -> None:
        """Wait until these members have shown 20 more writes."""
        goal = self.seen + 20
        await until(lambda: all(self.reads.get(member, 0) >= goal for member in members))


async def wait_for_leases(clients: dict[int, Client]) -> None:
    with trio.fail_after(TEST_TIMEOUT):
        for client in clients.values():
            while (chain := (await Admin(client).status()).chain) is None or not chain.is_serving:
                await trio.sleep(0.05)


async def freeze_and_kill(cluster: LocalCluster, register: Register, writer: int) -> None:
    """Freeze a follower for longer than its lease, then kill the leader. The writer's member stays."""
    leader = await cluster.leader()
    (follower,) = set(cluster.members) - {leader, writer}
    with paused(cluster, follower):
        await register.progress(leader, writer)
    await register.progress(*cluster.members)
    await cluster.kill(leader)
    await register.progress(follower, writer)


@pytest.mark.ci
async def test_no_member_shows_an_older_value(tmp_path: Path) -> None:
    async with running(tmp_path, 3) as cluster, AsyncExitStack() as stack:
        clients = {
            member: await stack.enter_async_context(connect(cluster.address(member), session_timeout=30))
            for member in cluster.members
        }
        writer = min(set(cluster.members) - {await cluster.leader()})
        await clients[writer].ensure_path(PATH)
        writing = await stack.enter_async_context(connect(cluster.address(writer)))
        register = Register()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(register.write, writing)
            await Admin(clients[writer]).set_policy("/flags", "kind=chain")
            await wait_for_leases(clients)
            for member, client in clients.items():
                nursery.start_soon(register.read, member, client)
            await register.progress(*cluster.members)

            await freeze_and_kill(cluster, register, writer)

            nursery.cancel_scope.cancel()
