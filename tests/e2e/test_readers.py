"""Real reader processes: passed sockets, signals, limits and TLS."""

import os
import resource
import signal
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from coord.local.cluster import LocalCluster, running
from coord.local.ports import LOOPBACK
from coord.platform.descriptors import room_for_clients
from coord_client import Client, connect
from coord_client.four_letter_words import ask, monitor
from coord_protocol.address import Address
from coord_protocol.errors import OperationTimeout
from tests.bench.machine import children_of
from tests.certificates import Authority, tls_options
from tests.e2e.test_snapshots import OPTIONS, overwrite
from tests.platform.processes import PROC
from tests.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120), pytest.mark.ci]

READERS = "--readers", "2"


def readers_of(cluster: LocalCluster, member: int = 1) -> list[int]:
    return children_of(cluster.processes[member].pid)


def files_of(pid: int) -> list[str]:
    files = []
    for file in Path(PROC, f"{pid}/fd").iterdir():
        with suppress(OSError):  # it was closed meanwhile
            files.append(str(file.readlink()))
    return files


def clients_of(pid: int) -> int:
    tcp = {f"socket:[{line.split()[9]}]" for line in Path(PROC, "net/tcp").read_text().splitlines()}
    return len(tcp.intersection(files_of(pid)))


@asynccontextmanager
async def one_at_each(cluster: LocalCluster, member: int = 1, **options: Any) -> AsyncIterator[list[Client]]:
    """Connect three clients: to the main process and to each of its two readers."""
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(connect(cluster.address(member), **options)) for _ in range(3)]
        await until(lambda: list(map(clients_of, readers_of(cluster, member))) == [1, 1])
        yield clients


async def test_clients_of_one_server_see_each_others_writes_without_sync(tmp_path: Path) -> None:
    async def expect_last(client: Client) -> None:
        assert await client.exists("/last")

    async with running(tmp_path, 1, READERS) as cluster, one_at_each(cluster) as (at_main, *at_readers):
        readers = readers_of(cluster)
        for pid in readers:
            os.kill(pid, signal.SIGSTOP)
        await at_main.create("/large", bytes(1_000_000))  # more than a reader receives in one turn
        await at_main.create("/last")
        async with trio.open_nursery() as nursery:
            for client in at_readers:
                nursery.start_soon(expect_last, client)
            await wait_all_tasks_blocked()
            for pid in readers:
                os.kill(pid, signal.SIGCONT)


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "stopped"])
async def test_sessions_survive_their_readers(fault: signal.Signals, tmp_path: Path) -> None:
    async with running(tmp_path, 1, READERS) as cluster, one_at_each(cluster, session_timeout=30) as clients:
        for number, client in enumerate(clients):
            await client.create(f"/{number}", ephemeral=True)
        old = readers_of(cluster)
        for pid in old:
            os.kill(pid, fault)
        await until(lambda: len(set(readers_of(cluster)) - set(old)) == 2)

        for number, client in enumerate(clients):
            assert (await client.get(f"/{number}"))[1].ephemeral_owner == client.session_id
        assert ("signal 9" if fault is signal.SIGKILL else "hung or lagged") in cluster.log_tail(1)
        for pid in readers_of(cluster):  # an inherited file would keep the directory locked
            await until(lambda pid=pid: not any("member-1/" in file for file in files_of(pid)))  # type: ignore[misc]


@pytest.mark.parametrize("is_killed", [False, pytest.param(True, marks=pytest.mark.needs_linux("prctl"))])
async def test_readers_end_with_the_main_process(is_killed: bool, tmp_path: Path) -> None:
    def has_ended(pid: int) -> bool:
        with suppress(OSError):
            return not files_of(pid)
        return True

    async with running(tmp_path, 1, READERS) as cluster:
        readers = readers_of(cluster)
        await until(lambda: clients_of(readers[0]) == 0)
        os.kill(readers[0], signal.SIGSTOP)
        await (cluster.kill if is_killed else cluster.stop)(1)

        await until(lambda: all(map(has_ended, readers)))
        assert "WARNING coord.server: reader" not in cluster.log_tail(1)


async def test_limit_of_connections_holds_for_all_processes_together(tmp_path: Path) -> None:
    async with running(tmp_path, 1, (*READERS, "--max-connections", "3")) as cluster:
        for _ in range(2):  # the connections of the first round do not count in the second
            async with one_at_each(cluster):
                with pytest.raises(OperationTimeout):
                    async with connect(cluster.servers, connect_timeout=0.3):
                        pass


