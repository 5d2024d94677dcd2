"""Tests of the replicated state machine. `tests.sim.programs.replication` runs it under faults."""

import itertools
import re
import sqlite3
import subprocess
import sys
from collections import defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any, assert_type
from uuid import UUID

import anyio
import pytest

from coord_client import ClientClosed, ResultLost, StateDiverged, UnknownCommand, UnsupportedState
from coord_client.recipes import Codec, Log
from coord_client.recipes.replicated import _snapshots, _typed
from coord_protocol.errors import DataInconsistency, MarshallingError, OperationTimeout, RequestTooLarge
from coord_protocol.jute import Record
from coord_protocol.requests import OpCode
from examples.replicated_bank import Bank, Deposit, Overdrawn, Withdraw
from examples.replicated_sqlite import Database, Statement, Transaction
from tests.client.backends import on_both_backends
from tests.client.inline_server import Action, InlineServer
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


@in_every_way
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
        with pytest.raises(TypeError, match="takes Deposit or Withdraw, not str"):
            await ours.submit("ann")  # type: ignore[arg-type]  # mypy reports this comment if it accepts the command

        await theirs.sync()
        assert assert_type(theirs.state, Bank) == ours.query(lambda bank: Bank(dict(bank.balances))) == Bank({"ann": 3})
        assert theirs.position == 3


@in_every_way
async def test_late_process_loads_a_snapshot_when_no_other_process_is_left(world: ClientWorld) -> None:
    for number in range(1, 9):
        async with world.connect() as client, client.replicated(PATH, Bank, snapshot_bytes=OFTEN) as bank:
            assert await bank.submit(Deposit("ann", 1)) == number

    async with world.connect() as client:
        assert await world.recipes.Log(client, f"{PATH}/log").first() == 4
        assert len(await client.get_children(f"{PATH}/snapshots")) == 1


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


@at_every_write
async def test_command_is_applied_once_when_any_reply_is_lost(server: InlineServer) -> None:
    async with client_of(server) as client:
        async with client.replicated(PATH, Bank, snapshot_bytes=2000) as bank:
            for number in range(1, 6):
                assert await bank.submit(Deposit("ann", 1)) == number
                await anyio.sleep(5)
        async with client.replicated(PATH, Bank) as late:
            assert late.state == Bank({"ann": 5})


@pytest.mark.parametrize("action", [Action.CUT_BEFORE, Action.CUT_AFTER])
def test_crash_at_any_write_loses_nothing(action: Action, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_snapshots, "CHUNK_BYTES", 12)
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
        assert len(server.children(f"{PATH}/snapshots")) == 1, "the next snapshot deletes unused chunks"

    for crash_at in range(100):  # noqa: B007  (`story` uses it)
        on_both_backends(story)("trio")
        if not has_crashed:
            break
    assert 20 < crash_at < 99


@on_both_backends
async def test_replica_that_was_away_loads_a_snapshot_and_reports_a_lost_result() -> None:
    server = InlineServer(history_bytes=0)  # otherwise the replica would find the deleted entries in the history
    async with (
        client_of(server, name="away") as away,
        client_of(server) as other,
        away.replicated(PATH, Bank) as ours,
        other.replicated(PATH, Bank, snapshot_bytes=OFTEN) as theirs,
    ):
        await ours.submit(Deposit("ann", 100))

        async def meanwhile() -> None:
            await happened.wait()
            for _ in range(10):
                await theirs.submit(Deposit("ann", 1))
                await anyio.sleep(0.1)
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
class Dice:
    total: int = 0
    throws = itertools.count(1)  # shared by the replicas, so that each gets another number

    def apply(self, is_random: bool) -> None:
        self.total += next(self.throws) if is_random else 1


@on_both_backends
async def test_apply_that_is_not_deterministic_is_reported_with_its_position() -> None:
    async with client_of(InlineServer()) as client:
        async with client.replicated(PATH, Dice) as ours, client.replicated(PATH, Dice) as theirs:
            for is_random in (False, False, True, False):
                await ours.submit(is_random)

            with pytest.raises(StateDiverged, match="at position 3, and was equal at position 2"):
                await theirs.sync()
            with pytest.raises(StateDiverged):
                _ = theirs.state
            with pytest.raises(StateDiverged, match="at position 3"):  # before this replica could save a snapshot
                await ours.wait(99)

        with pytest.raises(StateDiverged, match="at position 3"):
            await client.replicated(PATH, Dice).__aenter__()
        async with client.replicated(PATH, Dice, version=1) as restarted:
            await restarted.submit(False)


@dataclass
class Shape:
    name: str


@dataclass
class Circle(Shape):
    radius: int


@dataclass
class Careless:
    """Each command makes a change that JSON with these annotations does not keep."""

    count: int = 0
    shapes: list[Shape] = field(default_factory=list)
    anything: dict[Any, Any] = field(default_factory=dict)
    totals: dict[str, int] = field(default_factory=dict)
    recent: deque[int] = field(default_factory=deque)
    grid: dict[tuple[int, int], int] = field(default_factory=dict)

    def apply(self, name: str) -> None:
        if name in MISTAKES:
            setattr(self, name, MISTAKES[name][0])


MISTAKES: dict[str, tuple[object, str]] = {
    "count": (2.5, "Careless.count changes from float to int"),
    "shapes": ([Circle("c", 3)], "Careless.shapes[0] changes from Circle to Shape"),
    "anything": ({1: 2}, "Careless.anything[1] is lost"),
    "totals": (defaultdict(int), "Careless.totals changes from defaultdict to dict"),
    "recent": (deque(maxlen=2), "Careless.recent.maxlen changes from int"),
    "grid": ({(1, 2): 3}, "keys must be"),
    "no_field": ([], "Careless.no_field is lost"),
}


