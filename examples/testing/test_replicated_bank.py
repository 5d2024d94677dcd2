"""Tests of `examples/replicated_bank.py`: it is deterministic, and faults neither lose nor repeat a deposit.

python -m pytest examples/testing/test_replicated_bank.py --coord-seeds 20
"""

import pytest
import trio

import coord
from coord_client import Client
from coord_client.testing import check_state_machine
from examples.replicated_bank import Bank, Deposit, Withdraw


def test_all_replicas_compute_the_same() -> None:
    bank = check_state_machine(Bank, [Deposit("ann", 5), Withdraw("bob", 1000), Withdraw("ann", 2)])

    assert bank.balances == {"ann": 3}


async def deposit(client: Client, balances: list[int]) -> None:
    async with client.replicated("/bank", Bank) as bank:
        for _ in range(20):
            balances.append(await bank.submit(Deposit("ann", 1)))


@pytest.mark.trio
async def test_each_deposit_counts_once(coord_world: coord.SimulatedWorld) -> None:
    clients = [await coord_world.connect() for _ in range(3)]
    balances: list[int] = []
    async with trio.open_nursery() as nursery:
        for client in clients:
            coord_world.delay(client, 0.05)  # so that a request is under way when the connection breaks
            nursery.start_soon(deposit, client, balances)
        for _ in range(8):
            await trio.sleep(coord_world.random.uniform(0.3, 0.6))
            coord_world.drop(coord_world.random.choice(clients))
        coord_world.kill_leader()

    assert sorted(balances) == list(range(1, 61))
    async with (await coord_world.connect()).replicated("/bank", Bank) as bank:
        assert bank.state.balances == {"ann": 60}
