"""`python -m tests.bench.large_state`: how long a large replicated state delays the other tasks of its process.

A *writer* grows a state to 500,000 small records, and then saves a snapshot while it submits further commands. A
*follower* runs all the time. A *newcomer* loads the snapshot at the end. Each replica has a process of its own, and
holds a lock. The command fails if a process loses its lock or its session.

The processor time of a wait is the part that the replica causes. It is meaningful on a busy machine too. The
longest waits are the full collections of Python's garbage collector, which visit each record.
"""

import asyncio
import gc
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from typing import NamedTuple

import click

from coord_client import connect
from coord_client.recipes import Replicated
from tests.bench.compare import machine
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord
from tests.bench.replicated import replicas

GOAL = 0.25  # seconds that another task waits at most
TICK = 0.001  # seconds that the other task sleeps
SUBMIT_PAUSE = 0.05  # seconds between two commands during a snapshot
RECORDS_PER_COMMAND = 500


@dataclass
class Account:
    name: str
    balance: int
    tags: list[str] = field(default_factory=list)


@dataclass
class Bank:
    accounts: dict[str, Account] = field(default_factory=dict)

    def apply(self, accounts: list[Account]) -> None:
        self.accounts.update((account.name, account) for account in accounts)


@dataclass
class Longest:
    """The longest times in one phase, in seconds."""

    wait: float = 0.0
    processor_time: float = 0.0
    submit: float = 0.0


class Row(NamedTuple):
    phase: str
    replica: str
    seconds: float
    longest: Longest


class Process:
    """One replica, with a method for each phase."""

    _bank: Replicated[Bank]

    def __init__(self, records: int) -> None:
        self._records = records
        self._longest = Longest()

    async def serve(self, pipe: Connection, address: str, name: str) -> None:
        """Run each phase that the pipe names. Answer with the longest times since the last answer."""

        async def load() -> None:
            self._bank = await stack.enter_async_context(client.replicated("/bank", Bank))

        phases: dict[str, Callable[[], Awaitable[None]]]
        phases = {"load": load, "grow": self._grow, "save": self._save, "follow": self._follow}
        async with connect(address) as client, client.lock(f"/locks/{name}"), AsyncExitStack() as stack:
            stack.callback(asyncio.create_task(self._tick()).cancel)
            pipe.send(True)
            while True:
                await phases[await asyncio.to_thread(pipe.recv)]()
                await asyncio.sleep(2 * TICK)  # the other task records the last step
                pipe.send(self._longest)
                self._longest = Longest()

    async def _tick(self) -> None:
        while True:
            wall, processor = time.monotonic(), time.thread_time()
            await asyncio.sleep(TICK)
            self._longest.wait = max(self._longest.wait, time.monotonic() - wall - TICK)
            self._longest.processor_time = max(self._longest.processor_time, time.thread_time() - processor)

    async def _submit(self, numbers: range) -> None:
        accounts, begin = [Account(f"account {number}", number) for number in numbers], time.monotonic()
        await self._bank.submit(accounts)
        self._longest.submit = max(self._longest.submit, time.monotonic() - begin)

    async def _grow(self) -> None:
        for start in range(0, self._records, RECORDS_PER_COMMAND):
            await self._submit(range(start, min(start + RECORDS_PER_COMMAND, self._records)))

    async def _save(self) -> None:
        saving = asyncio.create_task(self._bank.snapshot())
        while not saving.done():
            await self._submit(range(1))
            await asyncio.sleep(SUBMIT_PAUSE)
        await saving

    async def _follow(self) -> None:
        await self._bank.sync()
        assert len(self._bank.state.accounts) == self._records


def serve(pipe: Connection, address: str, name: str, records: int, full_collections: bool) -> None:
    if not full_collections:
        gc.set_threshold(700, 10, 1_000_000)
    asyncio.run(Process(records).serve(pipe, address, name))


def measure(records: int, *, full_collections: bool = True) -> Iterator[Row]:
    """Run all phases. Raises `EOFError` or `OSError` if a process fails."""

    def run(name: str, phase: str) -> Row:
        begin, pipe = time.monotonic(), pipes[names.index(name)]
        pipe.send(phase)
        longest = pipe.recv()
        return Row(phase, name, time.monotonic() - begin, longest)

    names = "writer", "follower", "newcomer"
    with Ensemble(Coord(), 1) as ensemble:
        ensemble.start()
        arguments = [(str(ensemble.addresses[0]), name, records, full_collections) for name in names]
        with replicas(serve, arguments) as pipes:
            run("writer", "load")
            run("follower", "load")
            for phase in ("grow", "save"):
                yield (row := run("writer", phase))
                yield run("follower", "follow")._replace(phase=phase, seconds=row.seconds)
            yield run("newcomer", "load")
            for name in names:
                run(name, "follow")


@click.command()
@click.option("--records", type=click.IntRange(1), default=500_000, show_default=True, help="Size of the state.")
@click.option("--full-collections/--no-full-collections", default=True, help="Setting of the garbage collector.")
def main(*, records: int, full_collections: bool) -> None:
    """Measure how long a large replicated state delays other tasks."""
    click.echo("| phase | replica | duration | longest wait of another task | its processor time | longest submit |")
    click.echo("|---|---|---|---|---|---|")
    for phase, replica, seconds, longest in measure(records, full_collections=full_collections):
        wait = f"{longest.wait:.3f} s{' (missed)' if longest.wait > GOAL else ''}"
        submit = f"{longest.submit:.2f} s" if longest.submit else "–"
        click.echo(f"| {phase} | {replica} | {seconds:.1f} s | {wait} | {longest.processor_time:.3f} s | {submit} |")
    click.echo(f"\n{records:,} records; no lock was lost; the goal for a wait is {GOAL} s; {machine()}.")


if __name__ == "__main__":
    main()