@pytest.mark.parametrize("mistake", MISTAKES)
@pytest.mark.parametrize("earlier_commands", [0, 4], ids=["among the first entries", "before a snapshot"])
def test_state_that_a_snapshot_would_change_stops_the_replica(mistake: str, earlier_commands: int) -> None:
    async def story() -> None:
        async with client_of(InlineServer()) as client:
            with pytest.raises(UnsupportedState, match=re.escape(MISTAKES[mistake][1])):  # noqa: PT012
                async with client.replicated(PATH, Careless, snapshot_bytes=5000) as careless:
                    for name in [*["harmless"] * earlier_commands, mistake]:
                        await careless.submit(name)

            assert not await client.exists(f"{PATH}/snapshots") or not await client.get_children(f"{PATH}/snapshots")

    on_both_backends(story)("trio")


class Colour(Enum):
    RED = "red"


@dataclass(slots=True)
class ManyTypes:
    amount: Decimal = Decimal("1.10")
    when: datetime = datetime(2026, 1, 2, tzinfo=UTC)
    raw: bytes = b"\xff"
    colour: Colour | None = Colour.RED
    rate: float = 0
    pair: tuple[int, str] = (1, "a")
    shapes: dict[int, list[Shape]] = field(default_factory=lambda: {1: [Shape("a")]})
    tags: set[str] = field(default_factory=lambda: {"a", "b"})

    def apply(self, command: int) -> None: ...


@on_both_backends
async def test_state_may_have_the_documented_types() -> None:
    async with client_of(InlineServer()) as client, client.replicated(PATH, ManyTypes) as replica:
        await replica.submit(1)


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
        with pytest.raises(UnknownCommand, match=r"position 2 .*not Close.*upgrade"):  # noqa: PT012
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
        amount: Any
        for amount, complaint in (
            (1.5, "Deposit.amount changes from float to int"),
            ("many", "cannot encode and decode"),
        ):
            with pytest.raises(TypeError, match=complaint):
                await bank.submit(Deposit("ann", amount))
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
            with pytest.raises((TypeError, UnsupportedState), match=remedy):
                await client.replicated(PATH, initial).__aenter__()


def test_equal_states_have_equal_bytes() -> None:
    @dataclass
    class State:
        numbers: set[int]
        frozen: frozenset[int]
        rates: dict[int, float]

    encode, decode = _typed.codec_for_state(State)
    one, other = State({0, 8}, frozenset([0, 8]), {1: 0}), State({8, 0}, frozenset([8, 0]), {1: 0.0})

    assert encode(one) == encode(other) == encode(decode(encode(one)))


@on_both_backends
async def test_damaged_snapshot_is_never_loaded() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        async with client.replicated(PATH, Bank, snapshot_bytes=0) as bank:
            await bank.submit(Deposit("ann", 1))
        chunk = f"{PATH}/snapshots/{server.children(f'{PATH}/snapshots')[0]}/0"
        await client.set(chunk, (await client.get(chunk)).data.replace(b"1", b"9"))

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


@dataclass
class Padding:
    text: str = ""

    def apply(self, megabytes: int) -> None:
        self.text += "0123456789" * 100_000 * megabytes


@pytest.mark.ci
@in_every_way(ways=["trio"])
async def test_state_of_50_megabytes_is_restored(world: ClientWorld) -> None:
    async with world.connect() as client:
        async with client.replicated(PATH, Padding, snapshot_bytes=0) as first:
            await first.submit(50)
        await Log(client, f"{PATH}/log").truncate(2)

        async with client.replicated(PATH, Padding) as late:
            assert len(late.state.text) == 50_000_000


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


@pytest.mark.parametrize("extensions", [True, False], ids=["coord", "zookeeper"])
async def test_replica_stops_if_its_log_is_deleted(extensions: bool, autojump_clock: object) -> None:
    """Otherwise the replica would report new commands as applied, because their positions are in its past."""
    async with client_of(InlineServer(extensions=extensions)) as client, client.replicated(PATH, Bank) as bank:
        await bank.submit(Deposit("ann", 1))
        await anyio.sleep(1)
        await client.delete(PATH, recursive=True)

        with pytest.raises(DataInconsistency, match=r"the log was deleted.*restart all processes"):
            await bank.submit(Deposit("ann", 10))


@dataclass
class Tagged:
    tag: UUID


@dataclass
class Timed:
    duration: timedelta


@on_both_backends
async def test_uuid_is_supported_and_another_type_names_the_remedy() -> None:
    @dataclass
    class Tags:
        def apply(self, command: Tagged) -> UUID:
            return command.tag

    @dataclass
    class Times:
        def apply(self, command: Timed) -> None: ...

    async with client_of(InlineServer()) as client:
        async with client.replicated(PATH, Tags) as tags:
            assert await tags.submit(Tagged(UUID(int=7))) == UUID(int=7)
            with pytest.raises(OperationTimeout):
                await tags.wait(tags.position + 1, timeout=5)
        with pytest.raises(TypeError, match=r"timedelta.*commands=Codec"):
            async with client.replicated("/times", Times) as times:  # cattrs before 25.1 fails only at the first use
                await times.submit(Timed(timedelta(1)))
