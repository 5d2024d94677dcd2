"""Tests of the replicated state machine. `tests.sim.programs.replication` runs it under faults."""

import itertools
import sqlite3
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, assert_type

import anyio
import pytest

from coord_client import ClientClosed, ResultLost, SessionExpired, UnknownCommand
from coord_client.recipes import Codec, Log
from coord_client.recipes.replicated import _snapshots
from coord_protocol.errors import DataInconsistency, MarshallingError, OperationTimeout, RequestTooLarge
from coord_protocol.jute import Record
from coord_protocol.requests import OpCode
from examples.replicated_bank import Bank, Deposit, Overdrawn, Withdraw
from examples.replicated_sqlite import Database, Statement, Transaction
from tests.client.backends import on_both_backends
from tests.client.inline_server import Action, InlineServer, Once
from tests.client.lost_answers import WRITES, at_every_write, cut_off_at_next_append
from tests.client.opening import client_of
from tests.client.ways import ClientWorld, in_every_way

PATH = "/app/bank"
OFTEN = 3000
"""A value of `snapshot_bytes` with which every third entry causes a snapshot."""


@dataclass
class Journal:
    """Remembers the order of all commands."""

    lines: list[str] = field(default_factory=list)

    def apply(self, line: str) -> int:
        self.lines.append(line)
        return len(self.lines)


@in_every_way(extensions=True)
async def test_submit_returns_the_result_or_raises_the_exception(world: ClientWorld) -> None:
    async with (
        world.connect() as one,
        world.connect() as two,
        one.replicated(PATH, Bank) as ours,
        two.replicated(PATH, Bank) as theirs,
    ):
        assert assert_type(await ours.submit(Deposit("ann", 5)), int) == 5
        assert await theirs.submit(Withdraw("ann", 2)) == 3
        with pytest.raises(Overdrawn, match="only 3"):
            await ours.submit(Withdraw("ann", 4))
        with pytest.raises(TypeError, match="str, not Deposit or Withdraw"):
            await ours.submit("ann")  # type: ignore[arg-type]  # mypy reports this comment if it accepts the command

        await theirs.sync()
        assert assert_type(theirs.state, Bank) == ours.query(lambda bank: Bank(dict(bank.balances))) == Bank({"ann": 3})
        assert theirs.position == 3
        with pytest.raises(TimeoutError):
            await theirs.wait(4, timeout=0.01)


@in_every_way(extensions=True)
async def test_late_process_loads_a_snapshot_when_no_other_process_is_left(world: ClientWorld) -> None:
    for number in range(1, 9):
        async with world.connect() as client, client.replicated(PATH, Bank, snapshot_bytes=OFTEN) as bank:
            assert await bank.submit(Deposit("ann", 1)) == number

    async with world.connect() as client:
        assert await world.recipes.Log(client, f"{PATH}/log").first() == 4
        assert len(await client.get_children(f"{PATH}/snapshots")) == 2


@on_both_backends
async def test_concurrent_submissions_share_an_entry() -> None:
    results: list[int] = []
    async with client_of(InlineServer()) as client, client.replicated(PATH, Bank) as bank:

        async def deposit() -> None:
            results.append(await bank.submit(Deposit("ann", 1)))

        async with anyio.create_task_group() as tasks:
            for _ in range(200):
                tasks.start_soon(deposit)

        assert sorted(results) == list(range(1, 201))
        assert bank.position <= 2


@on_both_backends
async def test_only_writer_does_not_read_its_entries_but_notices_another_writer() -> None:
    async def burst() -> None:
        for _ in range(40):
            await ours.submit(Deposit("ann", 1))

    async def other_writes() -> None:
        await Log(client, f"{PATH}/log").append(b"foreign")

    server = InlineServer()
    async with client_of(server) as client, client.replicated(PATH, Bank) as ours:
        await burst()
        assert server.count(OpCode.READ_CHANGES) <= 20

        await other_writes()
        assert await ours.submit(Deposit("ann", 1), timeout=0.01) == 41

        await burst()
        await other_writes()
        await ours.sync(timeout=0.01)

        await burst()
        await other_writes()
        await anyio.sleep(0.2)
        assert ours.position == 124


@at_every_write
async def test_command_is_applied_once_when_any_reply_is_lost(server: InlineServer) -> None:
    async with client_of(server) as client:
        async with client.replicated(PATH, Bank, snapshot_bytes=2000) as bank:
            for number in range(1, 6):
                assert await bank.submit(Deposit("ann", 1)) == number
                await anyio.sleep(5)
        async with client.replicated(PATH, Bank) as late:
            assert late.state == Bank({"ann": 5})


