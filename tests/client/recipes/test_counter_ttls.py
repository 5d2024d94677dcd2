"""An addition applies the `ttl` that it names, or is refused."""

from typing import Any

import anyio
import pytest

from coord.admin.requests import read_ttl_ms
from coord_client import ACL, Check, Permission
from coord_protocol.errors import ExtensionUnavailable, LockLost, NoAuth, NodeExists
from tests.client.backends import on_asyncio
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of

NO_DELETE = [ACL(Permission.ALL & ~Permission.DELETE, "world", "anyone")]


@pytest.mark.parametrize(("old", "new", "expected"), [(5, None, 3), (5, 3600, 3), (3600, 5, 0), (None, 5, 0)])
@on_asyncio
async def test_addition_applies_its_ttl(old: float | None, new: float | None, expected: int) -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await client.counter("/n", ttl=old).add(2)

        assert await client.counter("/n", ttl=new).add(1) == (3, 2)
        await server.prune()

        assert await client.counter("/n").value() == expected
        assert ("/n" in server.znodes) == bool(expected)


@on_asyncio
async def test_addition_without_ttl_is_refused_while_a_ttl_runs() -> None:
    async with client_of(InlineServer()) as client:
        await client.counter("/n", ttl=5).add(2)

        with pytest.raises(NodeExists, match="ttl=None"):
            await client.counter("/n").add(-1)

        assert await client.counter("/n").value() == 2
        assert await read_ttl_ms(client, "/n") == 5000


@pytest.mark.parametrize("options", [{"ttl": 5}, {"ttl": None}, {}])
@on_asyncio
async def test_counter_resets_although_it_has_children(options: dict[str, Any]) -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await client.counter("/failed/ann/10.0.0.1", ttl=3600).add(1)
        await client.counter("/failed/ann", ttl=5).add(7)

        async with server.expiring_in_time():
            await anyio.sleep(6)
            counter = client.counter("/failed/ann", **options)

            assert await counter.value() == 0
            assert await counter.add(1) == (1, 0)
            assert await client.counter("/failed/ann/10.0.0.1").value() == 1
            assert await read_ttl_ms(client, "/failed/ann") == (5000 if options.get("ttl") else None)


@on_asyncio
async def test_refused_addition_leaves_the_ttl_unchanged() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await client.counter("/lasting").add(1)
        await client.counter("/expiring", ttl=5).add(1)

        for path, ttl in ("/lasting", 5), ("/expiring", None):
            with pytest.raises(LockLost):
                await client.counter(path, ttl=ttl).add(1, fence=Check("/missing"))
        await server.prune()

        assert "/lasting" in server.znodes
        assert "/expiring" not in server.znodes


@on_asyncio
async def test_ttl_is_no_way_to_delete_a_znode_that_must_stay() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await client.create("/kept", acl=NO_DELETE)
        await client.create("/kept/total", b"7")
        await client.create("/own", b"7", ephemeral=True)

        for path, error in ("/kept/total", NoAuth), ("/own", NodeExists), ("/", NodeExists):
            with pytest.raises(error):
                await client.counter(path, ttl=5).add(1)
        await server.prune()

        assert server.znodes["/kept/total"].data == server.znodes["/own"].data == b"7"


@on_asyncio
async def test_counters_work_but_keep_their_ttls_at_a_lower_feature_level() -> None:
    async with client_of(InlineServer(level=2)) as client:
        for value in 1, 2:
            assert (await client.counter("/plain").add(1)).value == value
            assert (await client.counter("/lasting", ttl=None).add(1)).value == value
            assert (await client.counter("/expiring", ttl=5).add(1)).value == value

        with pytest.raises(NodeExists):
            await client.counter("/expiring").add(1)
        for path, ttl in ("/plain", 5), ("/expiring", 60), ("/expiring", None):
            with pytest.raises(ExtensionUnavailable):
                await client.counter(path, ttl=ttl).add(1)
            assert await client.counter(path).value() == 2
