"""Clients notice that the cluster was restored or replaced: copies reload, and readers and unfinished writes raise."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from shutil import copytree

import anyio
import pytest
from trio.testing import MockClock

from coord_client import Client, ClusterReset, SessionExpired
from coord_client._connecting import open_client
from coord_client._runtime.retry import retry_forever
from coord_client._session.dialing import ByteStream, dial_tcp
from coord_client._session.options import DEFAULT_SESSION_TIMEOUT
from coord_protocol.address import Address
from coord_protocol.errors import CoordError
from coord_protocol.requests import OpCode
from tests.backup.zookeeper_import.keeper import zookeeper
from tests.client.inline_server import Action, InlineServer, Link, Once
from tests.client.opening import client_of, ordered_hosts
from tests.client.records import KEY, Total, add, amount_in

pytestmark = pytest.mark.ci

NOTICED_AFTER = DEFAULT_SESSION_TIMEOUT + 5  # seconds; a client accepts another cluster only after its session timeout

at_coord = pytest.mark.parametrize("change", ["new cluster", "rollback"])
everywhere = pytest.mark.parametrize("change", ["new cluster", "rollback", "zookeeper"])


class Site:
    """One address, at which the server `new` replaces the server `old`."""

    def __init__(self, change: str) -> None:
        self.old, self.new = (InlineServer(extensions=change != "zookeeper") for _ in range(2))
        self.current = self.old

    async def dial(self, address: Address) -> Link:
        return await self.current.dial(address)

    def replace(self) -> None:
        self.current = self.new
        self.old.cut_all()

    async def interrupt(self, opcode: OpCode, *calls: Callable[[], Awaitable[object]]) -> list[CoordError]:
        """Replace the server while it holds back the reply to `opcode`. Return the error of each call."""
        self.old.on_request = Once(Action.HOLD, opcode)
        errors = {}

        async def run(call: Callable[[], Awaitable[object]]) -> None:
            with pytest.raises(CoordError) as caught:
                await call()
            errors[call] = caught.value

        async with anyio.create_task_group() as tasks:
            for call in calls:
                tasks.start_soon(run, call)
                await anyio.sleep(0.1)
            self.replace()
        return [errors[call] for call in calls]


@asynccontextmanager
async def scene(change: str) -> AsyncIterator[tuple[Site, Client]]:
    """Two servers with the same data. A new cluster has higher zxids, so that only its id shows the change."""
    site = Site(change)
    if change == "new cluster":
        site.new.replace_cluster_id()
    for server in site.old, site.new:
        async with client_of(server) as writer:
            await writer.create("/app/key", b"saved", make_parents=True)
            if change != "zookeeper":
                async with writer.replicated("/total", Total) as total:
                    await total.update(add(1))
            if server is (site.new if change == "new cluster" else site.old):
                for _ in range(100):
                    await writer.set("/", b"")
    with anyio.fail_after(100):
        async with open_client("a:1", dial=site.dial, rng=site.old.rng) as client:
            await client.sync()
            yield site, client


@everywhere
async def test_configuration_returns_to_the_saved_value(change: str, autojump_clock: MockClock) -> None:
    async with scene(change) as (site, client):
        await client.set("/app/key", b"lost")
        async with client.config("/app/key") as config:
            site.replace()
            await anyio.sleep(NOTICED_AFTER)

            assert (config.value, config.is_live) == (b"saved", True)


@at_coord
async def test_each_kind_of_watch_raises_and_delivers_no_lost_change(change: str, autojump_clock: MockClock) -> None:
    async with scene(change) as (site, client):
        before = client.position()
        await client.set("/app", b"lost")
        _, one_shot = await client.get_and_watch("/app")
        async with client.watch("/app", after=before) as resuming:
            site.replace()

            for wait in one_shot.wait, partial(anext, resuming):
                with pytest.raises(ClusterReset):
                    await wait()


@at_coord
async def test_stored_positions_and_tokens_are_refused(change: str, autojump_clock: MockClock) -> None:
    async with scene(change) as (site, client), client.watch("/app", after="now") as changes:
        stored = changes.position, client.position()

    async with client_of(site.new) as restarted:
        for number in stored:
            assert number < 2**63
            with pytest.raises(ClusterReset):
                await restarted.sync(at_least=number)
            with pytest.raises(ClusterReset):
                async with restarted.watch("/app", after=number):
                    pass


@at_coord
async def test_write_is_not_sent_again_to_another_lineage(change: str, autojump_clock: MockClock) -> None:
    async with scene(change) as (site, client):
        counter = client.counter("/count")
        await counter.add(5)

        (error,) = await site.interrupt(OpCode.MULTI, partial(counter.add, 1))

        assert isinstance(error, SessionExpired)
        assert not error.definite
        await counter.add(2)
        assert (await client.get("/count")).data == b"2"


@at_coord
async def test_write_of_a_crdt_is_not_repeated(change: str, autojump_clock: MockClock) -> None:
    async with scene(change) as (site, client):
        (error,) = await site.interrupt(OpCode.CRDT, partial(client.crdt.counter("/hits").add, 1))

        assert (type(error), error.definite, site.new.count(OpCode.CRDT)) == (ClusterReset, False, 0)


@at_coord
async def test_idle_replicas_return_to_the_saved_records(change: str, autojump_clock: MockClock) -> None:
    async with (
        scene(change) as (site, client),
        client.replicated("/total", Total) as totals,
        totals.changes() as changes,
    ):
        await totals.set("later", Total())
        await totals.update(add(100))
        await totals.sync()
        await anext(changes)

        site.replace()
        await anyio.sleep(NOTICED_AFTER)

        assert (totals.is_live, dict(totals.items())) == (True, {KEY: Total(1)})
        assert await changes.next(0) == {KEY, "later"}


@at_coord
async def test_replica_ends_its_sent_update_and_runs_its_waiting_update_on_the_saved_records(
    change: str, autojump_clock: MockClock
) -> None:
    async def update_later() -> None:
        await anyio.sleep(0.05)
        assert await total.update(add(400)) == 401

    async with scene(change) as (site, client), client.replicated("/total", Total) as total:
        await total.update(add(100))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(update_later)
            (error,) = await site.interrupt(OpCode.MULTI, partial(total.update, add(200)))

        assert isinstance(error, ClusterReset)
        assert not error.definite
        assert amount_in(total) == 401
        assert site.new.znodes[f"/total/{KEY}"].data == b'{"amount":401}'


@at_coord
@pytest.mark.parametrize("opcode", [OpCode.SYNC, OpCode.GET_DATA, OpCode.READ_CHANGES])
async def test_unfinished_load_keeps_nothing_of_the_lost_records(
    change: str, opcode: OpCode, autojump_clock: MockClock
) -> None:
    async def replace_later() -> None:
        await anyio.sleep(1)
        site.replace()

    async with scene(change) as (site, client), anyio.create_task_group() as tasks:
        await client.set(f"/total/{KEY}", b'{"amount":100}')
        await client.create("/total/later", b"{}")
        site.old.on_request = Once(Action.HOLD, opcode)
        tasks.start_soon(replace_later)

        async with client.replicated("/total", Total) as totals:
            assert dict(totals.items()) == {KEY: Total(1)}


@everywhere
async def test_expiry_alone_keeps_the_lineage(change: str, autojump_clock: MockClock) -> None:
    async with scene(change) as (site, client):
        lineage, token = client.session.lineage, client.position()

        site.old.expire(client.session_id)
        await anyio.sleep(NOTICED_AFTER)

        await client.sync(at_least=token)
        assert not lineage.is_lost
        if change != "zookeeper":
            await client.set("/app/key", b"next")
            async with client.watch("/app/key", after=token) as changes:
                assert (await anext(changes)).events[0].data == b"next"


@pytest.mark.parametrize("is_zookeeper", [False, True])
async def test_stray_server_does_not_end_a_session(is_zookeeper: bool, autojump_clock: MockClock) -> None:
    servers = {"a": InlineServer(), "b": InlineServer(extensions=not is_zookeeper)}
    servers["b"].replace_cluster_id()
    hosts = ordered_hosts(Address("a", 1), Address("b", 1))

    async with (
        open_client("a:1", host_provider=hosts, dial=lambda at: servers[at.host].dial(at), prefer_near=False) as client,
        client.lock("/lock") as held,
    ):
        servers["a"].is_reachable = False
        servers["a"].cut_all()
        await anyio.sleep(3)
        servers["a"].is_reachable = True
        await anyio.sleep(20)

        assert servers["b"].dialled
        assert await client.exists(held.znode)


async def test_client_with_hosts_of_two_clusters_settles_for_one(autojump_clock: MockClock) -> None:
    servers = {"a": InlineServer(), "b": InlineServer()}
    servers["b"].replace_cluster_id()
    hosts = ordered_hosts(Address("a", 1), Address("b", 1))

    async with open_client(
        "a:1", host_provider=hosts, dial=lambda address: servers[address.host].dial(address)
    ) as client:
        servers["a"].cut_all()
        await anyio.sleep(NOTICED_AFTER)

        await client.sync()


@pytest.mark.needs("zookeeper")
async def test_client_notices_the_restore_of_a_real_zookeeper(tmp_path: Path) -> None:
    """The copy knows the client's session, but answers no handshake with the client's zxid."""

    async def dial(address: Address) -> ByteStream:
        return await dial_tcp(Address(address.host, int(current.address.rpartition(":")[2])))

    with zookeeper(tmp_path / "old") as old, anyio.fail_after(100):
        current = old
        async with open_client(old.address, dial=dial, session_timeout=4.0, retry_timeout=60.0) as client:
            await client.create("/a", b"saved")
            copytree(tmp_path / "old", tmp_path / "new")
            for _ in range(10):
                await client.set("/a", b"lost")
            _, change = await client.get_and_watch("/a")
            lineage = client.session.lineage
            old.process.kill()

            with zookeeper(tmp_path / "new") as current:
                with pytest.raises(SessionExpired):
                    await change.wait()
                assert (await retry_forever(partial(client.get, "/a"))).data == b"saved"
                assert lineage.is_lost
