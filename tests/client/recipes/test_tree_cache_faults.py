"""Tests that the tree cache is correct again after every kind of interruption."""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import anyio
import pytest

from coord_client import OPEN_ACL_UNSAFE, Client, Create, Delete, EventType
from coord_client._session.session_state import SessionState
from coord_client.recipes import ChangeKind, TreeChange
from coord_client.recipes.tree_cache import READS_AT_ONCE, TreeCache
from coord_protocol.errors import ConnectionLost, NodeExists, NoNode, NotEmpty, WatchOverflow
from coord_protocol.jute import Record
from coord_protocol.paths import parent_of
from coord_protocol.requests import ANY_VERSION, GetDataRequest, OpCode, SetDataRequest
from tests.client.backends import backend_of, on_both_backends
from tests.client.inline_server import UNREADABLE, Action, InlineServer, Once
from tests.client.opening import client_of, cut
from tests.client.ways import ClientWorld, in_every_way
from tests.tiers import seeds

ADDED, CHANGED, REMOVED = ChangeKind.ADDED, ChangeKind.CHANGED, ChangeKind.REMOVED
LIVE, STALE = ChangeKind.LIVE, ChangeKind.STALE


async def until_live(cache: TreeCache) -> None:
    """Wait until the cache is live."""
    async with cache.changes() as changes:
        async for _ in changes:
            if cache.is_live:
                return


def truth(server: InlineServer, root: str) -> dict[str, bytes | None]:
    """Znodes on the server at and below `root`."""
    return {
        path: znode.data
        for path, znode in server.znodes.items()
        if path == root or path.startswith(root.rstrip("/") + "/")
    }


def shown(cache: TreeCache) -> dict[str, bytes | None]:
    """Znodes in the cache."""
    return {path: znode.data for path in cache if (znode := cache.get(path)) is not None}


@asynccontextmanager
async def scene() -> AsyncIterator[tuple[InlineServer, Client, Client]]:
    """A server with /app/a, the client of the cache, and another client."""
    server = InlineServer()
    async with client_of(server, name="cache") as client, client_of(server, name="other") as other:
        await other.create("/app/a", b"1", make_parents=True)
        yield server, client, other


@on_both_backends
async def test_cache_reads_missed_changes_after_reconnect() -> None:
    async with scene() as (server, client, other):
        await other.create("/app/gone/with", b"", make_parents=True)
        async with TreeCache(client, "/app") as cache, cache.changes() as changes:
            while (await anext(changes)).kind is not LIVE:
                continue
            lost_at = anyio.current_time()
            server.cut_off.add("cache")
            cut(server, client)
            await other.set("/app/a", b"2")
            await other.create("/app/new/child", b"", make_parents=True)
            await other.delete("/app/gone/with")
            await other.delete("/app/gone")
            server.heal()

            assert (await anext(changes)).kind is STALE
            assert not cache.is_live
            assert cache.since == pytest.approx(lost_at, abs=0.1)
            reported = set()
            while (change := await anext(changes)).kind is not LIVE:
                reported.add((change.kind, change.path))

            assert cache.is_live
            assert reported == {
                (CHANGED, "/app/a"),
                (ADDED, "/app/new"),
                (ADDED, "/app/new/child"),
                (REMOVED, "/app/gone"),
                (REMOVED, "/app/gone/with"),
            }
            assert shown(cache) == truth(server, "/app")


@pytest.mark.ci
@on_both_backends
async def test_cache_continues_after_session_expiry() -> None:
    """The cache keeps its content. It calls `sync` first, because the new session's server may lag behind."""
    async with scene() as (server, client, other), TreeCache(client, "/app") as cache:
        server.is_reachable = False
        server.expire(client.session_id)
        await other.set("/app/a", b"2")
        await anyio.sleep(300.0)

        assert shown(cache) == {"/app": b"", "/app/a": b"1"}
        assert not cache.is_live
        server.seen.clear()
        server.is_reachable = True
        await until_live(cache)

        assert shown(cache) == {"/app": b"", "/app/a": b"2"}
        reads = [opcode for opcode, _ in server.seen if opcode in {OpCode.SYNC, OpCode.GET_DATA}]
        assert reads[0] == OpCode.SYNC
        await other.set("/app/a", b"3")
        await cache.refresh("/app/a")
        assert shown(cache)["/app/a"] == b"3"


