"""Past changes, and znodes as they were at a past moment."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta
from random import Random

import anyio
import pytest

from coord.admin import Admin, DeletionReason, PastZnode
from coord.admin.history import scanning
from coord_client import (
    ACL,
    OPEN_ACL_UNSAFE,
    ApiError,
    Client,
    Create,
    Delete,
    EventType,
    ExtensionUnavailable,
    HistoryCompacted,
    NoAuth,
    NoNode,
    Set,
)
from coord_protocol.errors import NotOperator
from coord_protocol.jute import Record
from coord_protocol.paths import parent_of, split
from coord_protocol.records import Permission
from coord_protocol.requests import OpCode
from tests.client.client_world import ClientWorld, in_every_way
from tests.client.inline_server import UNREADABLE, Action, InlineServer
from tests.client.opening import client_of

LOCAL = (ACL(Permission.ALL, "ip", "127.0.0.1"),)


def state_of(server: InlineServer, root: str) -> dict[str, PastZnode]:
    found = {path: PastZnode(znode.data, znode.stat(), tuple(znode.acl)) for path, znode in server.znodes.items()}
    return exact({path: znode for path, znode in found.items() if f"{path}/".startswith(f"{root}/")})


def exact(znodes: dict[str, PastZnode]) -> dict[str, PastZnode]:
    """Leave out the field that is only a bound."""
    return {path: znode._replace(stat=znode.stat._replace(pzxid=0)) for path, znode in znodes.items()}


async def write_at_random(client: Client, rng: Random) -> None:
    def any_path() -> str:
        return "/".join(["/app", *rng.choices("ab", k=rng.randrange(4))])

    path, data = any_path(), rng.randbytes(rng.randrange(3))
    with suppress(ApiError):
        match rng.randrange(7):
            case 0 | 1:
                await client.create(path, data, make_parents=True, ephemeral=rng.random() < 0.1)
            case 2:
                await client.set(path, data)
            case 3:
                await client.set_acl(path, rng.choice([LOCAL, OPEN_ACL_UNSAFE]))
            case 4:
                await client.delete(path, recursive=rng.random() < 0.3)
            case 5:
                await client.transaction(Delete(path), Create(path, data), Create(f"{path}/a"), Set(path, b""))
            case _:
                await client.transaction(Create(f"{path}/b"), Set(any_path(), data))


@pytest.mark.ci
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 30))])
async def test_each_past_state_is_read_while_the_subtree_changes(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scanning, "STEP_ZNODES", 3)
    server, rng, states = InlineServer(), Random(seed), {}

    async def keep_writing(writer: Client) -> None:
        while True:
            await write_at_random(writer, rng)

    async with client_of(server) as client, client_of(server) as writer, anyio.create_task_group() as tasks:
        for _ in range(12):
            states[server.zxid] = state_of(server, "/app")
            for _ in range(5):
                await write_at_random(writer, rng)
        tasks.start_soon(keep_writing, writer)

        for zxid, state in states.items():
            assert exact(await Admin(client).history.read("/app", at=zxid, recursive=True, with_acls=True)) == state
            if "/app/a" in state:
                one = await Admin(client).history.read("/app/a", at=zxid, with_acls=True)
                assert exact(one) == {"/app/a": state["/app/a"]}
                names = sorted(split(path)[1] for path in state if parent_of(path) == "/app/a")
                assert await Admin(client).history.children("/app/a", at=zxid) == names
            else:
                assert await Admin(client).history.read("/app/a", at=zxid) == {}
                with pytest.raises(NoNode):
                    await Admin(client).history.children("/app/a", at=zxid)
        tasks.cancel_scope.cancel()


async def test_writes_during_the_scan_are_undone_although_their_time_is_before_the_moment() -> None:
    server = InlineServer()

    def move_a_job(opcode: OpCode, _: Record | None) -> Action:
        if opcode == OpCode.CHILDREN_PAGE and "/app/open/1" in server.znodes:
            server.remove("/app/open/1")
            server.create("/app/done/1")
        return Action.SERVE

    async with client_of(server) as client:
        await client.create("/app/open/1", make_parents=True)
        await client.create("/app/done")
        before = state_of(server, "/app")
        server.on_request = move_a_job

        # The server's clock stands still, so all changes have the same time.
        assert (
            exact(await Admin(client).history.read("/app", at=timedelta(0), recursive=True, with_acls=True)) == before
        )


async def test_null_data_and_the_root_are_read_without_the_znodes_of_the_servers() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        server.create("/null", None)
        server.create("/empty", b"")
        await Admin(client).set_policy("/empty", "reads=linearizable")
        zxid = server.zxid
        await Admin(client).clear_policy("/empty")
        await client.transaction(Set("/null", b"1"), Delete("/empty"))

        found = await Admin(client).history.read("/", at=zxid, recursive=True)

    assert list(found) == ["/", "/empty", "/null"]
    assert (found["/null"].data, found["/empty"].data, found["/empty"].acl) == (None, b"", None)


@in_every_way(extensions=True, ways=["trio", "asyncio"])
async def test_changes_have_their_authors_and_are_selected_by_moments(world: ClientWorld) -> None:
    async with world.connect(name="deploy") as client:
        first = await client.put("/config/limit", b"100", make_parents=True)
        await anyio.sleep(0.01)
        second = await client.set("/config/limit", b"200")
        await anyio.sleep(0.01)
        await client.delete("/config/limit")
        between = datetime.fromtimestamp((second.mtime + 1) / 1000, UTC)

        history = await Admin(client).history.changes("/config/limit", since=timedelta(hours=1))

        created, changed, deleted = history.items
        assert (history.gap, history.is_filtered) == (None, False)
        assert (created.type, created.path, created.old) == (EventType.CREATED, "/config/limit", None)
        assert changed.old == (b"100", first, OPEN_ACL_UNSAFE)
        assert changed.new == (b"200", second, None)
        assert round(changed.time.timestamp() * 1000) == second.mtime
        assert (deleted.new, deleted.reason, deleted.owner) == (None, DeletionReason.DELETED, None)
        assert {each.author and each.author.name for each in history.items} == {"deploy"}
        for moment in second.mzxid, changed.time, between, between.astimezone().replace(tzinfo=None):
            assert (await Admin(client).history.changes("/config/limit", since=moment)).items == [deleted]
            earlier = await Admin(client).history.changes("/config/limit", until=moment)
            assert (earlier.items, earlier.zxid) == ([created, changed], changed.zxid)
            assert (await Admin(client).history.read("/config/limit", at=moment))["/config/limit"].data == b"200"
        [newest] = (await Admin(client).history.changes("/", recursive=True, limit=1, max_data_bytes=1)).items
        assert (newest.zxid, newest.old and newest.old.data) == (deleted.zxid, b"2")
        assert (await Admin(client).history.changes("/", recursive=True, since=history.zxid)).items == []


async def test_long_history_is_read_in_pages() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        zxids = [(await client.put("/document", bytes(100_000))).mzxid for _ in range(12)]

        assert [each.zxid for each in (await Admin(client).history.changes("/document")).items] == zxids
        assert server.count(OpCode.READ_HISTORY) > 3
        assert [each.zxid for each in (await Admin(client).history.changes("/document", limit=7)).items] == zxids[-7:]


async def test_moment_in_the_future_is_refused() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        for moment in server.zxid + 1000, timedelta(minutes=-1), datetime.now(UTC), -1, timedelta.max:
            with pytest.raises(ValueError, match=r"does not belong|pass a|future"):
                await Admin(client).history.read("/", at=moment)
            with pytest.raises(ValueError, match=r"does not belong|pass a|future"):
                await Admin(client).history.holders("/", since=moment)


async def test_gap_is_reported_and_gives_no_past_state() -> None:
    server = InlineServer(has_operators=True)
    async with client_of(server) as client:
        secret = await client.put("/password", b"hunter2")
        await client.set("/password", b"")
        await Admin(client).erase_history()
        erased = client.session.last_zxid  # a keep-alive follows the erasure in the log

        history = await Admin(client).history.changes("/password")

        assert history.items == []
        assert history.gap is not None
        assert history.gap.zxid == erased
        assert (await Admin(client).history.changes("/password", since=erased)).gap is None
        for read in Admin(client).history.read, Admin(client).history.children:
            with pytest.raises(HistoryCompacted):
                await read("/password", at=secret.mzxid)


async def test_only_an_operator_erases_the_history() -> None:
    async with client_of(InlineServer()) as client:
        with pytest.raises(NotOperator):
            await Admin(client).erase_history()


async def test_hidden_change_is_reported_and_gives_no_past_subtree() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await client.create("/app", b"open")
        await client.create("/app/secret", acl=UNREADABLE)
        zxid = server.zxid
        await client.delete("/app/secret")

        assert (await Admin(client).history.changes("/app", recursive=True)).is_filtered
        assert (await Admin(client).history.read("/app", at=zxid))["/app"].data == b"open"
        with pytest.raises(NoAuth):
            await Admin(client).history.read("/app", at=zxid, recursive=True)
        with pytest.raises(NoAuth):
            await Admin(client).history.children("/app", at=zxid)


async def test_zookeeper_has_no_history() -> None:
    async with client_of(InlineServer(extensions=False)) as client:
        history = Admin(client).history
        for call in history.changes("/"), history.holders("/"), history.read("/", at=1), Admin(client).erase_history():
            with pytest.raises(ExtensionUnavailable):
                await call
