"""Tests of `examples/replicated_bank.py`: a refused transfer changes nothing, and each transfer counts once.

With coord installed, run in this folder:

    pip install pytest pytest-trio
    pytest test_replicated_bank.py --coord-seeds 20
"""

import pytest
import trio

import coord
from coord_client import Client
from examples.replicated_bank import Account, Overdrawn, deposit, transfer

CLIENTS = 3
TRANSFERS_PER_CLIENT = 20
TOTAL = CLIENTS * TRANSFERS_PER_CLIENT  # all the money in the bank; each transfer moves 1


@pytest.mark.trio
async def test_refused_transfer_changes_nothing(coord_world: coord.SimulatedWorld) -> None:
    client = await coord_world.connect()
    async with client.replicated("/bank", Account) as accounts:
        await accounts.update(lambda draft: deposit(draft, "ann", 5))

        with pytest.raises(Overdrawn):
            await accounts.update(lambda draft: transfer(draft, "ann", "bob", 6))

        await accounts.sync()
        assert dict(accounts.items()) == {"ann": Account(5)}


async def pay_bob(client: Client, balances: list[int]) -> None:
    async with client.replicated("/bank", Account) as accounts:
        for _ in range(TRANSFERS_PER_CLIENT):
            balance = await accounts.update(lambda draft: transfer(draft, "ann", "bob", 1))
            balances.append(balance)
            assert sum(account.balance for account in accounts.values()) == TOTAL


@pytest.mark.trio
async def test_each_transfer_counts_once(coord_world: coord.SimulatedWorld) -> None:
    clients = [await coord_world.connect() for _ in range(CLIENTS)]
    observer = await coord_world.connect()
    balances: list[int] = []
    async with observer.replicated("/bank", Account) as accounts:
        await accounts.set("ann", Account(TOTAL))
        async with trio.open_nursery() as nursery:
            for client in clients:
                coord_world.delay(client, 0.05)  # so that a request is under way when the connection breaks
                nursery.start_soon(pay_bob, client, balances)
            for _ in range(8):
                await trio.sleep(coord_world.random.uniform(0.3, 0.6))
                coord_world.drop(coord_world.random.choice(clients))
            coord_world.kill_leader()

        await accounts.sync()
        assert sorted(balances) == list(range(TOTAL))
        assert dict(accounts.items()) == {"ann": Account(0), "bob": Account(TOTAL)}
