"""Tests of receipts: a transaction is applied once, and the caller knows the outcome or that it is unknown."""

import anyio
import pytest
from msgspec.structs import replace

from coord_client import READ_ACL_UNSAFE, Check, Client, Create, NoAuth, Set
from coord_client._operations.receipts import RECEIPTS
from coord_protocol.errors import BadVersion, ConnectionLost, CoordError, NoNode, SessionExpired
from coord_protocol.requests import OpCode
from tests.client.backends import on_both_backends
from tests.client.inline_server import Action, InlineServer, Once
from tests.client.lost_answers import at_every_write
from tests.client.opening import client_of
from tests.client.ways import ClientWorld, in_every_way

ITEM = Create("/item-", sequence=True)


def items(server: InlineServer) -> list[str]:
    """Znodes that the transactions created."""
    return [name for name in server.children("/") if name.startswith("item-")]


@at_every_write
async def test_transaction_is_applied_once_when_any_reply_is_lost(server: InlineServer) -> None:
    """Another client deletes the created znode at once, so that the tree does not show whether it was created."""
    async with client_of(server) as client:
        for _ in range(3):
            await client.receipts.commit(ITEM)

    assert len(items(server)) == 3


@on_both_backends
async def test_receipts_are_reused_and_one_exists_per_concurrent_caller() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        for _ in range(5):
            await client.receipts.commit(ITEM)
        assert len(server.children(RECEIPTS)) == 1

        async with anyio.create_task_group() as tasks:
            for _ in range(5):
                tasks.start_soon(client.receipts.commit, ITEM)
        assert len(server.children(RECEIPTS)) == 5

    assert len(items(server)) == 10
    assert server.children(RECEIPTS) == []


@on_both_backends
async def test_receipt_is_replaced_before_its_version_overflows() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await client.receipts.commit(ITEM)
        (receipt,) = client.receipts._idle
        receipt.version = 2**31 - 2
        server.replace(receipt.path, replace(server.znodes[receipt.path], version=receipt.version, body=None))

        for _ in range(3):
            await client.receipts.commit(ITEM)

    assert len(items(server)) == 4


@on_both_backends
async def test_failed_transaction_names_the_operation_and_keeps_receipt_usable() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await client.create("/a")

        with pytest.raises(BadVersion) as refused:
            await client.receipts.commit(ITEM, Set("/a", b"", version=7))
        assert refused.value.op_index == 1
        with pytest.raises(NoNode) as refused_too:
            await client.receipts.commit(Check("/missing"))
        assert refused_too.value.op_index == 0
        await client.receipts.commit(ITEM)

        assert len(items(server)) == 1
        assert len(server.children(RECEIPTS)) == 1


@on_both_backends
async def test_receipt_of_cancelled_writer_is_read_before_reuse() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await client.receipts.commit(ITEM)
        server.on_request = Once(Action.HOLD, OpCode.MULTI)
        with anyio.move_on_after(1.0):
            await client.receipts.commit(ITEM)
        server.links[-1].release()

        await client.receipts.commit(ITEM)

        assert len(items(server)) == 3
        assert len(server.children(RECEIPTS)) == 1


@on_both_backends
async def test_outcome_is_unknown_when_session_expires_before_reply() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await client.receipts.commit(ITEM)

        def expire(opcode: OpCode, _: object) -> Action:
            if opcode != OpCode.MULTI:
                return Action.SERVE
            server.on_request = lambda opcode, record: Action.SERVE
            server.unresumable.add(client.session_id)
            return Action.CUT_AFTER

        server.on_request = expire
        with pytest.raises(SessionExpired) as unknown:
            await client.receipts.commit(ITEM)

        assert not unknown.value.definite
        await client.receipts.commit(ITEM)
        assert len(items(server)) == 3


@on_both_backends
async def test_only_sent_transaction_has_unknown_outcome() -> None:
    server = InlineServer()

    async def error_of(client: Client) -> CoordError:
        with pytest.raises(ConnectionLost) as lost:
            await client.receipts.commit(ITEM)
        return lost.value

    async with client_of(server, retry_timeout=2.0) as client:
        await client.receipts.commit(ITEM)

        def cut_for_good(opcode: OpCode, _: object) -> Action:
            if opcode != OpCode.MULTI:
                return Action.SERVE
            server.is_reachable = False
            return Action.CUT_AFTER

        server.on_request = cut_for_good
        assert not (await error_of(client)).definite
        assert (await error_of(client)).definite


@on_both_backends
async def test_receipt_changed_by_another_client_raises_error() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await client.receipts.commit(ITEM)
        (name,) = server.children(RECEIPTS)
        await client.set(f"{RECEIPTS}/{name}", b"touched")

        with pytest.raises(CoordError, match="another client wrote"):
            await client.receipts.commit(ITEM)
        await client.receipts.commit(ITEM)

        assert len(items(server)) == 2


@in_every_way(ways=["trio"])
async def test_recipes_need_no_permission_on_the_root(world: ClientWorld) -> None:
    async with world.connect() as client:
        for path in ("/teams/ours", "/visits", "/mails"):
            await client.ensure_path(path)
        for path in ("/", "/teams"):
            await client.set_acl(path, READ_ACL_UNSAFE)
        with pytest.raises(NoAuth, match="must create a receipt"):
            await world.recipes.Queue(client, "/mails").put(b"1")

        queue = world.recipes.Queue(client, "/teams/ours/new/mails")
        await queue.put(b"1")
        assert await queue.get() == b"1"
        assert await client.get_children(queue.path) == []
    async with world.connect() as client:
        assert await client.get_children("/teams/ours") == ["new"]
        assert await world.recipes.Counter(client, "/visits").add(1) == (1, 0)


async def test_deleted_receipt_is_replaced() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        for _ in range(3):
            await client.receipts.commit(ITEM)
            (name,) = server.children(RECEIPTS)
            await client.delete(f"{RECEIPTS}/{name}")

    assert len(items(server)) == 3


async def test_receipt_deleted_after_a_lost_reply_causes_one_error_and_no_repetition() -> None:
    server = InlineServer()

    async def commit() -> None:
        with pytest.raises(CoordError, match="deleted our receipt") as unknown:
            await client.receipts.commit(ITEM)
        assert not unknown.value.definite

    async with client_of(server) as client, client_of(server) as other:
        await client.receipts.commit(ITEM)
        server.on_request, server.is_reachable = Once(Action.CUT_AFTER, OpCode.MULTI), False
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(commit)
            await anyio.wait_all_tasks_blocked()
            await other.delete(f"{RECEIPTS}/{server.children(RECEIPTS)[0]}")
            server.is_reachable = True
        await client.receipts.commit(ITEM)

    assert len(items(server)) == 3
