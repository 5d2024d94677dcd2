"""Clients verify that the log of a cluster was only appended to."""

import shutil
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from coord.admin import Admin
from coord.core.proofs import LogHead
from coord.core.raft.ready import Persist
from coord.core.raft.types import MemberId
from coord.server.storage.files import RealFiles
from coord.server.storage.records import segment_name
from coord.server.storage.recovery import Recovered, recover
from coord.server.storage.wal import Wal
from coord.testing.local.cluster import LocalCluster, running
from coord_client import Client, connect
from coord_protocol.errors import ClusterReset

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120)]


async def write(client: Client, count: int) -> None:
    for _ in range(count):
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(client.set, "/a", bytes(5000))


async def check_all(cluster: LocalCluster, heads: list[LogHead], zxid: int) -> None:
    for member in cluster.members:
        async with connect(cluster.address(member)) as client:
            for head in heads:
                newer = await Admin(client).prove(head, zxid=zxid)
                assert newer.zxid >= head.zxid
                assert LogHead.parse(str(newer)) == newer


@pytest.mark.ci
async def test_each_member_proves_all_heads(tmp_path: Path) -> None:
    async with running(tmp_path, options=("--snapshot-log-bytes", "1000000")) as cluster:
        async with connect(cluster.servers) as client:
            await client.create("/a")
            first = await Admin(client).head()
            await write(client, 50)
            zxid = (await client.set("/a", b"mine")).mzxid
            heads = [await Admin(client).head()]
            await write(client, 20)
            heads.append(await Admin(client).prove(heads[0], zxid=zxid))
        await check_all(cluster, [first, *heads], zxid)

        for member in cluster.members:
            await cluster.kill(member)
        shutil.rmtree(tmp_path / "member-2")
        await cluster.start()
        await check_all(cluster, [first, *heads], zxid)

        async with connect(cluster.servers) as client:
            with pytest.raises(ClusterReset, match="no write of zxid"):
                await Admin(client).prove(zxid=1 << 40)


def rewrite_log(directory: Path) -> None:
    """Change a value in the log of a stopped member, as a forger with access to its disk would: with valid checksums
    and hashes."""
    files = RealFiles(str(directory))
    found = recover(files, MemberId(1))
    batches = [replace(batch, data=batch.data.replace(b"balance=100", b"balance=900")) for batch in found.batches]
    assert batches != found.batches
    for sequence, _ in found.segments:
        files.remove(segment_name(sequence))
    Wal(files, MemberId(1), Recovered()).write([Persist(0, found.hard_state, None, batches)])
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
