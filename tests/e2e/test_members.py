"""Changes of members with real processes: members join, are removed, or come back without data."""

import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from coord.admin import Admin
from coord.testing.local.cluster import LocalCluster, running
from coord.testing.local.ports import LOOPBACK, free_ports
from coord_client import Client, connect
from coord_protocol.errors import OperationTimeout
from coord_protocol.extensions.operators import JoiningMember
from tests.e2e.clusters import TEST_TIMEOUT
from tests.platform.processes import cpu_of
from tests.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(180)]


@asynccontextmanager
async def bootstrapped(directory: Path) -> AsyncIterator[tuple[LocalCluster, Client]]:
    """A cluster of three members and a client. Its log has a configuration that can be changed."""
    async with running(directory) as cluster, connect(cluster.servers) as client:
        with trio.fail_after(TEST_TIMEOUT):
            while not (await Admin(client).status()).change.index:
                await trio.sleep(0.05)
        yield cluster, client


async def is_done(client: Client) -> None:
    """Wait until the requested change of members is done."""
    with trio.fail_after(TEST_TIMEOUT):
        while (change := (await Admin(client).status()).change).doing:
            await trio.sleep(0.05)
    assert not change.failure


async def start_beside(cluster: LocalCluster, member: int, client: Client, address: str) -> None:
    """Start a joining member, check that it logs why it waits, and add it to the cluster."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cluster.start, member)
        remedy = f"member {member} is not in the cluster's configuration: run `coord member add {member} HOST:PORT`"
        await until(lambda: remedy in cluster.log_tail(member))
        await Admin(client).change_members([JoiningMember(member, address, False)])
    await is_done(client)


def cpu_seconds(cluster: LocalCluster, member: int) -> float:
    return cpu_of(cluster.processes[member].pid)


def count(cluster: LocalCluster, member: int, text: str) -> int:
    return cluster.log(member).read_text().count(text)


@pytest.mark.slow
async def test_fourth_member_joins_and_serves_without_two_initial_members(tmp_path: Path) -> None:
    """Three of four members are a majority. An initial member that was down learns of the new member from the log."""
    async with bootstrapped(tmp_path) as (cluster, client):
        await client.create("/a", b"before")
        leader = await cluster.leader()
        away = next(member for member in cluster.members if member != leader)
        await cluster.kill(away)
        new = await cluster.add()

        await start_beside(cluster, new, client, cluster.peer_address(new))

        assert count(cluster, new, "is not in the cluster's configuration") == 1
        async with connect(cluster.address(new)) as reader:
            assert (await reader.get("/a")).data == b"before"
        await cluster.start(away)
        await cluster.kill(next(member for member in cluster.members if member not in (away, new)))
        async with connect(",".join(map(cluster.address, (away, new)))) as writer:
            await writer.set("/a", b"after")
        await cluster.kill(new)
        await cluster.start(new)  # with --join again, although it is a member and finds the others in its log
        async with connect(cluster.address(new)) as reader:
            assert (await reader.get("/a")).data == b"after"


@pytest.mark.ci
async def test_member_with_wrong_address_is_reached_at_its_address_in_the_settings(tmp_path: Path) -> None:
    """The member does not reach itself at the wrong address, so it dials no member."""
    async with bootstrapped(tmp_path) as (cluster, client):
        await Admin(client).change_members([JoiningMember(3, "127.0.0.1:1", False)])
        await is_done(client)

        await cluster.kill(3)
        await cluster.start(3)

        await cluster.kill(1)
        async with connect(cluster.address(3)) as writer:
            await writer.create("/a")
        assert count(cluster, 3, "member 3 dials no member") == 1


@pytest.mark.ci
async def test_removed_member_logs_it_and_refuses_clients(tmp_path: Path) -> None:
    """One member learns of its removal from the log, the other from the members when it comes back. Neither uses
    CPU time."""
    async with bootstrapped(tmp_path) as (cluster, client):
        leader = await cluster.leader()
        one, other = (member for member in cluster.members if member != leader)
        new = await cluster.add()
        await start_beside(cluster, new, client, cluster.peer_address(new))
        await cluster.kill(other)

        async with connect(cluster.address(leader)) as operator:
            for member in (one, other):
                await Admin(operator).change_members([], [member])
                await is_done(operator)

            await until(lambda: f"member {one} was removed from the cluster" in cluster.log_tail(one))
            await cluster.start_soon(other)
            await until(lambda: f"member {other} was removed from the cluster" in cluster.log_tail(other))
            for member in (one, other):
                with pytest.raises(OperationTimeout):
                    async with connect(cluster.address(member), connect_timeout=1.0):
                        pass
            written = [len(cluster.log(member).read_bytes()) for member in (one, other)]
            cpu = [cpu_seconds(cluster, member) for member in (one, other)]
            await trio.sleep(2.0)
            assert written == [len(cluster.log(member).read_bytes()) for member in (one, other)]
            assert (
                max(cpu_seconds(cluster, each) - before for each, before in zip((one, other), cpu, strict=True)) < 0.5
            )
            await operator.create("/a")


@pytest.mark.ci
async def test_members_find_each_other_after_all_have_moved(tmp_path: Path) -> None:
    """The cluster gets all new addresses before its members stop."""
    ports = free_ports(3)
    async with bootstrapped(tmp_path) as (cluster, client):
        await client.create("/a", b"kept")
        for member, port in enumerate(ports, 1):
            await Admin(client).change_members([JoiningMember(member, f"{LOOPBACK}:{port}", False)])
            await is_done(client)

    async with LocalCluster(tmp_path, free_ports(3), ports) as cluster:
        await cluster.start()
        async with connect(cluster.servers, connect_timeout=20) as client:
            assert (await client.get("/a")).data == b"kept"


@pytest.mark.slow
async def test_initial_member_recovers_although_all_other_initial_members_were_replaced(tmp_path: Path) -> None:
    """Its settings name only servers that are gone, so it learns from the new members that it has lost its data."""
    async with bootstrapped(tmp_path) as (cluster, client):
        await client.create("/a", b"kept")
        for _ in range(2):
            new = await cluster.add()
            await start_beside(cluster, new, client, cluster.peer_address(new))
        async with connect(cluster.address(new)) as operator:
            await Admin(operator).change_members([], [2, 3])
            await is_done(operator)
            for gone in (1, 2, 3):
                await cluster.kill(gone)
            shutil.rmtree(cluster.directory / "member-1")

            await cluster.start(1)

            async with connect(cluster.address(1), connect_timeout=TEST_TIMEOUT) as reader:
                assert (await reader.get("/a")).data == b"kept"


@pytest.mark.ci
async def test_removed_member_disconnects_its_clients(tmp_path: Path) -> None:
    """The session timeout is so long that no other rule ends the connection during the test."""
    config = tmp_path / "coord.toml"
    config.write_text("[timing]\nmax_session = 3000\n")
    async with running(tmp_path, options=["--config", str(config)]) as cluster:
        leader = await cluster.leader()
        gone = leader % 3 + 1
        async with (
            connect(cluster.address(leader)) as operator,
            connect(cluster.address(gone), session_timeout=3000) as client,
        ):
            await Admin(operator).change_members([], [gone])

            await until(lambda: client.session.transport is None)
