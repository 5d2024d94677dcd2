"""The stream of applied commands."""

import anyio
import pytest

from coord_client import ClientClosed, LockLost, LogTruncated
from coord_client.recipes import Applied, Log
from coord_protocol.requests import OpCode
from examples.replicated_bank import Bank, Deposit, Overdrawn, Withdraw
from tests.client.backends import on_both_backends
from tests.client.inline_server import Action, InlineServer
from tests.client.opening import client_of
from tests.client.ways import ClientWorld, in_every_way

PATH = "/bank"


@in_every_way(extensions=True)
async def test_stream_has_the_later_commands_with_their_outcomes(world: ClientWorld) -> None:
    async with world.connect() as client, client.replicated(PATH, Bank) as bank:
        await bank.submit(Deposit("ann", 1))
        stream = bank.follow("mailer")
        await bank.submit(Deposit("ann", 2))
        with pytest.raises(Overdrawn):
            await bank.submit(Withdraw("ann", 4))

        assert await anext(stream) == Applied(2, 0, Deposit("ann", 2), 3, None)
        assert isinstance((await anext(stream)).error, Overdrawn)


@on_both_backends
async def test_next_leader_continues_inside_of_an_entry_after_many_snapshots() -> None:
    async with client_of(InlineServer()) as client:
        async with client.replicated(PATH, Bank) as bank:
            stream = bank.follow("mailer")
            async with anyio.create_task_group() as tasks:
                for _ in range(5):
                    tasks.start_soon(bank.submit, Deposit("ann", 1))
            assert [(await anext(stream)).result for _ in range(3)] == [1, 2, 3]
            for _ in range(6):
                await bank.submit(Deposit("ann", 1))
                await bank.snapshot()

        async with client.replicated(PATH, Bank) as bank:
            stream = bank.follow("mailer")
            assert [(await anext(stream)).result for _ in range(9)] == list(range(3, 12))
            assert len(await client.get_children(f"{PATH}/snapshots")) <= 4

            with anyio.move_on_after(1):
                await anext(stream)
            await bank.snapshot()
            assert await Log(client, f"{PATH}/log").first() == bank.position


@on_both_backends
async def test_stream_without_a_name_reports_deleted_commands() -> None:
    async with client_of(InlineServer()) as client, client.replicated(PATH, Bank) as bank:
        stream = bank.follow()
        await bank.submit(Deposit("ann", 1))
        await bank.snapshot()
        await bank.snapshot()

        for late in (stream, bank.follow("new", after=0)):
            with pytest.raises(LogTruncated):
                await anext(late)
        assert await client.exists(f"{PATH}/consumers/new") is None


@on_both_backends
async def test_consumer_that_begins_during_a_save_keeps_its_commands_or_leaves_no_cursor() -> None:
    """The saving replica has read the cursors, and is about to truncate the log."""

    def hold_listing_of_consumers(_: OpCode, record: object) -> Action:
        return Action.HOLD if getattr(record, "path", "") == f"{PATH}/consumers" else Action.SERVE

    async def consume() -> None:
        with pytest.raises(LogTruncated):
            await anext(reader.follow("mailer", after=0))

    server = InlineServer()
    async with (
        client_of(server) as saving,
        client_of(server) as reading,
        saving.replicated(PATH, Bank) as bank,
        reading.replicated(PATH, Bank) as reader,
    ):
        await bank.submit(Deposit("ann", 1))
        await bank.snapshot()
        server.on_request = hold_listing_of_consumers
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(bank.snapshot)
            await anyio.sleep(1)
            server.on_request = lambda *_: Action.SERVE
            tasks.start_soon(consume)
            await anyio.sleep(1)
            for link in server.links:
                link.release()

        assert await reading.exists(f"{PATH}/consumers/mailer") is None


@on_both_backends
async def test_former_leader_gets_no_further_command() -> None:
    async with client_of(InlineServer()) as client, client.replicated(PATH, Bank) as bank:
        await bank.submit(Deposit("ann", 1))
        await bank.submit(Deposit("ann", 1))
        async with client.lock("/leader") as held:
            stream = bank.follow("mailer", after=0, fence=held.fence())
            await anext(stream)

        with pytest.raises(LockLost):
            await anext(stream)
        assert (await anext(bank.follow("mailer"))).position == 1


@on_both_backends
async def test_waiting_stream_ends_with_its_replica() -> None:
    async def consume() -> None:
        with pytest.raises(ClientClosed):
            await anext(bank.follow())

    async with (
        client_of(InlineServer()) as client,
        anyio.create_task_group() as tasks,
        client.replicated(PATH, Bank) as bank,
    ):
        tasks.start_soon(consume)
        await anyio.sleep(1)
