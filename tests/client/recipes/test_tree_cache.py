"""Tests of the tree cache: its content and its changes. Faults and interruptions: `test_tree_cache_faults`."""

import anyio
import pytest

from coord_client import Create, Delete
from coord_client.recipes import ChangeKind, TreeChange
from tests.client.ways import ClientWorld, in_every_way

ADDED, CHANGED, REMOVED = ChangeKind.ADDED, ChangeKind.CHANGED, ChangeKind.REMOVED
LIVE, STALE = ChangeKind.LIVE, ChangeKind.STALE


def brief(change: TreeChange) -> tuple[ChangeKind, str, bytes | None, bytes | None]:
    """Kind, path, old data and new data."""
    old, new = change.old, change.new
    return change.kind, change.path, old.data if old else None, new.data if new else None


@in_every_way
async def test_cache_shows_the_subtree(world: ClientWorld) -> None:
    async with world.connect() as client:
        await client.create("/app/b/c", b"deep", make_parents=True)
        await client.create("/app/a-b", b"1")
        await client.create("/app/a", b"2")
        await client.create("/apple", b"not below /app")

        async with world.recipes.TreeCache(client, "/app") as cache:
            assert list(cache) == ["/app", "/app/a", "/app/a-b", "/app/b", "/app/b/c"]
            assert len(cache) == 5
            assert cache.is_live
            znode = cache.get("/app/b/c")
            assert znode is not None
            assert znode == await client.get("/app/b/c")
            assert cache.children("/app") == ["a", "a-b", "b"]
            assert cache.children("/app/a") == []
            assert "/apple" not in cache
            assert cache.get("/apple") is None
        assert not cache.is_live


@in_every_way
async def test_changes_yields_existing_znodes_and_then_changes(world: ClientWorld) -> None:
    async with world.connect() as client, world.connect() as other:
        await client.create("/app/a", b"1", make_parents=True)

        async with world.recipes.TreeCache(client, "/app") as cache, cache.changes() as changes:
            assert [brief(await anext(changes)) for _ in range(3)] == [
                (ADDED, "/app", None, b""),
                (ADDED, "/app/a", None, b"1"),
                (LIVE, "/app", None, None),
            ]
            await other.set("/app/a", b"2")
            assert brief(await anext(changes)) == (CHANGED, "/app/a", b"1", b"2")
            await other.create("/app/a/b", b"3")
            assert brief(await anext(changes)) == (ADDED, "/app/a/b", None, b"3")
            await other.transaction(Delete("/app/a/b"), Delete("/app/a"))
            gone = [brief(await anext(changes)) for _ in range(2)]
            assert gone == [(REMOVED, "/app/a/b", b"3", None), (REMOVED, "/app/a", b"2", None)]
            assert list(cache) == ["/app"]


@in_every_way
async def test_cache_shows_path_that_is_created_later(world: ClientWorld) -> None:
    async with world.connect() as client, world.recipes.TreeCache(client, "/app/deep") as cache:
        assert len(cache) == 0
        assert cache.is_live
        async with cache.changes() as changes:
            assert (await anext(changes)).kind is LIVE
            await client.create("/app/deep/er", b"1", make_parents=True)
            assert [brief(await anext(changes)) for _ in range(2)] == [
                (ADDED, "/app/deep", None, b""),
                (ADDED, "/app/deep/er", None, b"1"),
            ]


@in_every_way
async def test_cache_ignores_znodes_below_its_depth(world: ClientWorld) -> None:
    async with world.connect() as client:
        await client.create("/app/a/b/c", b"", make_parents=True)
        async with (
            world.recipes.TreeCache(client, "/app", depth=0) as alone,
            world.recipes.TreeCache(client, "/app", depth=1) as flat,
            world.recipes.TreeCache(client, "/", depth=2) as two,
        ):
            await client.create("/app/a/x", b"")
            await client.create("/app/y", b"")
            await flat.refresh("/app/y")
            await two.refresh("/app/y")

            assert list(alone) == ["/app"]
            assert list(flat) == ["/app", "/app/a", "/app/y"]
            assert set(two) >= {"/", "/app", "/app/a", "/app/y"}
            assert "/app/a/x" not in two
            with pytest.raises(ValueError, match="not in the cache"):
                await flat.refresh("/app/a/x")


@pytest.mark.ci
@in_every_way
async def test_own_writes_are_visible_after_refresh(world: ClientWorld) -> None:
    """Also if all its ancestors are new."""
    async with world.connect() as client, world.recipes.TreeCache(client, "/app") as cache:
        for number in range(50):
            path = f"/app/{number % 7}/{number}"
            await client.create(path, b"1", make_parents=True)
            await cache.refresh(path)
            assert path in cache
            await client.set(path, b"2")
            await cache.refresh(path)
            assert cache.get(path).data == b"2"
            await client.delete(path)
            await cache.refresh(path)
            assert path not in cache


@in_every_way
async def test_several_caches_of_one_path_do_not_interfere(world: ClientWorld) -> None:
    """ZooKeeper keeps one watch per path and connection. The first cache to close must not remove it."""
    async with world.connect() as client, world.connect() as other:
        await client.ensure_path("/app/a")
        async with world.recipes.TreeCache(client, "/app") as stays:
            async with world.recipes.TreeCache(client, "/app", depth=0) as leaves:
                assert list(leaves) == ["/app"]
            async with stays.changes() as changes:
                while (await anext(changes)).kind is not LIVE:
                    continue
                await other.set("/app/a", b"1")
                assert brief(await anext(changes)) == (CHANGED, "/app/a", b"", b"1")


@pytest.mark.ci
@in_every_way
async def test_large_tree_is_loaded_and_kept_up_to_date(world: ClientWorld) -> None:
    async with world.connect() as client, world.connect() as other:
        await client.ensure_path("/app")
        for folder in range(10):
            creates = [Create(f"/app/{folder}/{number}", b"x" * 100) for number in range(99)]
            await client.transaction(Create(f"/app/{folder}"), *creates)

        async with world.recipes.TreeCache(client, "/app") as cache, cache.changes() as changes:
            assert len(cache) == 1001
            for number in range(99):
                await other.delete(f"/app/3/{number}")
            await other.delete("/app/3")
            async for change in changes:
                if change.kind is REMOVED and change.path == "/app/3":
                    break
            assert len(cache) == 901


@pytest.mark.ci
@in_every_way(ways=["trio"])
async def test_ten_thousand_znodes_are_loaded_in_seconds(world: ClientWorld) -> None:
    """Pipelined reads take, on an idle core, 0.2 s from coord, 0.6 s from ZooKeeper (1.8 s with one read at a time)."""
    async with world.connect() as client:
        await client.ensure_path("/app")
        for folder in range(100):
            creates = [Create(f"/app/{folder}/{number}", b"x" * 100) for number in range(99)]
            await client.transaction(Create(f"/app/{folder}"), *creates)
        cache = world.recipes.TreeCache(client, "/app")
        with anyio.fail_after(10.0):
            await cache.__aenter__()
        assert len(cache) == 10_001
        await cache.__aexit__(None, None, None)


@in_every_way
async def test_cache_is_not_reentrant(world: ClientWorld) -> None:
    async with world.connect() as client:
        cache = world.recipes.TreeCache(client, "/app")
        for _ in range(2):
            async with cache:
                with pytest.raises(RuntimeError, match="in use"):
                    await cache.__aenter__()
                assert cache.is_live
            with pytest.raises(RuntimeError, match="outside"):
                await cache.refresh("/app")
        with pytest.raises(ValueError, match="invalid path"):
            await world.recipes.TreeCache(client, "/app/").__aenter__()
