"""`python -m tests.bench.replicated`: measure the updates and the first load of a replicated state, in zones.

Each caller transfers money between two random accounts, again and again. All clients run in this process, on asyncio.
They are spread over the three servers, and each client has one replica.
"""

import asyncio
import json
import random
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import click

from coord.cli.bench.load import LoadError
from coord_client import Create, Draft, Replicated, connect
from coord_protocol.address import Address
from tests.bench.callers import SESSION_TIMEOUT
from tests.bench.compare import Results, machine, publish, tell
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord
from tests.bench.places import PLACES
from tests.bench.recorded.report import Figure, Report

PLACE: Final = PLACES["zones"]
NAME: Final = "coord"
RECORDS: Final = 100_000
RECORDS_PER_MULTI: Final = 1000
TICK: Final = 0.001  # seconds that the other task sleeps while a replica loads


@dataclass
class Account:
    balance: int = 0
    sent: int = 0
    """Number of transfers from this account."""


class Bank(NamedTuple):
    """The size of one measurement of transfers."""

    accounts: int
    clients: int
    callers: int
    """Number of concurrent callers of each client."""

    @property
    def figures(self) -> tuple[Figure, Figure]:
        """The figures for the results of `measure_transfers`."""
        size = f"{self.accounts:,} accounts, {self.clients} × {self.callers}"
        return Figure(f"{size}: transfers/s"), Figure(f"{size}: slowest transfer", "ms")


BANKS: Final = (Bank(10_000, 3, 1), Bank(10_000, 3, 20), Bank(2, 3, 1), Bank(2, 3, 20), Bank(2, 10, 1))


def _load_figures(records: int) -> tuple[Figure, Figure]:
    """Return the figures for the results of `measure_load`."""
    size = f"{records:,} records"
    return Figure(f"{size}: time to load", "s"), Figure(f"{size}: longest delay of another task", "ms")


def figures(banks: Sequence[Bank], records: int) -> dict[str, Figure]:
    """Return the figures of `measure` by their titles."""
    in_order = [*(figure for bank in banks for figure in bank.figures), *_load_figures(records)]
    return {figure.title: figure for figure in in_order}


FIGURES: Final = figures(BANKS, RECORDS)


@click.command(context_settings={"show_default": True})
@click.option("--rounds", type=click.IntRange(1, 20), default=3, help="Number of rounds of each measurement.")
@click.option("--duration", type=click.FloatRange(0.1, 10), default=5.0, help="Seconds per measurement of transfers.")
@click.option(
    "--data", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this file, as JSON."
)
def main(*, rounds: int, duration: float, data: Path | None) -> None:
    """Measure transfers between 10,000 accounts and between 2 accounts, and the load of 100,000 records.

    Needs Debian's package `gcc`. Takes about two minutes. The machine should have nothing else to do.
    """
    try:
        results = measure(BANKS, RECORDS, rounds, duration)
    except LoadError as error:
        raise click.ClickException(str(error)) from None
    command = f"python -m tests.bench.replicated --rounds {rounds} --duration {duration:g}"
    publish(
        Report(command, [f"Medians of {rounds} rounds.", f"{machine()}."], [NAME], results.rows(FIGURES, [NAME])), data
    )


def measure(banks: Sequence[Bank], records: int, rounds: int, duration: float) -> Results:
    """Measure the transfers of each bank, and then the load of `records` records. Raises `LoadError`."""
    results = Results()

    def add(pair: Sequence[Figure], values: Sequence[float]) -> None:
        for figure, value in zip(pair, values, strict=True):
            results.add(figure.title, NAME, value)
            tell(f"{figure.title}: {figure.shown(value)}")

    with Ensemble(Coord(), place=PLACE) as ensemble:
        ensemble.start()
        ensemble.await_all()
        addresses = ensemble.addresses
        for number, bank in enumerate(banks):
            path = f"/bank-{number}"
            asyncio.run(fill(addresses[0], path, bank.accounts))
            for _ in range(rounds):
                add(bank.figures, asyncio.run(measure_transfers(addresses, path, bank, duration)))
        asyncio.run(fill(addresses[0], "/large", records))
        for number in range(rounds):
            add(
                _load_figures(records), asyncio.run(measure_load(addresses[number % len(addresses)], "/large", records))
            )
    return results


async def fill(address: Address, path: str, accounts: int) -> None:
    """Create empty accounts. Their keys are the numbers from 0."""
    data = json.dumps(asdict(Account()), separators=(",", ":")).encode()
    async with connect(str(address), session_timeout=SESSION_TIMEOUT) as client:
        await client.create(path)
        for first in range(0, accounts, RECORDS_PER_MULTI):
            keys = range(first, min(first + RECORDS_PER_MULTI, accounts))
            await client.transaction(*(Create(f"{path}/{key}", data) for key in keys))


def transfer(source: str, target: str, draft: Draft[Account]) -> None:
    draft[source].balance -= 1
    draft[source].sent += 1
    draft[target].balance += 1


async def measure_transfers(
    addresses: Sequence[Address], path: str, bank: Bank, duration: float
) -> tuple[float, float]:
    """Return the transfers per second, and the milliseconds of the slowest transfer. Raises `LoadError`."""
    latencies: list[float] = []

    async def call(replica: Replicated[Account], end: float) -> None:
        while (called := time.perf_counter()) < end:
            source, target = random.sample(range(bank.accounts), 2)
            await replica.update(partial(transfer, str(source), str(target)))
            latencies.append(time.perf_counter() - called)

    async with AsyncExitStack() as stack:
        replicas = []
        for number in range(bank.clients):
            address = addresses[number % len(addresses)]
            client = await stack.enter_async_context(connect(str(address), session_timeout=SESSION_TIMEOUT))
            replicas.append(await stack.enter_async_context(client.replicated(path, Account)))
        earlier, began = await count_transfers(replicas[0]), time.perf_counter()
        await asyncio.gather(*(call(replica, began + duration) for replica in replicas for _ in range(bank.callers)))
        seconds = time.perf_counter() - began
        for replica in replicas:
            if (count := await count_transfers(replica) - earlier) != len(latencies):
                raise LoadError(f"{path}: a replica shows {count} transfers, but {len(latencies)} have returned")
    return len(latencies) / seconds, 1000 * max(latencies)


async def count_transfers(replica: Replicated[Account]) -> int:
    """Return the number of all transfers so far. Raises `LoadError` unless the sum of the balances is 0."""
    await replica.sync()
    accounts = list(replica.values())
    if total := sum(account.balance for account in accounts):
        raise LoadError(f"the sum of the balances is {total}, not 0")
    return sum(account.sent for account in accounts)


async def measure_load(address: Address, path: str, records: int) -> tuple[float, float]:
    """Return the seconds to open a replica, and the longest delay of another task in ms. Raises `LoadError`."""
    delays: list[float] = []
    is_loaded = False

    async def tick() -> None:
        while not is_loaded:
            due = time.perf_counter() + TICK
            await asyncio.sleep(TICK)
            delays.append(time.perf_counter() - due)

    async with connect(str(address), session_timeout=SESSION_TIMEOUT) as client:
        ticking = asyncio.create_task(tick())
        await client.sync()  # the other task starts meanwhile
        began = time.perf_counter()
        async with client.replicated(path, Account) as replica:
            seconds, is_loaded = time.perf_counter() - began, True
            await ticking
            if len(replica) != records:
                raise LoadError(f"{path}: the replica has {len(replica)} of {records} records")
    return seconds, 1000 * max(delays)


if __name__ == "__main__":
    main()