@pytest.mark.parametrize(("action", "kept"), [(Action.CUT_AFTER, ["unknown"]), (Action.CUT_BEFORE, [])])
async def test_replica_stays_correct_after_an_expiry_with_an_unknown_outcome(
    action: Action, kept: list[str], autojump_clock: object
) -> None:
    server = InlineServer()
    async with client_of(server) as client, client.replicated(PATH, Journal) as journal:
        await journal.submit("first")
        server.unresumable.add(client.session_id)
        server.on_request = Once(action, OpCode.MULTI)

        with pytest.raises(SessionExpired) as caught:
            await journal.submit("unknown")

        assert not caught.value.definite
        assert await journal.submit("next") == 2 + len(kept)
        await journal.snapshot(timeout=60)
        async with client.replicated(PATH, Journal) as late:
            assert late.state.lines == journal.state.lines == ["first", *kept, "next"]


@pytest.mark.parametrize("action", [pytest.param(Action.CUT_BEFORE, marks=pytest.mark.ci), Action.CUT_AFTER])
def test_crash_at_any_write_loses_nothing(action: Action, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_snapshots, "CHUNK_BYTES", 80)
    has_crashed = True

    async def story() -> None:
        nonlocal has_crashed
        server, writes, acknowledged = InlineServer(), itertools.count(), 0

        def on_request(opcode: OpCode, _: Record | None) -> Action:
            if opcode not in WRITES or next(writes) != crash_at:
                return Action.SERVE
            server.cut_off.add("doomed")
            process.cancel()
            return action

        server.on_request = on_request
        with anyio.CancelScope() as process:
            async with (
                client_of(server, name="doomed") as client,
                client.replicated(PATH, Bank, snapshot_bytes=0) as bank,
            ):
                for _ in range(3):
                    acknowledged = await bank.submit(Deposit("ann", 1))
                    await anyio.sleep(1)
        has_crashed = process.cancel_called
        server.on_request = lambda *_: Action.SERVE
        for session in server.sessions:
            server.expire(session)

        async with client_of(server) as client, client.replicated(PATH, Bank, snapshot_bytes=0) as bank:
            assert await bank.submit(Deposit("ann", 0)) in (acknowledged, acknowledged + 1)
        assert len(server.children(f"{PATH}/snapshots")) <= 2, "the next snapshot deletes unused chunks"

    for crash_at in range(100):  # noqa: B007  (`story` uses it)
        on_both_backends(story)("trio")
        if not has_crashed:
            break
    assert 20 < crash_at < 99


@on_both_backends
async def test_replica_that_was_away_loads_a_snapshot_and_reports_a_lost_result() -> None:
    server = InlineServer(history_bytes=0)  # otherwise the replica would find the deleted entries in the history
    async with (
        client_of(server, name="away", retry_timeout=600) as away,
        client_of(server) as other,
        away.replicated(PATH, Bank) as ours,
        other.replicated(PATH, Bank) as theirs,
    ):
        await ours.submit(Deposit("ann", 100))

        async def meanwhile() -> None:
            await happened.wait()
            for _ in range(2):
                await theirs.submit(Deposit("ann", 5))
                await theirs.snapshot()
            server.heal()

        await theirs.submit(Deposit("bob", 1))
        await ours.sync()
        server.cut_off.add("away")
        await theirs.submit(Deposit("bob", 1))  # so that the next entry of `ours` is not the next that it needs
        server.cut_all()
        server.cut_off.clear()
        happened = cut_off_at_next_append(server, Action.CUT_AFTER)
        server_script, waits = server.on_request, (OpCode.EXISTS, OpCode.READ_CHANGES)
        server.on_request = lambda opcode, record: (
            Action.HOLD if opcode in waits and not happened.is_set() else server_script(opcode, record)
        )
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(meanwhile)
            with pytest.raises(ResultLost, match="applied at position 4"):
                await ours.submit(Deposit("ann", 100))

        assert await ours.submit(Deposit("ann", 0)) == 210


@on_both_backends
async def test_timeout_says_whether_the_command_may_be_applied() -> None:
    server = InlineServer()
    async with client_of(server) as client, client.replicated(PATH, Journal) as journal:
        await journal.submit("first")
        server.is_silent = True
        for line, is_definite in (("sent", False), ("withdrawn", True)):
            with pytest.raises(OperationTimeout) as caught:
                await journal.submit(line, timeout=1)
            assert caught.value.definite is is_definite
        server.heal()

        await journal.submit("last")
        assert journal.state.lines == ["first", "sent", "last"]


@dataclass
class Close:
    account: str


@dataclass
class NewerBank:
    balances: dict[str, int] = field(default_factory=dict)

    def apply(self, command: Deposit | Close) -> None:
        if isinstance(command, Deposit):
            self.balances[command.account] = command.amount


