"""`python -m tests.bench.top`: measure the CPU time that `coord top` uses while it watches a busy cluster."""

import os
import pty
import subprocess
import sys
import tempfile
import termios
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from typing import Final

import click
import psutil
import trio

from coord.testing.local.cluster import running
from coord.testing.local.processes import end
from coord_client import Client, connect

COLUMNS: Final = 120
LINES: Final = 40
WORK: Final = 0.02  # seconds for which a short lock is held


@click.command(context_settings={"show_default": True})
@click.option("--held", type=click.IntRange(0), default=2000, help="Number of locks that stay held.")
@click.option("--rate", type=click.FloatRange(1), default=300.0, help="Short locks per second.")
@click.option("--duration", type=click.FloatRange(0.1), default=20.0, help="Seconds of the measurement.")
def main(*, held: int, rate: float, duration: float) -> None:
    """Print the share of one core that `coord top` uses. The machine should have nothing else to do."""
    share = trio.run(measure, held, rate, duration)
    click.echo(f"coord top uses {share:.1%} of a core with {held:,} held locks and {rate:g} locks/s")


async def measure(held: int, rate: float, duration: float) -> float:
    """Return the CPU time of `coord top` as a share of `duration`, after a warm-up of half that time."""
    with tempfile.TemporaryDirectory(prefix="coord-top-") as directory:
        async with running(Path(directory)) as cluster, connect(cluster.servers) as client:
            for number in range(held):
                await client.lock(f"/held/{number}").acquire()

            async with run_top(cluster.servers) as top, trio.open_nursery() as nursery:
                nursery.start_soon(take_short_locks, client, rate)
                await trio.sleep(duration / 2)
                before = sum(top.cpu_times()[:2])
                await trio.sleep(duration)
                used: float = sum(top.cpu_times()[:2]) - before
                nursery.cancel_scope.cancel()
    return used / duration


async def take_short_locks(client: Client, rate: float) -> None:
    async def work(account: int) -> None:
        async with client.lock(f"/accounts/{account}"):
            await trio.sleep(WORK)

    started_at = trio.current_time()
    async with trio.open_nursery() as nursery:
        for number in count():
            await trio.sleep_until(started_at + number / rate)
            nursery.start_soon(work, number % 1000)


@asynccontextmanager
async def run_top(servers: str) -> AsyncIterator[psutil.Process]:
    """Run `coord top` on a pseudo-terminal whose output is discarded."""
    user_end, program_end = pty.openpty()
    termios.tcsetwinsize(program_end, (LINES, COLUMNS))
    process = await trio.lowlevel.open_process(
        [sys.executable, "-m", "coord", "top", "--servers", servers],
        stdin=program_end,
        stdout=program_end,
        env=os.environ | {"TERM": "xterm-256color"},
    )
    reader = await trio.lowlevel.open_process(["cat"], stdin=user_end, stdout=subprocess.DEVNULL)
    try:
        yield psutil.Process(process.pid)
        if process.returncode is not None:
            raise click.ClickException(f"coord top has exited with {process.returncode}")
    finally:
        await end([process, reader])
        os.close(user_end)
        os.close(program_end)


if __name__ == "__main__":
    main()
