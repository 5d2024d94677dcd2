"""Tests of the party: all clients see the members, and a member stays one after session expiry."""

import anyio
import pytest

from coord_client.recipes import Member, Party
from coord_protocol.errors import BadArguments
from coord_protocol.requests import OpCode
from tests.client.backends import on_both_backends
from tests.client.inline_server import InlineServer
from tests.client.lost_answers import at_every_write
from tests.client.opening import client_of, cut
from tests.client.strangers import in_thread, kazoo_of
from tests.client.ways import ClientWorld, in_every_way

PATH = "/a/party"


def names(members: frozenset[Member]) -> list[str]:
    """Names of the members, sorted."""
    return sorted(member.name for member in members)


@in_every_way
async def test_watch_members_shows_joins_and_leaves(world: ClientWorld) -> None:
    async with world.connect(name="one") as one, world.connect() as two:
        ours, theirs = world.recipes.Party(one, PATH), world.recipes.Party(two, PATH, name="two")
        assert await ours.members() == frozenset()
        with anyio.fail_after(10):
            async with ours.watch_members() as views:
                assert await anext(views) == frozenset()
                async with theirs.join() as member:
                    assert await anext(views) == {member}
                    async with ours.join():
                        assert names(await anext(views)) == ["one", "two"]
                        assert names(await theirs.members()) == ["one", "two"]
                    assert names(await anext(views)) == ["two"]
                assert await anext(views) == frozenset()


@in_every_way
async def test_several_members_may_have_the_same_name(world: ClientWorld) -> None:
    async with world.connect(name="w") as client:
        for shallow in (False, True):
            party = world.recipes.Party(client, f"{PATH}-{shallow}", shallow=shallow)
            async with party.join() as first, party.join() as second:
                assert first != second
                assert names(await party.members()) == ["w", "w"]


@in_every_way
async def test_party_works_with_kazoo(world: ClientWorld) -> None:
    """Tests both of kazoo's layouts."""
    async with world.connect() as client, kazoo_of(world) as kazoo:
        for path, shallow, kind in (("/deep", False, kazoo.Party), ("/shallow", True, kazoo.ShallowParty)):
            ours = world.recipes.Party(client, path, name="o-u-r-s", shallow=shallow)
            theirs = kind(path, "their-s")
            with anyio.fail_after(10):
                async with ours.watch_members() as views, ours.join():
                    while names(await anext(views)) != ["o-u-r-s"]:
                        pass
                    await in_thread(theirs.join)
                    assert names(await anext(views)) == ["o-u-r-s", "their-s"]
                    assert sorted(await in_thread(lambda theirs=theirs: list(theirs))) == ["o-u-r-s", "their-s"]
                    assert await in_thread(theirs.leave)
                    assert names(await anext(views)) == ["o-u-r-s"]
            assert await in_thread(lambda theirs=theirs: list(theirs)) == []


@at_every_write
async def test_member_exists_once_when_any_reply_is_lost(server: InlineServer) -> None:
    async with client_of(server, name="w") as client:
        for shallow in (False, True):
            async with Party(client, PATH, shallow=shallow).join():
                assert len(server.children(PATH)) == 1
            await anyio.sleep(5.0)
            assert server.children(PATH) == []


@on_both_backends
async def test_member_joins_again_in_next_session() -> None:
    """The znode has the same name again. Watching clients see the member disappear and return; its body continues."""
    server = InlineServer()
    seen: list[list[str]] = []

    async def watch() -> None:
        async with Party(other, PATH).watch_members() as views:
            async for members in views:
                seen.append(names(members))

    async with client_of(server, name="a") as client, client_of(server, name="b") as other:
        async with anyio.create_task_group() as tasks, Party(client, PATH).join() as member:
            tasks.start_soon(watch)
            await anyio.sleep(1.0)
            for _ in range(2):
                server.expire(client.session_id)
                await anyio.sleep(5.0)
                assert await Party(client, PATH).members() == {member}
            tasks.cancel_scope.cancel()
        assert server.children(PATH) == []

    assert seen == [["a"], [], ["a"], [], ["a"]]


@on_both_backends
async def test_member_that_leaves_during_session_loss_does_not_return() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        async with Party(client, PATH).join():
            server.is_reachable = False
            server.expire(client.session_id)
            await anyio.sleep(1.0)
        server.is_reachable = True
        await anyio.sleep(5.0)

        assert server.children(PATH) == []


@on_both_backends
async def test_member_that_leaves_while_disconnected_is_removed_after_reconnect() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        async with Party(client, PATH).join():
            server.is_reachable = False
            cut(server, client)
            await anyio.sleep(1.0)
        assert len(server.children(PATH)) == 1

        server.is_reachable = True
        await anyio.sleep(5.0)

        assert server.children(PATH) == []


@on_both_backends
async def test_watch_members_continues_after_reconnect_and_session_expiry() -> None:
    server = InlineServer()
    async with (
        client_of(server, name="a") as client,
        client_of(server, name="b") as other,
        Party(client, PATH).watch_members() as views,
    ):
        assert await anext(views) == frozenset()
        cut(server, client)
        async with Party(other, PATH).join() as member:
            assert await anext(views) == {member}
            server.expire(client.session_id)
        assert await anext(views) == frozenset()


@on_both_backends
async def test_watch_members_reads_each_member_once() -> None:
    server = InlineServer()
    async with client_of(server) as client, client_of(server, name="b") as other:
        party = Party(other, PATH)
        async with party.join(), party.join(), Party(client, PATH).watch_members() as views:
            await anext(views)
            before = server.count(OpCode.GET_DATA)
            async with party.join():
                assert len(await anext(views)) == 3

            # One read by the new member, of its own znode, and one by the watching client.
            assert server.count(OpCode.GET_DATA) - before == 2


@on_both_backends
async def test_shallow_party_refuses_name_invalid_in_path() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        with pytest.raises(BadArguments):
            await Party(client, PATH, name="a/b", shallow=True).join().__aenter__()
        async with Party(client, PATH, name="a/b").join() as member:
            assert await Party(client, PATH).members() == {member}
