"""Releases of one program run side by side, and none of them drops data."""

from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Any

import pytest

from coord_client import StateDiverged, UnknownCommand, UnknownState
from tests.client.backends import on_asyncio, on_both_backends
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of

PATH = "/bank"


@dataclass
class Open:
    name: str
    gift: int = 5


@dataclass
class Account:
    balance: int
    limit: int = 100


@dataclass
class Bank:
    accounts: dict[str, Account] = field(default_factory=dict)
    opened: int = 0

    def apply(self, command: Open) -> None:
        self.accounts[command.name] = Account(command.gift)
        self.opened += 1


class Currency(Enum):
    EUR = 1
    USD = 2


@dataclass
class Options:
    currency: Currency = Currency.EUR
    cards: list[str] = field(default_factory=list)


@dataclass
class OpenAccount:
    """`Open` with new names, another default, and a new field."""

    __stored_as__ = "Open"
    owner: str = field(metadata={"stored_as": "name"})
    options: Options = field(default_factory=Options)
    gift: int = 7


@dataclass
class Reset:
    pass


@dataclass
class NewAccount:
    cents: int = field(metadata={"stored_as": "balance"})
    options: Options = field(default_factory=Options)
    limit: int = 100


@dataclass
class NewBank:
    opened: int = 0
    frozen: list[str] = field(default_factory=list)
    accounts: dict[str, NewAccount] = field(default_factory=dict)

    def apply(self, command: OpenAccount | Reset) -> None:
        if isinstance(command, Reset):
            self.accounts = {name: replace(each, options=Options()) for name, each in self.accounts.items()}
        else:
            self.accounts[command.owner] = NewAccount(command.gift, command.options)
            self.opened += 1


@pytest.mark.parametrize("saver", [0, 1], ids=["snapshot of the old release", "snapshot of the new release"])
@on_asyncio
async def test_added_renamed_and_reordered_fields_allow_a_rollback(saver: int) -> None:
    async with client_of(InlineServer()) as client:
        async with client.replicated(PATH, Bank) as old, client.replicated(PATH, NewBank) as new:
            await old.submit(Open("ann"))
            await new.submit(OpenAccount("bob"))
            await (old, new)[saver].snapshot()

        async with client.replicated(PATH, Bank) as old, client.replicated(PATH, NewBank) as new:
            assert old.state == Bank({"ann": Account(5), "bob": Account(7)}, 2)
            assert new.state == NewBank(2, [], {"ann": NewAccount(5), "bob": NewAccount(7)})


@on_both_backends
async def test_old_release_is_refused_until_the_new_field_and_command_are_retired() -> None:
    async with client_of(InlineServer()) as client, client.replicated(PATH, NewBank) as new:
        await new.submit(OpenAccount("ann", Options(Currency.USD)))
        with pytest.raises(UnknownCommand, match=r"Open\.options"):
            await client.replicated(PATH, Bank).__aenter__()

        await new.snapshot()
        with pytest.raises(UnknownState, match=r"Account\.options"):
            await client.replicated(PATH, Bank).__aenter__()

        await new.submit(Reset())
        await new.snapshot()
        async with client.replicated(PATH, Bank) as old:
            assert old.state == Bank({"ann": Account(7)}, 1)


@dataclass
class GenerousAccount:
    balance: int
    limit: int = 200


@dataclass
class GenerousBank:
    accounts: dict[str, GenerousAccount] = field(default_factory=dict)
    opened: int = 0

    def apply(self, command: Open) -> None: ...


@on_both_backends
async def test_changed_default_needs_a_higher_version_and_changes_no_stored_value() -> None:
    async with client_of(InlineServer()) as client:
        async with client.replicated(PATH, Bank) as old:
            await old.submit(Open("ann"))
            await old.snapshot()

        with pytest.raises(StateDiverged, match=r"default of accounts\.limit"):
            await client.replicated(PATH, GenerousBank).__aenter__()
        async with client.replicated(PATH, GenerousBank, version=1) as new:
            assert new.state.accounts["ann"].limit == 100


@dataclass
class CountingBank(Bank):
    gifts: int = 0

    def apply(self, command: Open) -> None:
        super().apply(command)
        self.gifts += command.gift


@dataclass
class WiderBank:
    accounts: dict[str, Reset | Account] = field(default_factory=dict)
    opened: int = 0

    apply = Bank.apply


@on_both_backends
async def test_union_may_grow_but_old_commands_may_not_fill_a_new_field() -> None:
    async with client_of(InlineServer()) as client:
        async with client.replicated(PATH, Bank) as old:
            await old.submit(Open("ann"))

        wider: Any
        async with client.replicated(PATH, WiderBank) as wider:
            assert wider.state.accounts == {"ann": Account(5)}
        with pytest.raises(StateDiverged, match="gifts"):
            await client.replicated(PATH, CountingBank).__aenter__()


@on_both_backends
async def test_factory_that_reads_the_date_is_not_a_changed_default() -> None:
    today = "Monday"

    @dataclass
    class Stamp:
        day: str = field(default_factory=lambda: today)

    @dataclass
    class Note:
        stamp: Stamp = field(default_factory=Stamp)

    @dataclass
    class Diary:
        notes: list[Note] = field(default_factory=list)

        def apply(self, note: Note) -> None:
            self.notes.append(note)

    async with client_of(InlineServer()) as client, client.replicated(PATH, Diary) as first:
        await first.submit(Note())
        await first.snapshot()
        today = "Tuesday"

        async with client.replicated(PATH, Diary) as second:
            assert second.state.notes == [Note(Stamp("Monday"))]
