"""Tests of the client with real coord and ZooKeeper servers, for behaviour that an in-memory server cannot prove."""

import socket
from contextlib import suppress

import anyio
import anyio.to_thread
import pytest
from anyio.abc import SocketAttribute

from coord_client import CREATOR_ALL_ACL, Check, Client, Create, Delete, EventType, Set
from coord_client._session.dialing import ByteStream
from coord_client._session.request import Request
from coord_protocol.address import Address
from coord_protocol.errors import (
    ApiError,
    BadVersion,
    Code,
    ExtensionUnavailable,
    NoAuth,
    NodeExists,
    NoNode,
    NotEmpty,
)
from coord_protocol.requests import CheckWatchesRequest, OpCode, WatcherType
from tests.client.client_world import ClientWorld, in_every_way


@in_every_way
async def test_data_operations(world: ClientWorld) -> None:
    async with world.connect() as client:
        path, stat = await client.create("/a", b"1", include_stat=True)
        assert (path, stat.version, stat.data_length) == ("/a", 0, 1)
        assert await client.create("/a/b/c", make_parents=True) == "/a/b/c"
        assert (await client.set("/a", b"22", version=0)).version == 1
        assert (await client.get("/a")).data == b"22"
        assert await client.get_children("/a") == ["b"]
        await client.sync()
        for error, refused in (
            (NodeExists, client.create("/a")),
            (NoNode, client.get("/x")),
            (BadVersion, client.set("/a", b"", version=0)),
            (NotEmpty, client.delete("/a")),
        ):
            with pytest.raises(error):
                await refused
        await client.delete("/a/b/c")
        assert await client.exists("/a/b/c") is None


@in_every_way
async def test_client_reads_at_least_what_another_one_has_seen(world: ClientWorld) -> None:
    async with world.connect() as writer, world.connect() as reader:
        await writer.create("/a", b"1")
        token = writer.position()
        await reader.sync(at_least=token)
        assert reader.position() >= token
        assert (await reader.get("/a")).data == b"1"
        with pytest.raises(ValueError, match="does not belong to this cluster"):
            await reader.sync(at_least=1 << 60)


@in_every_way
async def test_container_and_ttl_znodes(world: ClientWorld) -> None:
    """The test does not wait for the deletion. It checks the type of a znode by whether it can have children."""
    async with world.connect() as client:
        assert await client.create("/c", b"1", container=True) == "/c"
        path, stat = await client.create("/c/t-", b"2", sequence=True, ttl=3600, include_stat=True)
        assert (path, stat.ephemeral_owner, stat.data_length) == ("/c/t-0000000000", 0, 1)
        assert await client.create(f"{path}/deep/t", ttl=0.5, make_parents=True) == f"{path}/deep/t"
        with pytest.raises(ValueError, match="ttl must be"):
            await client.create("/t", ttl=0)
        for odd in (
            {"ephemeral": True, "ttl": 1},
            {"container": True, "ttl": 1},
            {"container": True, "sequence": True},
        ):
            with pytest.raises(ValueError, match="/t: pass at most one of"):
                await client.create("/t", **odd)


@in_every_way
async def test_transactions(world: ClientWorld) -> None:
    async with world.connect() as client:
        results = await client.transaction(Create("/a", b"x"), Create("/a/n-", sequence=True), Check("/a", 0))
        assert results == ["/a", "/a/n-0000000000", None]

        with pytest.raises(NoNode) as refused:
            await client.transaction(Set("/a", b"y"), Delete("/missing"))

        assert refused.value.op_index == 1
        assert (await client.get("/a")).data == b"x"


@in_every_way
async def test_identities_and_acls(world: ClientWorld) -> None:
    async with world.connect(auth=[("digest", "bob:pw")]) as bob, world.connect_to(world.server) as stranger:
        await bob.create("/a", b"secret", acl=CREATOR_ALL_ACL)
        root = world.root
        with pytest.raises(NoAuth):
            await stranger.get(f"{root}/a")
        await stranger.add_auth("digest", "bob:pw")

        assert (await stranger.get(f"{root}/a")).data == b"secret"
        (entry,) = (await bob.get_acl("/a"))[0]
        assert (entry.perms, entry.scheme) == (31, "digest")


@in_every_way
async def test_one_shot_watches(world: ClientWorld) -> None:
    async with world.connect() as client:
        _, created = await client.exists_and_watch("/a/b")
        _, child = await client.get_children_and_watch("/")
        await client.create("/a/b", make_parents=True)
        with anyio.fail_after(5):
            assert (await created.wait()).type is EventType.CREATED
            assert (await child.wait()).type is EventType.CHILDREN_CHANGED