@pytest.mark.slow
async def test_connections_of_a_hung_reader_count_until_it_is_replaced(tmp_path: Path) -> None:
    async with running(tmp_path, 1, (*READERS, "--max-connections", "3")) as cluster:
        async with one_at_each(cluster):
            old = readers_of(cluster)
            for pid in old:
                os.kill(pid, signal.SIGSTOP)
            # The clients leave, and the stopped readers do not notice it.
        async with connect(cluster.servers):
            with pytest.raises(OperationTimeout):
                async with connect(cluster.servers, connect_timeout=0.3):
                    pass
            assert readers_of(cluster) == old

            async with connect(cluster.servers, connect_timeout=30):
                assert "hung or lagged" in cluster.log_tail(1)


async def test_readers_serve_tls(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    tls = authority.client_context(authority.issue("alice@example.org", "alice"))
    async with running(tmp_path, 1, (*READERS, *tls_options(authority, authority.issue(LOOPBACK)))) as cluster:
        async with one_at_each(cluster, tls=tls) as clients:
            for client in clients:
                assert "CN=alice" in str(await client.who_am_i())
        async with connect(cluster.servers):  # the next connection goes to a reader
            assert "Mode: standalone" in await trio.to_thread.run_sync(ask, cluster.servers, "srvr", 10.0, tls)
        cluster.processes[1].send_signal(signal.SIGHUP)
        await until(lambda: "reader 2 INFO coord.server: the certificates" in cluster.log_tail(1))


async def test_readers_keep_their_clients_through_an_election(tmp_path: Path) -> None:
    async with running(tmp_path, 3, READERS) as cluster:
        leader = await cluster.leader()
        follower = leader % 3 + 1
        async with one_at_each(cluster, follower) as clients:
            readers = readers_of(cluster, follower)
            await cluster.kill(leader)
            names = [await client.create("/n", sequence=True) for client in clients]

            assert names == sorted(set(names))
            assert readers_of(cluster, follower) == readers


async def test_reader_closes_the_open_descriptors_whatever_their_limit_is(tmp_path: Path) -> None:
    async with running(tmp_path, 1, ("--readers", "1")) as cluster:
        main, [old] = cluster.processes[1].pid, readers_of(cluster)
        silent = [socket.create_connection(Address.parse(cluster.address(1))) for _ in range(100)]
        await until(lambda: clients_of(main) > 100)
        with silent.pop():
            for sock in silent:
                sock.close()
            await until(lambda: clients_of(main) < 10)
            resource.prlimit(main, resource.RLIMIT_NOFILE, (100, 100))
            os.kill(old, signal.SIGKILL)

            await until(lambda: [clients_of(pid) for pid in readers_of(cluster) if pid != old] == [0])


async def test_main_process_serves_the_clients_for_which_a_reader_has_no_descriptors(tmp_path: Path) -> None:
    async with running(tmp_path, 1, ("--readers", "1")) as cluster, AsyncExitStack() as stack:
        [reader] = readers_of(cluster)
        for pid in cluster.processes[1].pid, reader:
            resource.prlimit(pid, resource.RLIMIT_NOFILE, (100, 100))

        for _ in range(95):
            await stack.enter_async_context(connect(cluster.address(1)))

        assert clients_of(reader) == room_for_clients(100)


async def test_snapshot_install_replaces_readers_and_is_no_failure(tmp_path: Path) -> None:
    async with running(tmp_path, 3, (*READERS, *OPTIONS)) as cluster:
        leader = await cluster.leader()
        behind = leader % 3 + 1
        await cluster.kill(behind)
        async with connect(cluster.address(leader)) as client:
            await client.create("/early")
            await overwrite(client, 2500)  # more than the leader keeps in memory
        await cluster.start_soon(behind)
        await until(lambda: cluster.log(behind).read_text().count("runs as process") >= 6)

        async with one_at_each(cluster, behind) as clients:
            for client in clients:
                assert await client.exists("/early")
        assert (await trio.to_thread.run_sync(monitor, cluster.address(behind)))["zk_coord_reader_restarts"] == "0"


async def test_main_process_keeps_fewer_clients_than_each_reader(tmp_path: Path) -> None:
    async with running(tmp_path, 1, options=READERS) as cluster, AsyncExitStack() as stack:
        for _ in range(17):
            await stack.enter_async_context(connect(cluster.address(1)))

        assert list(map(clients_of, readers_of(cluster))) == [6, 6]


@pytest.mark.needs_linux("SCHED_BATCH")
async def test_main_process_does_not_preempt_readers_on_shared_cores(tmp_path: Path) -> None:
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, sorted(cores)[:2])
    try:
        async with running(tmp_path, 1, READERS) as cluster:
            assert os.sched_getscheduler(cluster.processes[1].pid) == os.SCHED_BATCH
    finally:
        os.sched_setaffinity(0, cores)