@pytest.mark.ci
@on_both_backends
async def test_load_continues_after_connection_loss_at_any_request() -> None:
    for opcode in (OpCode.ADD_WATCH, OpCode.SYNC, OpCode.GET_DATA, OpCode.GET_CHILDREN2):
        for action in (Action.CUT_BEFORE, Action.CUT_AFTER):
            async with scene() as (server, client, _):
                server.on_request = Once(action, opcode)
                async with TreeCache(client, "/app") as cache:
                    assert cache.is_live
                    assert shown(cache) == truth(server, "/app")


@on_both_backends
async def test_load_continues_after_session_expiry() -> None:
    async with scene() as (server, client, _):

        def on_request(opcode: OpCode, record: Record | None) -> Action:
            if opcode == OpCode.GET_CHILDREN2:
                server.on_request = lambda opcode, record: Action.SERVE
                server.expire(client.session_id)
                return Action.CUT_BEFORE
            return Action.SERVE

        server.on_request = on_request
        async with TreeCache(client, "/app") as cache:
            assert shown(cache) == truth(server, "/app")


@on_both_backends
async def test_entry_without_server_fails_cleanly() -> None:
    async with scene() as (server, client, _):
        server.is_reachable = False
        server.cut_all()
        await anyio.sleep(0.1)
        cache = TreeCache(client, "/app")

        with pytest.raises(ConnectionLost):
            await cache.__aenter__()

        server.is_reachable = True
        async with cache:
            assert shown(cache) == truth(server, "/app")


@on_both_backends
async def test_entry_fails_when_server_dies_during_load() -> None:
    async with scene() as (server, client, _):

        def on_request(opcode: OpCode, record: Record | None) -> Action:
            if opcode == OpCode.GET_DATA:
                server.is_reachable = False
                return Action.CUT_BEFORE
            return Action.SERVE

        server.on_request = on_request
        with pytest.raises(ConnectionLost):
            await TreeCache(client, "/app").__aenter__()


@on_both_backends
async def test_refresh_without_server_raises_and_cache_continues() -> None:
    async with scene() as (server, client, other), TreeCache(client, "/app") as cache:
        server.is_reachable = False
        cut(server, client)
        with pytest.raises(ConnectionLost):
            await cache.refresh("/app/a")
        await other.set("/app/a", b"2")
        server.is_reachable = True
        await until_live(cache)
        assert shown(cache) == truth(server, "/app")


@on_both_backends
async def test_refresh_continues_after_session_expiry() -> None:
    async with scene() as (server, client, other), TreeCache(client, "/app") as cache:
        server.expire(client.session_id)
        await other.set("/app/a", b"2")
        await cache.refresh("/app/a")
        assert shown(cache)["/app/a"] == b"2"


@on_both_backends
async def test_waiting_refresh_raises_when_cache_is_closed() -> None:
    async with scene() as (server, client, _), anyio.create_task_group() as tasks:
        cache = TreeCache(client, "/app")
        await cache.__aenter__()

        async def refresh() -> None:
            with pytest.raises(RuntimeError, match="left"):
                await cache.refresh("/app/a")

        async def read() -> None:
            async with cache.changes() as changes:
                kinds = [change.kind async for change in changes]
            assert kinds == [ADDED, ADDED, LIVE, STALE]

        server.is_silent = True
        tasks.start_soon(refresh)
        tasks.start_soon(read)
        await anyio.sleep(1.0)
        await cache.__aexit__(None, None, None)