async def is_watched(client: Client, path: str, watcher_type: WatcherType) -> bool:
    """Ask the server whether the client's connection has this watch."""
    await client.sync()  # pending removals are sent with this request
    body = CheckWatchesRequest(client.session.chroot.to_server(path), watcher_type).encode()
    request = Request(OpCode.CHECK_WATCHES, body)
    with suppress(ApiError):
        await client.session.call(request)
    assert request.err in (Code.OK, Code.NO_WATCHER)
    return request.err == Code.OK


@in_every_way(ways=("trio", "asyncio"))
async def test_server_keeps_a_watch_until_its_last_user_cancels_it(world: ClientWorld) -> None:
    async with world.connect() as client:
        _, first = await client.get_and_watch("/")
        _, second = await client.exists_and_watch("/")
        _, children = await client.get_children_and_watch("/")
        _, missing = await client.exists_and_watch("/missing")

        for watch in (first, children, missing):
            watch.cancel()
        assert await is_watched(client, "/", WatcherType.DATA)
        assert not await is_watched(client, "/", WatcherType.CHILDREN)
        assert not await is_watched(client, "/missing", WatcherType.DATA)

        second.cancel()
        assert not await is_watched(client, "/", WatcherType.DATA)
        assert client.session.connections == 1


@in_every_way
async def test_watches_fire_while_another_task_cancels_watches_on_the_same_path(world: ClientWorld) -> None:
    async with world.connect() as client, anyio.create_task_group() as tasks:

        async def watch_and_cancel() -> None:
            for _ in range(60):
                _, watch = await client.get_and_watch("/")
                watch.cancel()

        tasks.start_soon(watch_and_cancel)
        for _ in range(20):
            _, watch = await client.get_and_watch("/")
            await client.set("/", b"")
            await watch.wait(timeout=5)


@in_every_way
async def test_watches_and_ephemeral_znodes_survive_reconnect(world: ClientWorld) -> None:
    sockets: list[socket.socket] = []

    async def dial(address: Address) -> ByteStream:
        stream = await anyio.connect_tcp(address.host, address.port)
        sockets.append(stream.extra(SocketAttribute.raw_socket))
        return stream

    async with world.connect(dial=dial) as client:
        session_id = client.session_id
        await client.create("/mine", ephemeral=True)
        _, change = await client.get_and_watch("/mine")
        with client.states() as states:
            sockets[-1].shutdown(socket.SHUT_RDWR)
            assert [(await anext(states)).value for _ in range(3)] == ["connected", "suspended", "connected"]
        await client.set("/mine", b"1")
        with anyio.fail_after(5):
            assert (await change.wait()).type is EventType.DATA_CHANGED

        assert client.session_id == session_id
        assert len(sockets) == 2


@in_every_way(extensions=True)
async def test_lock_passes_through_its_queue(world: ClientWorld) -> None:
    order: list[str] = []

    async def hold(client: Client, name: str) -> None:
        async with client.lock("/lock", name=name, timeout=10) as held:
            order.append(name)
            [contender] = await client.lock("/lock").holders()
            assert (contender.name, contender.token) == (name, held.token)
            await client.transaction(held.fence(), Set("/", name.encode()))

    async with world.connect() as client, anyio.create_task_group() as tasks, client.lock("/lock"):
        for name in ("one", "two", "three"):
            tasks.start_soon(hold, client, name)
            while len(await client.get_children("/lock")) < 2 + ["one", "two", "three"].index(name):
                await anyio.lowlevel.checkpoint()

    assert order == ["one", "two", "three"]


@in_every_way(extensions=True)
async def test_other_clients_see_the_leader(world: ClientWorld) -> None:
    async with world.connect() as client, client.election("/leader").watch_leader() as leaders:
        with anyio.fail_after(10):
            assert await anext(leaders) is None
            async with client.election("/leader", name="one") as leadership:
                leader = await anext(leaders)
                assert leader is not None
                assert (leader.name, leader.token) == ("one", leadership.token)
            assert await anext(leaders) is None


@in_every_way
async def test_extensions_work_where_offered(world: ClientWorld) -> None:
    async with world.connect(name="worker 7") as client:
        if not client.session.has_extensions:
            with pytest.raises(ExtensionUnavailable):
                await client.leases.list()
            return
        names = {lease.lease_id: lease.name for lease in await client.leases.list("session")}
        assert names[client.session_id] == "worker 7"
