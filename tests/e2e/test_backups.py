"""Real clusters that are backed up while they serve, lost, and restored with the commands."""

import os
import tracemalloc
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest
import trio

from coord.admin.operators import as_operator
from coord.backup.backup_file import Backup, UnfinishedBackup
from coord.backup.download import Report, back_up
from coord.core.raft.types import MemberId
from coord.core.state.znodes.acl import digest_of
from coord.server.storage.files import StoppedFiles
from coord.server.storage.recovery import recover
from coord.testing.local.cluster import LocalCluster, running
from coord_client import Client, SessionState, Set, connect
from coord_protocol.paths import join
from tests.e2e.clusters import TEST_TIMEOUT
from tests.e2e.restoring import NewCluster, coord

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(180)]

Tree = dict[str, tuple[bytes, int, int, int, int]]


async def tree_of(client: Client) -> Tree:
    """All znodes except ephemeral and system ones: data, czxid, mzxid, version, ctime."""
    found: Tree = {}
    paths = ["/"]
    while paths:
        path = paths.pop()
        data, stat = await client.get(path)
        if path != "/" and not stat.ephemeral_owner:
            found[path] = (data, stat.czxid, stat.mzxid, stat.version, stat.ctime)
        paths += [join(path, name) for name in await client.get_children(path) if path + name != "/zookeeper"]
    return found


class Shown(NamedTuple):
    """Numbers that clients see, one of each kind."""

    zxid: int
    sequence: int
    lease_token: int
    token: int
    session: int


async def numbers_of(client: Client) -> Shown:
    await client.ensure_path("/numbers")
    path, stat = await client.create("/numbers/n-", sequence=True, include_stat=True)
    lease = client.lock("/numbers-lock").lease("numbers")
    lease_token = await lease.acquire(ttl=60)
    await lease.release()
    async with client.lock("/numbers-lock") as held:
        return Shown(stat.czxid, int(path[-10:]), lease_token, held.token, client.session_id)


async def fill(client: Client, count: int) -> None:
    await client.ensure_path("/fill")
    async with trio.open_nursery() as nursery:
        for number in range(count):
            nursery.start_soon(client.create, f"/fill/{number:06}", bytes([number % 256]) * 100)


