"""CRDT subtrees with real servers: a counter goes on in a minority, through a crash, and nothing counts twice."""

from pathlib import Path

import pytest
import trio
from kazoo.client import KazooClient

from coord.admin import Admin
from coord.testing.local.cluster import running
from coord_client import connect
from coord_protocol.errors import NotReadOnly
from coord_protocol.policies import POLICY_PATH, policy_path

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120)]


@pytest.mark.ci
async def test_minority_counts_through_a_crash(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        async with connect(cluster.servers) as client:
            for path, data in (
                ("/visits", b""),
                (POLICY_PATH, b""),
                (policy_path("/visits"), b"kind=crdt type=counter"),
            ):
                await client.create(path, data)
        leader = await cluster.leader()
        alone = next(member for member in cluster.members if member != leader)
        others = [member for member in cluster.members if member != alone]
        cluster.network.isolate(alone)

        async with connect(cluster.address(alone), read_only=True, connect_timeout=20) as client:
            visits = client.crdt.counter("/visits")
            assert [await visits.add(1) for _ in range(100)] == list(range(1, 101))
            with pytest.raises(NotReadOnly):
                await client.create("/other")
            await cluster.kill(alone)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(visits.add, 5)
                await cluster.start_soon(alone)
            assert await visits.value() == 105

        async with connect(cluster.address(others[0])) as client:
            assert await client.crdt.counter("/visits").add(7) == 7
            cluster.network.heal()
            with trio.fail_after(20):
                while await client.crdt.counter("/visits").value() != 112:
                    await trio.sleep(0.05)


@pytest.mark.ci
async def test_running_client_counts_while_the_majority_is_lost_and_returns(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster, connect(cluster.servers, read_only=True, session_timeout=40) as client:
        await Admin(client).set_policy("/visits", "kind=crdt type=counter")
        visits = client.crdt.counter("/visits")
        acknowledged = 0
        is_adding = True

        async def keep_adding() -> None:
            nonlocal acknowledged
            while is_adding:
                with trio.fail_after(15):  # far less than the session has left, even on a busy machine
                    await visits.add(1)
                acknowledged += 1
                await trio.sleep(0.005)

        async def wait_for_additions(*, is_read_only: bool) -> None:
            with trio.fail_after(40):
                while client.is_read_only != is_read_only:
                    await trio.sleep(0.05)
                goal = acknowledged + 100
                while acknowledged < goal:
                    await trio.sleep(0.05)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_adding)
            await wait_for_additions(is_read_only=False)
            await cluster.kill(1)
            await cluster.kill(2)
            await wait_for_additions(is_read_only=True)
            await cluster.start(1, 2)
            await wait_for_additions(is_read_only=False)
            is_adding = False

        for member in cluster.members:
            async with connect(cluster.address(member)) as reader:
                merged = reader.crdt.counter("/visits")
                with trio.fail_after(20):
                    while await merged.value() < acknowledged:
                        await trio.sleep(0.05)
                assert await merged.value() == acknowledged


def test_kazoo_writes_to_crdt_znodes(coord_address: str) -> None:
    """Unmodified clients use set, get, create and get_children."""
    client = KazooClient(coord_address)
    client.start()
    client.ensure_path("/kazoo-visits")
    client.ensure_path(policy_path("/kazoo-visits"))
    client.set(policy_path("/kazoo-visits"), b"kind=crdt type=counter")
    client.create("/kazoo-visits/home", b"+3")
    client.set("/kazoo-visits/home", b"+4")
    assert client.get("/kazoo-visits/home")[0] == b"7"
    assert client.get_children("/kazoo-visits") == ["home"]
    client.stop()
    client.close()
