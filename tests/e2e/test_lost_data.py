"""Members that lose data which they have acknowledged restore it from the others, and no write is lost meanwhile."""

import mmap
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from coord.admin import Admin
from coord.core.status import EventKind, Role
from coord.server.storage.records import MAGIC, SECTOR_BYTES
from coord.testing.local import network
from coord.testing.local.cluster import LocalCluster, running
from coord.testing.local.ports import free_ports
from coord_client import connect
from coord_protocol.errors import CoordError
from tests.server.monitoring.http_client import get
from tests.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120), pytest.mark.ci]

WAL = "0000000001.wal"


def batches_of(wal: Path) -> list[int]:
    """Return the offsets of the write batches."""
    data = wal.read_bytes()[: 1 << 20]
    return [at for at in range(0, len(data), SECTOR_BYTES) if data.startswith(MAGIC, at)]


@contextmanager
def changed(path: Path) -> Iterator[mmap.mmap]:
    """Change a file in place. Writing all 64 MiB of a log again can stall the other members' syncs on a busy disk, and
    the leader that knows about the loss would then lose its quorum."""
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as data:
        yield data


FAULTY_MEMORY = """
import dataclasses, os, sys
from coord.cli import main
from coord.core.replica.integrity.state_comparison import StateComparison
from coord.core.state import machine

begin, create = StateComparison.__init__, machine.create

def compare_often(self, context):
    context.config = dataclasses.replace(context.config, compare_interval=1.0)
    begin(self, context)

def changed_once(data):
    if b"balance=100" in data and {is_faulty} and not os.path.exists({flag!r}):
        open({flag!r}, "w").close()
        return data.replace(b"balance=100", b"balance=900")
    return data

def change_state(tree, leases, session, path, data, *rest):
    return create(tree, leases, session, path, changed_once(data or b""), *rest)

StateComparison.__init__, machine.create = compare_often, change_state
sys.argv[0] = "coord"
main()
"""


VICTIM = 2


def with_faulty_memory(directory: Path) -> LocalCluster:
    """Return a cluster in which the memory of member `VICTIM` changes a value."""

    def program(member: int) -> list[str]:
        flag = str(directory / "changed")
        source = FAULTY_MEMORY.format(is_faulty=member == VICTIM, flag=flag)
        return [sys.executable, "-c", source, "serve"]

    return LocalCluster(directory, free_ports(3), free_ports(3), program=program)


def wipe(data: Path, copy: Path) -> None:
    shutil.rmtree(data)


def put_back_copy(data: Path, copy: Path) -> None:
    shutil.rmtree(data)
    shutil.copytree(copy, data)


def put_back_files(data: Path, copy: Path) -> None:
    """Restore a snapshot of the file system: the files are the same, with older content."""
    for file in copy.iterdir():
        if file.is_file():
            (data / file.name).write_bytes(file.read_bytes())


def flip_byte(data: Path, copy: Path) -> None:
    at = batches_of(data / WAL)[5] + 100
    with changed(data / WAL) as wal:
        wal[at] ^= 1


def damage_last_batch(data: Path, copy: Path) -> None:
    at = batches_of(data / WAL)[-1] + 60
    with changed(data / WAL) as wal:
        wal[at] ^= 1


def lose_last_batches(data: Path, copy: Path) -> None:
    """The disk had reported writes that it never stored."""
    batches = batches_of(data / WAL)
    with changed(data / WAL) as wal:
        wal[batches[-6] : batches[-1] + 4096] = bytes(batches[-1] + 4096 - batches[-6])


def remove_identity(data: Path, copy: Path) -> None:
    (data / "identity.json").unlink()


async def has_restored(cluster: LocalCluster, member: int) -> bool:
    """Return whether the member has reported a loss, and serves as a follower again."""
    try:
        async with connect(cluster.address(member), connect_timeout=1.0) as client:
            status = await Admin(client).status()
    except CoordError:
        return False
    events = {event.what for event in status.events}
    return status.role is Role.FOLLOWER and EventKind.DATA_RESTORED in events


@pytest.mark.parametrize(
    "lose",
    [wipe, put_back_copy, flip_byte, lose_last_batches]
    + [pytest.param(lose, marks=pytest.mark.slow) for lose in (put_back_files, damage_last_batch, remove_identity)],
)
async def test_member_restores_lost_data(lose: Callable[[Path, Path], None], tmp_path: Path) -> None:
    """The cluster serves meanwhile. The loss is in the log and in the status."""
    async with running(tmp_path) as cluster:
        leader = await cluster.leader()
        victim = next(member for member in cluster.members if member != leader)
        data, copy = tmp_path / f"member-{victim}", tmp_path / "copy"
        await cluster.stop(victim)
        shutil.copytree(data, copy)
        await cluster.start(victim)
        async with connect(cluster.address(leader)) as client:
            await client.create("/x", b"")
            for number in range(20):
                await client.set("/x", str(number).encode())
            for _ in range(4):  # a leader that is elected meanwhile does not know what the member had acknowledged
                await trio.sleep(0.2)
                await cluster.kill(victim)
                lose(data, copy)
                await cluster.start_soon(victim)
                await client.set("/x", b"meanwhile")
                with trio.move_on_after(10):
                    while not await has_restored(cluster, victim):
                        await trio.sleep(0.1)
                    break
            else:
                raise AssertionError("the data is not restored")
        assert "WARNING" in cluster.log(victim).read_text()
        assert f"member {victim} has lost data" in "".join(
            cluster.log(member).read_text() for member in cluster.members
        )
        async with connect(cluster.address(victim)) as client:
            assert (await client.get("/x")).data == b"meanwhile"