@pytest.mark.ci
@on_both_backends
async def test_watch_overflow_causes_new_load() -> None:
    """This happens when the event loop is blocked while other clients write."""
    async with scene() as (server, client, other), TreeCache(client, "/app") as cache:
        loads = server.count(OpCode.ADD_WATCH)
        for link in server.links:
            if link.session_id == client.session_id:
                link.held = []
        for number in range(1100):
            await other.create(f"/app/a/{number}", b"")
        for link in server.links:
            link.release()
        while server.count(OpCode.ADD_WATCH) == loads:
            await anyio.lowlevel.checkpoint()
        await until_live(cache)
        assert shown(cache) == truth(server, "/app")


@on_both_backends
async def test_slow_reader_gets_overflow_error_and_can_start_again() -> None:
    async with scene() as (_, client, other), TreeCache(client, "/app") as cache:
        async with cache.changes(size=2) as changes:
            for number in range(4):
                await other.create(f"/app/{number}", b"")
                await cache.refresh(f"/app/{number}")
            kept = [(await anext(changes)).path for _ in range(5)]
            assert kept == ["/app", "/app/a", "/app", "/app/0", "/app/1"]
            with pytest.raises(WatchOverflow, match="more than"):
                await anext(changes)
        async with cache.changes(size=2) as changes:
            assert [(await anext(changes)).path for _ in range(6)][-2:] == ["/app/3", "/app/a"]


@pytest.mark.ci
@on_both_backends
async def test_reads_are_pipelined_with_a_limit() -> None:
    """Reading a whole level at once would keep thousands of requests in memory, on both sides."""
    async with scene() as (server, client, other):
        for number in range(READS_AT_ONCE * 3):
            await other.create(f"/app/{number}", b"")
        most = 0

        def on_request(opcode: OpCode, record: Record | None) -> Action:
            nonlocal most
            if isinstance(record, GetDataRequest) and record.path != "/app":
                link = next(link for link in server.links if link.session_id == client.session_id)
                if link.held is None:
                    tasks.start_soon(release)
                most = max(most, len(link.held or ()) + 1)
                return Action.HOLD
            return Action.SERVE

        async def release() -> None:
            await anyio.sleep(0.01)
            for link in server.links:
                link.release()

        server.on_request = on_request
        async with anyio.create_task_group() as tasks, TreeCache(client, "/app") as cache:
            assert len(cache) == READS_AT_ONCE * 3 + 2
        assert most == READS_AT_ONCE


@on_both_backends
async def test_cache_leaves_out_unreadable_znodes_and_descendants() -> None:
    async with scene() as (server, client, other):
        await other.create("/app/secret/child", b"", make_parents=True)
        server.set_acl("/app/secret", UNREADABLE)
        async with TreeCache(client, "/app") as cache:
            assert list(cache) == ["/app", "/app/a"]
            await other.create("/app/secret/other", b"")
            await cache.refresh("/app/secret/other")
            assert list(cache) == ["/app", "/app/a"]


@on_both_backends
async def test_cache_shows_znode_and_descendants_that_become_readable() -> None:
    """No event reports the existing descendants, so the cache reads the children of every znode that is new to it."""
    async with scene() as (server, client, other), TreeCache(client, "/app") as cache:
        await other.create("/app/secret", acl=UNREADABLE)
        await other.create("/app/secret/child/deep", b"", make_parents=True)
        await cache.refresh("/app/secret/child/deep")
        server.set_acl("/app/secret", OPEN_ACL_UNSAFE)
        async with cache.changes() as changes:
            await cache.refresh("/app/secret")
            async for change in changes:
                if change.path == "/app/secret/child/deep":
                    break
        assert shown(cache) == truth(server, "/app")


@on_both_backends
async def test_interrupted_load_does_not_make_cache_live() -> None:
    """The znodes that were read before the interruption are out of date when the rest is read after the reconnect."""
    async with scene() as (server, client, other):
        await other.create("/app/b", b"1")
        read: list[str] = []

        def on_request(opcode: OpCode, record: Record | None) -> Action:
            if isinstance(record, GetDataRequest) and record.path != "/app":
                read.append(record.path)
                if len(read) == 2:
                    cut(server, client)  # first, so that the cache gets no event for the change
                    server.request(OpCode.SET_DATA, SetDataRequest(read[0], b"2", ANY_VERSION))
                    return Action.CUT_BEFORE
            return Action.SERVE

        server.on_request = on_request
        async with TreeCache(client, "/app") as cache:
            assert shown(cache) == truth(server, "/app")


