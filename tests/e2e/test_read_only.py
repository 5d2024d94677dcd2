"""Unmodified clients read from the last of three servers, and write again when the others are back."""

import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from kazoo.client import KazooClient, KazooState, KeeperState
from kazoo.exceptions import NotReadOnlyCallError

from coord.admin.four_letter_words import ask
from coord.testing.local.cluster import LocalCluster, running
from tests.e2e.clusters import TEST_TIMEOUT
from tests.java import SHORT_LIVED
from tests.requirements import ZOOKEEPER_JAR
from tests.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120)]

OTHERS = 2, 3


@asynccontextmanager
async def last_of_three(directory: Path) -> AsyncIterator[LocalCluster]:
    """A cluster in which only member 1 runs; it has the znode /a."""
    async with running(directory, 3, ("--read-only-mode",)) as cluster:
        await trio.to_thread.run_sync(prepare, cluster.address(1))
        for member in OTHERS:
            await cluster.kill(member)
        yield cluster


def prepare(servers: str) -> None:
    client = KazooClient(servers)
    client.start(timeout=TEST_TIMEOUT)
    client.create("/a", b"old")
    client.sync("/a")
    client.stop()
    client.close()


def read_only(client: KazooClient) -> None:
    client.start(timeout=TEST_TIMEOUT)
    assert client.client_state == KeeperState.CONNECTED_RO
    assert client.get("/a")[0] == b"old"
    with pytest.raises(NotReadOnlyCallError):
        client.create("/b")


@pytest.mark.slow
async def test_kazoo_reads_without_quorum_and_reconnects(tmp_path: Path) -> None:
    """It does not see an expired session, because a read-only session owns nothing."""
    states: list[str] = []
    async with last_of_three(tmp_path) as cluster:
        last = cluster.address(1)
        client = KazooClient(cluster.servers, read_only=True)
        client.add_listener(states.append)
        try:
            await trio.to_thread.run_sync(read_only, client)
            assert await trio.to_thread.run_sync(ask, last, "isro") == "ro"
            assert "Mode: read-only\n" in await trio.to_thread.run_sync(ask, last, "srvr")

            await cluster.start(*OTHERS)
            await until(lambda: client.client_state == KeeperState.CONNECTED)
            await trio.to_thread.run_sync(client.create, "/b")
        finally:
            await trio.to_thread.run_sync(client.stop)
            client.close()
    assert states == [KazooState.CONNECTED, KazooState.SUSPENDED, KazooState.CONNECTED, KazooState.LOST]


@pytest.mark.needs("zookeeper")
async def test_zkcli_reads_without_quorum_and_reconnects(tmp_path: Path) -> None:
    """This is Java's client, as packaged by Debian. It reconnects without its read-only session."""
    async with last_of_three(tmp_path) as cluster:
        command = ["java", *SHORT_LIVED, "-cp", ZOOKEEPER_JAR, "org.apache.zookeeper.ZooKeeperMain"]
        command += ["-r", "-server", cluster.servers]
        pipe, both = subprocess.PIPE, subprocess.STDOUT
        shell = await trio.lowlevel.open_process(command, stdin=pipe, stdout=pipe, stderr=both)
        try:
            await hear(shell, "state:ConnectedReadOnly")
            await expect_answer(shell, "get /a", "old")
            await expect_answer(shell, "create /b", "Not a read-only call: /b")

            await cluster.start(*OTHERS)
            await hear(shell, "state:SyncConnected")
            await expect_answer(shell, "create /b", "Created /b")
        finally:
            shell.kill()
            await shell.wait()


async def expect_answer(shell: trio.Process, line: str, answer: str) -> None:
    assert shell.stdin is not None
    await shell.stdin.send_all(f"{line}\n".encode())
    await hear(shell, answer)


async def hear(shell: trio.Process, text: str) -> None:
    """Wait until the shell prints `text`, ignoring other output."""
    assert shell.stdout is not None
    said = b""
    with trio.fail_after(TEST_TIMEOUT):
        while text.encode() not in said:
            more = await shell.stdout.receive_some()
            assert more, said.decode()
            said += more
