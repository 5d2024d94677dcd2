"""Clients verify that the log of a cluster was only appended to."""

import shutil
import sys
from pathlib import Path
from subprocess import CompletedProcess

import pytest
import trio
from msgspec.structs import replace

from coord.admin import Admin
from coord.core.proofs import LogHead
from coord.core.raft.ready import Persist
from coord.core.raft.types import MemberId
from coord.server.storage.files import RealFiles
from coord.server.storage.log_end import record_log_end
from coord.server.storage.records import segment_name
from coord.server.storage.recovery import Recovered, recover
from coord.server.storage.wal import SEGMENT_BYTES, Wal
from coord.testing.local.cluster import LocalCluster, running
from coord_client import Client, connect
from coord_protocol.errors import ClusterReset

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120)]


async def write(client: Client, count: int) -> None:
    for _ in range(count):
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(client.set, "/a", bytes(5000))


async def check_all(cluster: LocalCluster, heads: list[LogHead]) -> None:
    for member in cluster.members:
        async with connect(cluster.address(member)) as client:
            for head in heads:
                newer = await Admin(client).prove(head)
                assert newer.zxid >= head.zxid
                assert LogHead.parse(str(newer)) == newer


@pytest.mark.ci
async def test_each_member_proves_all_heads(tmp_path: Path) -> None:
    async with running(tmp_path, options=("--snapshot-log-bytes", "1000000")) as cluster:
        async with connect(cluster.servers) as client:
            await client.create("/a")
            first = await Admin(client).head()
            await write(client, 50)
            heads = [await Admin(client).head()]
            await write(client, 20)
            heads.append(await Admin(client).prove(heads[0]))
        await check_all(cluster, [first, *heads])

        for member in cluster.members:
            await cluster.kill(member)
        shutil.rmtree(tmp_path / "member-2")
        await cluster.start()
        await check_all(cluster, [first, *heads])


def rewrite_log(directory: Path) -> None:
    """Change a value in the log of a stopped member, as a forger with access to its disk would: with valid checksums
    and hashes."""
    files = RealFiles(str(directory))
    found = recover(files, MemberId(1))
    batches = [replace(batch, data=batch.data.replace(b"balance=100", b"balance=900")) for batch in found.batches]
    assert batches != found.batches
    for sequence, _ in found.segments:
        files.remove(segment_name(sequence))
    wal = Wal(files, MemberId(1), Recovered())
    wal.write([Persist(0, found.hard_state, None, batches)])
    record_log_end(files, wal.end)
    files.close()


@pytest.mark.ci
async def test_rewritten_log_is_detected(tmp_path: Path) -> None:
    async with running(tmp_path, size=1) as cluster:
        async with connect(cluster.servers) as client:
            await client.create("/account", b"balance=100")
            head = await Admin(client).head()
        await cluster.kill(1)
        rewrite_log(tmp_path / "member-1")
        await cluster.start()

        async with connect(cluster.servers) as client:
            assert (await client.get("/account")).data == b"balance=900", "the server does not notice it"
            with pytest.raises(ClusterReset, match="is not the same as before"):
                await Admin(client).prove(head)


async def verify_log(cluster: LocalCluster, members: list[int], head: LogHead | None) -> CompletedProcess[bytes]:
    servers = ",".join(str(cluster.address(member)) for member in members)
    command = [sys.executable, "-m", "coord", "verify", "--log", "--servers", servers]
    if head is not None:
        command += ["--head", str(head)]
    return await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)


@pytest.mark.ci
async def test_command_names_unchecked_and_forged_members(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        async with connect(cluster.address(1)) as client:
            await client.create("/account", b"balance=100")
            head = await Admin(client).head()
        await cluster.kill(1)

        result = await verify_log(cluster, [1, 2, 3], head)
        assert result.returncode == 0
        assert LogHead.parse(result.stdout.decode()).zxid > head.zxid
        assert f"{cluster.address(1)} was not checked" in result.stderr.decode()

        rewrite_log(tmp_path / "member-1")
        await cluster.start(1)

        result = await verify_log(cluster, [2, 1, 3], head)
        assert (result.returncode, result.stdout) == (1, b"")
        assert f"{cluster.address(1)} contradicts" in result.stderr.decode()
        assert result.stderr.count(b"contradicts") == 1


@pytest.mark.ci
async def test_command_prints_no_head_on_which_the_members_differ(tmp_path: Path) -> None:
    """With the forged member's head, the next run would blame the intact members."""
    async with running(tmp_path) as cluster:
        async with connect(cluster.address(1)) as client:
            before_forgery = await Admin(client).head()
            await client.create("/account", b"balance=100")
            await Admin(client).head()  # waits for this member's disk
        await cluster.kill(1)
        rewrite_log(tmp_path / "member-1")
        await cluster.start(1)

        for first, second, head in [(1, 2, None), (2, 1, before_forgery)]:
            result = await verify_log(cluster, [first, second], head)
            assert (result.returncode, result.stdout) == (1, b"")
            expected = f"{cluster.address(second)} contradicts the server {cluster.address(first)}"
            assert expected in result.stderr.decode()


@pytest.mark.ci
async def test_lagging_member_catches_up_before_it_proves_the_head(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        leader = await cluster.leader()
        follower = next(member for member in cluster.members if member != leader)
        async with connect(cluster.address(leader)) as writer, connect(cluster.address(follower)) as checker:
            cluster.network.isolate(follower)
            await writer.create("/missed")
            head = await Admin(writer).head()

            with trio.move_on_after(0.2) as while_lagging:
                await Admin(checker).prove(head)
            assert while_lagging.cancelled_caught

            cluster.network.heal()
            assert await Admin(checker).prove(head) >= head


@pytest.mark.ci
async def test_member_without_a_quorum_is_unchecked(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.kill(1)
        async with connect(cluster.servers) as client:
            head = await Admin(client).head()
        await cluster.kill(2)
        await cluster.kill(3)
        await cluster.start_soon(1)  # the member cannot catch up without a quorum

        result = await verify_log(cluster, [1], head)

        assert (result.returncode, result.stdout) == (3, b"")
        assert f"{cluster.address(1)} was not checked" in result.stderr.decode()


@pytest.mark.slow
async def test_head_stays_provable_until_the_second_snapshot(tmp_path: Path) -> None:
    no_automatic_snapshots = ("--snapshot-log-bytes", str(4 * SEGMENT_BYTES))
    async with running(tmp_path, options=no_automatic_snapshots) as cluster:
        async with connect(cluster.address(1)) as client:
            value = bytes(1_000_000)
            for _ in range(SEGMENT_BYTES // len(value) + 2):  # a server deletes only whole segments of its log
                await client.put("/a", value)
            head = await Admin(client).head()

        async def snapshot_and_restart() -> None:
            async with connect(cluster.address(1)) as client:
                await Admin(client).snapshot()
            await cluster.kill(1)
            await cluster.start(1)

        await snapshot_and_restart()
        assert (await verify_log(cluster, [1], head)).returncode == 0

        await snapshot_and_restart()
        assert (await verify_log(cluster, [1, 2], head)).returncode == 0, "another member still has the log"

        await cluster.kill(2)
        result = await verify_log(cluster, [2, 1], head)
        assert (result.returncode, result.stdout) == (5, b"")
        assert b"deleted its log" in result.stderr
