"""`coord replicated`."""

import json
import sys
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum
from typing import Any, assert_type

import pytest

from coord_client.recipes.log._layout import Layout
from coord_client.recipes.replicated._batches import ID_BYTES, NO_CHECKPOINT, Batch
from coord_client.sync import Client, connect
from coord_client.sync.recipes import Log
from coord_protocol.errors import CommandAborted, UnknownCommand, UnknownState
from tests.cli.commands import Shell

pytestmark = pytest.mark.e2e


@dataclass
class Old:
    total: int = 0

    def apply(self, command: int) -> int:
        self.total += command or sys.exit()
        return self.total


@dataclass
class New:
    total: int = 0
    note: str = ""

    def apply(self, command: int | str) -> None:
        if isinstance(command, str):
            self.note = command
        else:
            self.total += command


class Unit(Enum):
    EURO = 1


@dataclass(frozen=True)
class Price:
    amount: Decimal
    unit: Unit = Unit.EURO


@dataclass
class Item:
    price: Price
    similar: "deque[Item]" = field(default_factory=lambda: deque(maxlen=2))


@dataclass
class Shop:
    items: dict[str, Item] = field(default_factory=dict)
    odd: dict[tuple[bytes], float] = field(default_factory=lambda: {(b"\xff",): float("inf")})

    def apply(self, command: Price) -> None:
        item = self.items[str(command.amount)] = Item(command)
        item.similar.append(item)


@pytest.fixture
def client(coord_address: str) -> Iterator[Client]:
    with connect(coord_address) as client:
        yield client


@pytest.fixture
def shell(coord_address: str) -> Shell:
    return Shell(coord_address)


def skip(shell: Shell, arguments: str) -> int:
    return shell.ask("replicated", "skip", "/m", *arguments.split()).code


def state_of(client: Client, release: type) -> Any:
    with client.replicated("/m", release) as replica:
        return replica.state


def test_show_prints_defaults_and_cycles_without_the_classes(client: Client, shell: Shell) -> None:
    with client.replicated("/m", Shop) as shop:
        shop.submit(Price(Decimal(1)))
        shop.submit(Price(Decimal(2)))
        shop.snapshot()
    foreign = Log(client, "/m/log").append(b"hello")

    shown = shell.ask("replicated", "show", "/m").document

    price = {"$class": "Price", "amount": {"$Decimal": "2"}, "unit": "Unit.EURO"}
    state = shown["snapshot"]["state"]
    assert state["items"]["2"] == {"$class": "Item", "price": price, "similar": [{"$same_as": ["items", "2"]}]}
    assert state["odd"] == {"$pairs": [[[{"$base64": "/w=="}], {"$float": "inf"}]]}
    assert shown["commands"][1] == {"position": 2, "offset": 0, "skipped": False, "command": price}
    assert shown["foreign_entries"] == [{"position": foreign, "data": {"$text": "hello"}}]
    assert shown["verdict"]["position"] == shown["snapshot"]["position"]
    assert [shell.ask("replicated", "show", path).code for path in ("/", "/missing")] == [1, 1]


def test_show_prints_the_progress_of_a_consumer_in_a_thread(client: Client, shell: Shell) -> None:
    with client.replicated("/m", Old) as old:
        stream = old.follow("mailer")
        old.submit(5)
        old.submit(2)
        assert assert_type(next(stream).command, int) == 5
        assert assert_type(next(iter(stream)).result, int | None) == 7

    assert shell.ask("replicated", "show", "/m").document["consumers"] == {"mailer": {"position": 2, "offset": 0}}


@pytest.mark.parametrize("heads", [b"\xff", b"1 .. 1 -", b"1 a %d -" % 10**30])
def test_show_survives_hostile_data(heads: bytes, client: Client, shell: Shell) -> None:
    doubling = {f"C{level}": dict.fromkeys("ab", ([[f"C{level + 1}"]], [[0, 0]])) for level in range(50)}
    commands = [
        "",
        "\x1b[2J",
        "[" * 10_000,
        '{"shapes":[]}\n[["ref",3]]',
        '{"shapes":[]}\n[["dict",2],' + '["tuple",1],' * 5000 + "1,1]",
        json.dumps({"shapes": [["C0"]], "defaults": doubling}) + "\n[[0,0]]",
    ]
    log = Log(client, "/m/log")
    client.delete(Layout(log.path).entry_at(log.append(b"")))
    log.append(Batch(bytes(ID_BYTES), NO_CHECKPOINT, [each.encode() for each in commands]).encode())
    for name, data in {"snapshots": heads, "snapshots/a/0": b"", "consumers/a": b"?", "checkpoint": b"[1]"}.items():
        client.create(f"/m/{name}", data, make_parents=True)

    shown = shell.ask("replicated", "show", "/m").document

    assert [each["command"] for each in shown["commands"]] == [{"$text": each} for each in commands]
    assert len(shown["problems"]) == 3


def test_replicas_start_after_the_skip_of_a_command_that_exits(client: Client, shell: Shell) -> None:
    with client.replicated("/m", Old) as old:
        old.submit(5)
        with pytest.raises(CommandAborted, match="skip /m 2 0"):
            old.submit(0)
    assert [skip(shell, each) for each in ("2 0", "2 0 --dry-run", "2 1 -y", "3 0 -y")] == [2, 0, 1, 1]
    with pytest.raises(CommandAborted):
        state_of(client, Old)

    assert [skip(shell, "2 0 -y") for _ in range(2)] == [0, 0]

    with client.replicated("/m", Old) as old:
        assert old.submit(1) == 6


@pytest.mark.parametrize("has_snapshots", [False, True])
def test_skip_allows_a_rollback_and_can_be_undone(has_snapshots: bool, client: Client, shell: Shell) -> None:
    with client.replicated("/m", New) as new:
        new.submit(5)
        if has_snapshots:
            new.snapshot()
    with client.replicated("/m", New) as new:
        new.submit("new")
        arguments = f"{new.position} 0 -y"
        new.submit(2)
        if has_snapshots:
            new.snapshot()
        assert skip(shell, arguments) == 1
    with pytest.raises(UnknownState if has_snapshots else UnknownCommand):
        state_of(client, Old)

    assert skip(shell, arguments) == 0
    with client.replicated("/m", Old) as old:
        assert old.submit(1) == 8
        old.snapshot()

    assert skip(shell, f"{arguments} --undo") == 0
    assert state_of(client, New) == New(8, "new")


def test_skip_refuses_a_command_that_each_snapshot_contains(client: Client, shell: Shell) -> None:
    with client.replicated("/m", Old) as old:
        old.submit(5)
        old.snapshot()
        old.snapshot()

    assert skip(shell, "1 0 -y") == 1
    assert state_of(client, Old) == Old(5)


@pytest.mark.ci
def test_skip_refuses_if_a_replica_starts_before_the_confirmation(client: Client, shell: Shell) -> None:
    with client.replicated("/m", Old) as old:
        old.submit(5)

    with shell.on_terminal("replicated", "skip", "/m", "1", "0") as terminal:
        terminal.until_shown("[y/N]")
        with client.replicated("/m", Old):
            terminal.type("y\n")
            assert terminal.wait() == 1