# Random tests.


class Gardener:
    """Random writes below /app, from a seed."""

    def __init__(self, client: Client, rng: random.Random) -> None:
        self._client = client
        self._rng = rng

    def _path(self) -> str:
        return "/app" + "".join(f"/{self._rng.choice('abc')}" for _ in range(self._rng.randint(0, 3)))

    async def write(self) -> None:
        path, data = self._path(), str(self._rng.random()).encode()
        try:
            match self._rng.randrange(5):
                case 0 | 1:
                    await self._client.create(path, data, make_parents=True)
                case 2:
                    await self._client.delete(path)
                case 3:
                    await self._client.transaction(Delete(path), Create(path, data))
                case _:
                    await self._client.set(path, data)
        except (NoNode, NodeExists, NotEmpty):
            return


class EventChecker:
    """Checks each change: no path returns to an older state, and no child exists without its parent."""

    def __init__(self) -> None:
        self.newest: dict[str, int] = {}
        self.shown: set[str] = set()

    def check(self, change: TreeChange) -> None:
        if change.new is not None:
            assert change.new.stat.mzxid > self.newest.get(change.path, 0), "it went back"
            assert change.path == "/app" or parent_of(change.path) in self.shown
            self.newest[change.path] = change.new.stat.mzxid
            self.shown.add(change.path)
        elif change.old is not None:
            self.shown.remove(change.path)
            assert not any(parent_of(path) == change.path for path in self.shown)


@pytest.mark.ci
@pytest.mark.parametrize("seed", seeds(range(12), default=2))
def test_cache_is_correct_after_random_writes_and_interruptions(seed: int) -> None:
    """Other clients write, connections break, sessions expire. The cache is correct at each pause and at the end."""

    @on_both_backends
    async def run() -> None:
        rng = random.Random(seed)
        server = InlineServer()
        async with client_of(server, name="cache") as client, client_of(server, name="other") as other:
            gardener = Gardener(other, rng)
            changes: list[TreeChange] = []
            cache = TreeCache(client, "/app", on_change=changes.append)
            async with cache:
                for _ in range(30):
                    for _ in range(rng.randrange(20)):
                        await gardener.write()
                        match rng.randrange(12):
                            case 0:
                                cut(server, client)
                            case 1 if client.session_id in server.sessions:
                                server.expire(client.session_id)
                            case 2:
                                await anyio.sleep(rng.random())
                    await anyio.sleep(20.0)
                    assert client.state is SessionState.CONNECTED
                    assert cache.is_live
                    assert shown(cache) == truth(server, "/app")
        checker = EventChecker()
        for change in changes:
            checker.check(change)

    run(backend_of(seed))


@pytest.mark.ci
@in_every_way
async def test_cache_agrees_with_two_writers(world: ClientWorld) -> None:
    async def write(writer: Client, seed: int) -> None:
        gardener = Gardener(writer, random.Random(seed))
        for _ in range(200):
            await gardener.write()

    async with (
        world.connect() as client,
        world.connect() as one,
        world.connect() as two,
        world.recipes.TreeCache(client, "/app") as cache,
    ):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(write, one, 1)
            tasks.start_soon(write, two, 2)
        await client.sync("/")
        paths = await all_below(two, "/app")
        await cache.refresh(*cache, *paths)

        assert list(cache) == paths
        for path in cache:
            assert cache.get(path).data == (await two.get(path)).data


async def all_below(client: Client, path: str) -> list[str]:
    """The path and its descendants, in tree order."""
    found = [path]
    for name in sorted(await client.get_children(path)):
        found += await all_below(client, f"{path}/{name}")
    return found