@on_both_backends
async def test_replica_stops_at_an_unknown_command() -> None:
    async with client_of(InlineServer()) as client, client.replicated(PATH, NewerBank) as newer:
        with pytest.raises(UnknownCommand, match=r"position 2 .*Close"):  # noqa: PT012
            async with client.replicated(PATH, Bank) as older:
                for command in (Deposit("ann", 1), Close("ann"), Deposit("bob", 1)):
                    await newer.submit(command)
                await anyio.sleep(1)  # no method reports the error, so the end of the scope does

        assert older.position == 1
        with pytest.raises(UnknownCommand):
            async with client.replicated(PATH, Bank):
                pytest.fail("a replica that has skipped a command")


@on_both_backends
async def test_invalid_commands_never_reach_the_log() -> None:
    async with client_of(InlineServer()) as client, client.replicated(PATH, Bank) as bank:
        with pytest.raises(TypeError, match=r"Deposit\.amount has the type float"):
            await bank.submit(Deposit("ann", 1.5))  # type: ignore[arg-type]
        with pytest.raises(RequestTooLarge):
            await bank.submit(Deposit("x" * 2_000_000, 1))

        assert await bank.submit(Deposit("ann", 1)) == 1
        assert bank.position == 1


class Untyped:
    def apply(self, command: Any) -> None: ...


class NoDataclass:
    def apply(self, command: int) -> None: ...


@on_both_backends
async def test_class_that_cannot_be_replicated_is_refused_with_the_remedy() -> None:
    async with client_of(InlineServer()) as client:
        initial: Any
        for initial, remedy in (
            (Bank(), "pass the class Bank"),
            (dict, "needs a method"),
            (Untyped, "commands=Codec"),
            (NoDataclass, "snapshots=Codec"),
        ):
            with pytest.raises(TypeError, match=remedy):
                await client.replicated(PATH, initial).__aenter__()


@on_both_backends
async def test_damaged_snapshot_is_never_loaded() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        async with client.replicated(PATH, Bank, snapshot_bytes=0) as bank:
            for _ in range(2):
                await bank.submit(Deposit("ann", 1))
                await anyio.sleep(1)
        older, newer = (f"{PATH}/snapshots/{name}/0" for name in sorted(server.children(f"{PATH}/snapshots")))

        await client.set(newer, (await client.get(older)).data)
        async with client.replicated(PATH, Bank) as bank:
            assert bank.state == Bank({"ann": 2})
        await client.set(older, b"other data")
        with pytest.raises(MarshallingError, match="snapshot is damaged"):
            await client.replicated(PATH, Bank).__aenter__()


@on_both_backends
async def test_replica_cannot_be_used_after_its_scope() -> None:
    async with client_of(InlineServer()) as client:
        async with client.replicated(PATH, Bank) as bank:
            pass

        with pytest.raises(ClientClosed, match="scope of this replica has ended"):
            await bank.submit(Deposit("ann", 1))


@on_both_backends
async def test_sqlite_replica_from_a_snapshot_agrees_with_the_others() -> None:
    codec = Codec(Database.dump, Database)
    insert = Statement("INSERT INTO notes (text) VALUES (?)", ["it's\n2.0"])
    async with (
        client_of(InlineServer()) as client,
        client.replicated(PATH, Database, snapshots=codec, snapshot_bytes=0) as first,
    ):
        await first.submit(Transaction([Statement("CREATE TABLE notes (id INTEGER PRIMARY KEY, text)"), insert]))
        await anyio.sleep(1)
        async with client.replicated(PATH, Database, snapshots=codec) as late:
            for refused in ("nonsense", "CREATE VIRTUAL TABLE f USING fts5(x)", "UPDATE notes SET text = random()"):
                with pytest.raises(sqlite3.DatabaseError):
                    await late.submit(Transaction([insert, Statement(refused)]))
            for replica in (first, late, first, late):
                assert await replica.submit(Transaction([insert])) == 1

            assert late.state.select(Statement("SELECT count(*) FROM notes")) == [(5,)]


@pytest.mark.ci
def test_example_of_a_test_passes() -> None:
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:cacheprovider",
        "examples/testing/test_replicated_bank.py",
    ]

    subprocess.run(command, cwd=Path(__file__).parents[3], timeout=100, check=True)


async def test_replica_stops_if_its_log_is_deleted(autojump_clock: object) -> None:
    """Otherwise the replica would report new commands as applied, because their positions are in its past."""
    async with client_of(InlineServer()) as client, client.replicated(PATH, Bank) as bank:
        await bank.submit(Deposit("ann", 1))
        await anyio.sleep(1)
        await client.delete(PATH, recursive=True)

        with pytest.raises(DataInconsistency, match=r"the log was deleted.*restart all processes"):
            await bank.submit(Deposit("ann", 10))