async def test_old_copy_does_not_help_to_elect_leader_without_acknowledged_write(tmp_path: Path) -> None:
    """Members 1 and 3 acknowledge a write. Then 3 gets an old copy of its directory, and only 2 and 3 run."""
    async with running(tmp_path) as cluster:
        await cluster.stop(2)
        await cluster.stop(3)
        shutil.copytree(tmp_path / "member-3", tmp_path / "copy")
        await cluster.start_soon(3)
        async with connect(cluster.address(1), connect_timeout=20) as client:
            await client.create("/paid", b"order 4711")
        await cluster.kill(3)
        await cluster.kill(1)
        put_back_copy(tmp_path / "member-3", tmp_path / "copy")
        await cluster.start_soon(2)
        await cluster.start_soon(3)
        await until(lambda: "is a copy, and may be older" in cluster.log(3).read_text())
        with pytest.raises(CoordError):
            async with connect(f"{cluster.address(2)},{cluster.address(3)}", connect_timeout=4.0):
                pass

        await cluster.start_soon(1)

        async with connect(cluster.servers, connect_timeout=20) as client:
            await client.sync()
            assert (await client.get("/paid")).data == b"order 4711"


async def test_two_members_of_three_elect_a_leader_after_chown(tmp_path: Path) -> None:
    """An init container sets the owner of all files before each start, on volumes that have `lost+found`."""
    for member in (1, 2, 3):
        (tmp_path / f"member-{member}/lost+found").mkdir(mode=0o700, parents=True)
    async with running(tmp_path) as cluster:
        async with connect(cluster.servers) as client:
            await client.create("/a", b"kept")
        for member in cluster.members:
            await cluster.kill(member)

        for path in tmp_path.rglob("*"):
            shutil.chown(path, path.stat().st_uid, path.stat().st_gid)
        await cluster.start_soon(1)
        await cluster.start_soon(2)

        async with connect(cluster.servers, connect_timeout=20) as client:
            await client.sync()
            assert (await client.get("/a")).data == b"kept"


async def test_cluster_starts_from_copies_of_all_directories(tmp_path: Path) -> None:
    """An operator has moved the data of all members to new disks."""
    async with running(tmp_path) as cluster:
        async with connect(cluster.servers) as client:
            await client.create("/a", b"kept")
        for member in cluster.members:
            await cluster.stop(member)
        for member in cluster.members:
            data = tmp_path / f"member-{member}"
            shutil.copytree(data, tmp_path / "new")
            shutil.rmtree(data)
            (tmp_path / "new").rename(data)
        for member in cluster.members:
            await cluster.start_soon(member)

        async with connect(cluster.servers, connect_timeout=20) as client:
            assert (await client.get("/a")).data == b"kept"


async def test_byte_changed_between_members_is_noticed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """TCP's checksum has 16 bits, and network devices compute it anew."""
    receive = network._receive
    changes: list[bytes] = []

    async def change(stream: trio.SocketStream) -> bytes:
        piece = await receive(stream)
        if b"balance=100" in piece and not changes:
            changes.append(piece)
            return piece.replace(b"balance=100", b"balance=900")
        return piece

    monkeypatch.setattr(network, "_receive", change)
    async with running(tmp_path) as cluster:
        async with connect(cluster.address(await cluster.leader())) as client:
            await client.create("/account", b"balance=100")
        for member in cluster.members:
            async with connect(cluster.address(member)) as client:
                await client.sync()
                assert (await client.get("/account")).data == b"balance=100"
        assert changes
        assert "WARNING" in "".join(cluster.log(member).read_text() for member in cluster.members)


async def test_member_with_other_data_restores_it(tmp_path: Path) -> None:
    """The server starts again by itself, on the same ports. It disconnects its clients, which keep their sessions."""
    (http_port,) = free_ports(1)
    async with with_faulty_memory(tmp_path) as cluster:
        cluster.environments[VICTIM] = {"COORD_HTTP": f"127.0.0.1:{http_port}"}
        await cluster.start()
        log = cluster.log(VICTIM)
        async with connect(cluster.address(1)) as client, connect(cluster.address(VICTIM), session_timeout=30) as own:
            await own.create("/own", ephemeral=True)
            await client.create("/account", b"balance=100")
            with trio.fail_after(60):
                while "restored all lost data" not in log.read_text():
                    assert cluster.processes[VICTIM].poll() is None, log.read_text()
                    await client.create("/tick-", sequence=True)
                    await trio.sleep(0.05)
            assert "the data of this member differs from the others' data at index" in log.read_text()
            assert (await own.get("/account")).data == b"balance=100"
            assert own.session.connections > 1
            assert await own.exists("/own")
            assert (await get(http_port, "/health/live"))[0] == 200
