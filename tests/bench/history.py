"""`python -m tests.bench.history`: queries of a history with a million changes, and the server's memory."""

import re
import time
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from os.path import getsize
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import click
import trio

from coord.testing.local.cluster import LocalCluster
from coord.testing.local.ports import free_ports
from coord_client import Client, connect
from tests.bench.compare import machine
from tests.bench.machine import resident_of
from tests.docs.reader import SITE

PAGE: Final = SITE / "guarantees/performance.md"
PASSAGE: Final = re.compile(r"(?<=<!-- history -->\n\n).*?(?=\n\n<!-- end -->)", re.DOTALL)

ZNODES: Final = 1000
WRITES_PER_MULTI: Final = 100

Figures = dict[str, float]


def path_of(number: int) -> str:
    return f"/services/service-{number % ZNODES:04d}"


async def fill(client: Client, changes: int) -> int:
    """Use a lock, and then write small records to all znodes in turn. Return the zxid before the writes."""
    async with client.lock("/locks/invoices"):
        for number in range(ZNODES):
            await client.create(path_of(number), make_parents=True)
    before = client.session.last_zxid
    for first in range(0, changes, WRITES_PER_MULTI):
        transaction = client.transaction()
        for number in range(first, first + WRITES_PER_MULTI):
            record = f'{{"host": "10.0.{number % 250}.17", "port": 8443, "zone": "eu-west-1b", "generation": {number}}}'
            transaction.set(path_of(number), record.encode())
        await transaction.commit()
    return before


async def seconds_of(query: Callable[[], Awaitable[object]]) -> float:
    started = time.perf_counter()
    await query()
    return time.perf_counter() - started


async def measure(changes: int) -> Figures:
    """Fill the history of a single server, and query it."""
    with TemporaryDirectory(prefix="bench-history-") as directory:
        async with LocalCluster(Path(directory), free_ports(1), free_ports(1)) as cluster:
            await cluster.start()
            async with connect(cluster.address(1), name="benchmark") as client:
                before, history = await fill(client, changes), client.history
                versions = await history.changes(path_of(0))
                assert versions.gap is None
                assert len(versions.items) == 1 + changes // ZNODES
                return {
                    "all versions of one znode, s": await seconds_of(partial(history.changes, path_of(1))),
                    "all holders of one lock, s": await seconds_of(partial(history.holders, "/locks/invoices")),
                    "one znode before all changes, s": await seconds_of(partial(history.read, path_of(2), at=before)),
                    "files of the history, MB": sum(map(getsize, Path(directory).rglob("*.changes"))) / 1e6,
                    "memory of the server, MB": resident_of(cluster.processes[1].pid),
                }


def table(figures: Figures, changes: int) -> Iterator[str]:
    yield f"| after {changes:,} writes to {ZNODES:,} znodes | result |"
    yield "|---|--:|"
    for name, value in figures.items():
        yield f"| {name} | {value:,.2f} |" if name.endswith(", s") else f"| {name} | {value:,.0f} |"


@click.command()
@click.option("--changes", type=click.IntRange(ZNODES), default=1_000_000, show_default=True, help="Number of writes.")
@click.option("--record", is_flag=True, help="Also replace the table on the page about performance.")
def main(changes: int, *, record: bool) -> None:
    """Print the times of queries of a long history. Takes about a minute."""
    changes -= changes % ZNODES
    text = "\n".join([*table(trio.run(measure, changes), changes), "", f"One server; {machine()}."])
    click.echo(text)
    if record:
        PAGE.write_text(PASSAGE.sub(text, PAGE.read_text()))


if __name__ == "__main__":
    main()
