"""`coord acl set --recursive` and the paths of locks, in virtual time."""

from typing import Any

import pytest
import trio

import coord
from coord.cli.znodes.subtree_acl import SubtreeAclChange
from coord.core.state.znodes.acl import digest_of
from coord_client import ACL, Client

NEW = (ACL(31, "digest", digest_of(b"shop:new")),)
AUTH = [("digest", "shop:new")]
SCANS = 60  # seconds in which the servers delete a few levels of idle paths


async def change_acls(client: Client) -> None:
    await SubtreeAclChange("/shop", NEW, -1, None, (("digest", NEW[0].id),)).run(client)


async def test_paths_of_released_locks_vanish_and_all_else_gets_the_acl() -> None:
    async with coord.simulated(servers=1) as world:
        client = await world.connect(auth=AUTH)
        for path in "/shop", "/shop/emptied", "/shop/emptied/child":
            await client.create(path)
        await client.delete("/shop/emptied/child")
        async with client.lock("/shop/orders/7/lock"):
            pass

        async with client.lock("/shop/held"):
            await change_acls(client)
            await trio.sleep(SCANS)

            assert sorted(await client.get_children("/shop")) == ["emptied", "held"]
            for path in "/shop/emptied", "/shop/held":
                assert tuple((await client.get_acl(path))[0]) == NEW


async def test_automatic_parents_that_hold_a_value_stay() -> None:
    async with coord.simulated(servers=1) as world:
        client = await world.connect(auth=AUTH)
        await client.create("/shop")
        for name in "counted", "written":
            async with client.lock(f"/shop/{name}/lock"):
                pass
            await client.delete(f"/shop/{name}/lock")
        counter = client.counter("/shop/counted")
        assert await counter.value() == 0
        await counter.add(3)
        await client.set("/shop/written", b"mine")

        await change_acls(client)

        assert (await counter.value(), (await client.get("/shop/written")).data) == (3, b"mine")


async def test_path_of_a_lock_that_is_released_during_the_change_vanishes(monkeypatch: pytest.MonkeyPatch) -> None:
    async with coord.simulated(servers=1) as world:
        client = await world.connect(auth=AUTH)
        for path in "/shop", "/shop/orders":
            await client.create(path)
        set_acl = Client.set_acl

        async def lock_first(self: Client, path: str, *arguments: Any) -> Any:
            if path == "/shop":
                async with client.lock("/shop/late"):
                    pass
            return await set_acl(self, path, *arguments)

        monkeypatch.setattr(Client, "set_acl", lock_first)
        await change_acls(client)
        await trio.sleep(SCANS)

        assert await client.get_children("/shop") == ["orders"]