@pytest.mark.slow
async def test_restored_cluster_has_backup_state_and_higher_numbers(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    async with running(tmp_path / "old") as old, connect(old.servers) as client:
        await fill(client, 300)
        await client.create("/held", ephemeral=True)
        await numbers_of(client)
        await client.set("/fill/000000", b"changed")
        await client.delete("/fill/000001")
        await client.create("/fill/new")
        described = (await coord(old, "backup", backup, "--json")).document
        saved = await tree_of(client)
        for _ in range(20):  # the old cluster continues after the backup
            shown = await numbers_of(client)

        new = NewCluster(tmp_path / "new")
        documents = await new.create_directories(old, "restore", backup)
        async with new:
            await new.start()
            async with connect(new.servers) as restored:
                assert await tree_of(restored) == saved
                fresh = await numbers_of(restored)
                config = (await restored.get("/zookeeper/config")).data.decode()
        await old.kill(1)
        file = Backup(backup)
        log = recover(StoppedFiles(str(tmp_path / "old" / "member-1")), MemberId(1)).hashes
        assert log.hash_at(file.end) == file.log_hash, "what was saved is what the members' logs have"
    assert len({document["cluster"] for document in documents}) == 1
    assert documents[0]["cluster"] != described["cluster"]
    assert all(after > before for after, before in zip(fresh, shown, strict=True)), (fresh, shown)
    assert all(address.partition("=")[2] in config for address in new.listed.split(","))


async def save(client: Client, path: Path, report: Report = lambda offset, size: None) -> Backup:
    """Take a backup in this process, as the command does."""
    with closing(UnfinishedBackup(path)) as draft:
        return await as_operator(client, lambda operator: back_up(operator, draft, report))


@pytest.mark.ci
async def test_backup_continues_after_restart_of_server(tmp_path: Path) -> None:
    async with running(tmp_path / "old", size=1) as old, connect(old.servers) as client:
        await fill(client, 5000)
        has_died = trio.Event()
        read: list[int] = []

        def kill_at_first(offset: int, size: int) -> None:
            read.append(offset)
            if len(read) == 1:
                old.processes[1].kill()
                has_died.set()

        async def revive() -> None:
            await has_died.wait()
            await old.kill(1)
            await old.start()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(revive)
            await save(client, tmp_path / "backup", kill_at_first)
    assert len(read) > 2
    assert read == sorted(set(read)), "from where it was, not from the beginning"


@pytest.mark.slow
async def test_backup_restarts_on_another_server(tmp_path: Path) -> None:
    async with running(tmp_path / "old") as old, connect(old.servers) as client:
        await fill(client, 5000)
        killed: list[int] = []

        def kill_at_first(offset: int, size: int) -> None:
            if not killed:
                killed.extend(member for member in old.members if list(tmp_path.glob(f"old/member-{member}/*/*.snap")))
                old.processes[killed[0]].kill()

        await save(client, tmp_path / "backup", kill_at_first)
        assert len(killed) == 1, "the one that gave the snapshot"
        new = NewCluster(tmp_path / "new", size=1)
        await new.create_directories(old, "restore", tmp_path / "backup")
        async with new:
            await new.start()
            async with connect(new.servers) as restored:
                assert await tree_of(restored) == await tree_of(client)


@pytest.mark.ci
async def test_backup_needs_less_memory_than_its_file(tmp_path: Path) -> None:
    async with running(tmp_path / "old", size=1) as old, connect(old.servers) as client:
        for number in range(100):
            await client.create(f"/{number}", os.urandom(200_000))
        tracemalloc.start()
        try:
            saved = await save(client, tmp_path / "backup")
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert peak < saved.size / 4


@pytest.mark.ci
async def test_member_that_lags_gives_no_backup_without_acknowledged_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The session exists before the write, as in `coord shell`. A new session would bring the member up to date."""
    monkeypatch.setenv("COORD_SUPER_DIGEST", digest_of(b"super:test"))
    async with running(tmp_path / "old") as old:
        leader = await old.leader()
        follower = next(member for member in old.members if member != leader)
        async with (
            connect(old.address(leader)) as writer,
            connect(old.address(follower), session_timeout=30, auth=[("digest", "super:test")]) as reader,
        ):
            old.network.isolate(follower)
            _, written = await writer.create("/a", include_stat=True)

            async def heal_later() -> None:
                await trio.sleep(0.3)  # time for the member to write a snapshot of its old state
                old.network.heal()

            async with trio.open_nursery() as nursery:
                nursery.start_soon(heal_later)
                saved = await save(reader, tmp_path / "backup")
    assert saved.end.index >= written.czxid


@pytest.mark.ci
async def test_backup_is_consistent_while_clients_write(tmp_path: Path) -> None:
    """Every transaction sets two counters to the same value: in each backup they are equal."""
    async with running(tmp_path / "old", size=1) as old, connect(old.servers) as client:
        await fill(client, 2000)
        for path in ("/one", "/two"):
            await client.create(path, b"0")
        counts = []
        async with trio.open_nursery() as nursery:

            async def write() -> None:
                for number in range(1_000_000):
                    await client.transaction(Set("/one", b"%d" % number), Set("/two", b"%d" % number))

            nursery.start_soon(write)
            for attempt in range(2):
                done, backup = (await client.get("/one")).data, tmp_path / f"backup-{attempt}"
                await coord(old, "backup", backup)
                new = NewCluster(tmp_path / f"new-{attempt}", size=1)
                await new.create_directories(old, "restore", backup)
                async with new:
                    await new.start()
                    async with connect(new.servers) as restored:
                        one, two = [(await restored.get(path)).data for path in ("/one", "/two")]
                assert one == two
                assert int(one) >= int(done), "what was acknowledged before"
                counts.append(int(one))
            nursery.cancel_scope.cancel()
    assert counts == sorted(set(counts))


@pytest.mark.slow
async def test_recovery_from_one_of_three_members_refuses_old_ones(tmp_path: Path) -> None:
    async with running(tmp_path / "old") as old, connect(old.servers) as client:
        await fill(client, 100)
        shown = await numbers_of(client)
        saved = await tree_of(client)
        with trio.fail_after(TEST_TIMEOUT):  # until the remaining member has all entries
            async with connect(old.address(1)) as reader:
                await reader.sync()
        for member in old.members:
            await old.kill(member)
        left = tmp_path / "old" / "member-1"
        before = {file: file.read_bytes() for file in left.rglob("*") if file.is_file()}

        new = NewCluster(tmp_path / "new")
        await new.create_directories(old, "restore", left, "--yes")
        assert {file: file.read_bytes() for file in left.rglob("*") if file.is_file()} == before, "it is only read"
        # A member that was believed lost comes back, and connects to the new members' ports.
        stale = LocalCluster(tmp_path / "old", new.ports[:3], new.ports[3:])
        async with new, stale:
            await new.start(1, 3)
            await stale.start_soon(2)
            async with connect(f"{new.address(1)},{new.address(3)}") as recovered:
                assert await tree_of(recovered) == saved
                fresh = await numbers_of(recovered)
                with trio.fail_after(TEST_TIMEOUT):
                    while "one of them has the data directory" not in new.log(1).read_text():
                        await trio.sleep(0.05)
                await recovered.create("/after")
    assert all(after > before for after, before in zip(fresh, shown, strict=True)), (fresh, shown)


@pytest.mark.ci
async def test_sessions_of_old_cluster_expire_in_restored_one(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    new = NewCluster(tmp_path / "new", size=1)
    async with (
        running(tmp_path / "old", size=1) as old,
        connect(f"{old.servers},{new.servers}", session_timeout=6.0) as client,
        new,
    ):
        await client.create("/held", ephemeral=True)
        await coord(old, "backup", backup)
        await new.create_directories(old, "restore", backup)
        with trio.fail_after(TEST_TIMEOUT), client.states() as states:
            await old.kill(1)
            await new.start()
            async for state in states:
                if state is SessionState.LOST:
                    break
            assert await client.exists("/held") is None, "in a session of the new cluster"