async def interrupt(server: InlineServer, client: Client, cache: TreeCache, *, expires: bool = False) -> None:
    """Disconnect the cache's client, and refuse its connections until the server `is_reachable` again."""
    server.is_reachable = False
    if expires:
        server.expire(client.session_id)
    else:
        cut(server, client)
    await anyio.sleep(0.1)
    assert not cache.is_live
    server.seen.clear()


@pytest.mark.parametrize(
    ("znodes", "expires"), [(200, False), (200, True), pytest.param(100_000, False, marks=pytest.mark.slow)]
)
async def test_cache_reads_only_the_changed_znodes_after_a_reconnect(
    znodes: int, expires: bool, autojump_clock: object
) -> None:
    async with scene() as (server, client, other):
        for start in range(0, znodes, 200):
            await other.transaction(*(Create(f"/app/{number}") for number in range(start, start + 200)))
        async with TreeCache(client, "/app") as cache:
            await interrupt(server, client, cache, expires=expires)
            for number in range(10):
                await other.set(f"/app/{number}", b"changed")
            server.is_reachable = True
            await until_live(cache)

            assert shown(cache) == truth(server, "/app")
            assert server.count(OpCode.GET_DATA) <= 12  # the root is read too, once for each new watch
            assert server.count(OpCode.GET_CHILDREN2) == 0


@on_both_backends
async def test_cache_reads_all_znodes_if_the_history_is_too_short() -> None:
    server = InlineServer(history_bytes=2000)
    async with client_of(server, name="cache") as client, client_of(server) as other, TreeCache(client, "/") as cache:
        await interrupt(server, client, cache)
        for number in range(20):
            await other.create(f"/{number}")
        server.is_reachable = True
        await until_live(cache)

        assert truth(server, "/").items() <= shown(cache).items()


@on_both_backends
async def test_cache_notices_changes_that_an_acl_hides_from_the_history() -> None:
    async with scene() as (server, client, other), TreeCache(client, "/app") as cache:
        await interrupt(server, client, cache)
        server.set_acl("/app/a", UNREADABLE)
        await other.delete("/app/a")
        await other.create("/app/hidden", acl=UNREADABLE)
        server.is_reachable = True
        await until_live(cache)

        assert list(cache) == ["/app"]
        assert cache.unreadable == ["/app/hidden"]


@on_both_backends
async def test_cache_notices_an_acl_that_was_set_during_the_interruption() -> None:
    async with scene() as (server, client, _), TreeCache(client, "/app") as cache:
        await interrupt(server, client, cache)
        server.set_acl("/app/a", UNREADABLE)
        server.is_reachable = True
        await until_live(cache)

        assert cache.unreadable == ["/app/a"]


@on_both_backends
async def test_event_before_the_gap_does_not_hide_the_changes_of_the_gap() -> None:
    """A server sets many watches in steps, so it can send an event before its reply to setWatches."""
    async with scene() as (server, client, other), TreeCache(client, "/app") as cache:
        await interrupt(server, client, cache)
        await other.set("/app/a", b"missed")
        later = await other.set("/app", b"reported")
        client.session.watches.notify(EventType.DATA_CHANGED, "/app", later.mzxid)
        server.is_reachable = True
        await until_live(cache)

        assert shown(cache) == {"/app": b"reported", "/app/a": b"missed"}


@on_both_backends
async def test_expiry_while_a_gap_is_loaded_does_not_hide_the_changes_of_the_gap() -> None:
    async with scene() as (server, client, other), TreeCache(client, "/app") as cache:
        await interrupt(server, client, cache)
        await other.set("/app/a", b"missed")
        session_id = client.session_id

        def expire_at_first_page(opcode: OpCode, record: Record | None) -> Action:
            if opcode is not OpCode.READ_CHANGES or session_id not in server.sessions:
                return Action.SERVE
            server.expire(session_id)
            return Action.CUT_BEFORE

        server.on_request, server.is_reachable = expire_at_first_page, True
        await until_live(cache)

        assert client.session_id != session_id
        assert shown(cache)["/app/a"] == b"missed"
