"""`python -m tests.bench.history`: measure how much of the history a lock takes, and how fast its summary is read.

Each lock has a path of its own, as in a service with per-account locks. Its directory is created and cleaned up, which
is part of its cost.
"""

import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import anyio
import click

import coord
from coord.admin import Admin
from coord.core.config import HistorySettings
from coord.server.storage.history_files import HISTORY_NAME
from coord_client import connect
from coord_client._runtime.concurrency import for_each

RATES: Final = (1, 10, 100, 300, 1000)  # locks per second
CLIENT_NAME: Final = "payments-7d9c5b6f4-x2x7q:4711"  # a pod's host name and a process id
CLEANUP_TIMEOUT: Final = 600  # seconds

# The peak memory in `getrusage` would include that of this process, which contains the server.
_MEASURED_COMMAND: Final = """
import atexit, pathlib, re, sys, time
from coord.cli import main

def report():
    peak_kib = re.search(r"VmHWM:\\s+(\\d+)", pathlib.Path("/proc/self/status").read_text())[1]
    print(f"{time.process_time():.1f} s of CPU time, {int(peak_kib) // 1024} MiB of memory", file=sys.stderr)

atexit.register(report)
main()
"""


@click.command(context_settings={"show_default": True})
@click.option("--locks", type=click.IntRange(100, 1_000_000), default=10_000, help="Number of locks to take.")
def main(*, locks: int) -> None:
    """Take short locks on one server, and print the size and the reach of its history. Needs Linux."""
    with TemporaryDirectory() as directory, coord.embedded(directory) as server:
        bytes_per_lock = anyio.run(measure_bytes_per_lock, server.address, Path(directory), locks)
        click.echo(f"{bytes_per_lock:.0f} bytes of history per lock\n")
        click.echo("\n".join(format_reach_table(bytes_per_lock)))

        started = time.monotonic()
        arguments = ["history", "/", "--recursive", "--servers", server.address]
        ended = subprocess.run([sys.executable, "-c", _MEASURED_COMMAND, *arguments], capture_output=True, check=True)
        seconds = time.monotonic() - started
    click.echo(f"\nsummary of {locks:,} locks: {seconds:.1f} s, {ended.stderr.decode().strip()}")


async def measure_bytes_per_lock(servers: str, data: Path, locks: int) -> float:
    """Take locks on a new server with the data directory `data`, and return the size of its history per lock."""
    async with connect(servers, name=CLIENT_NAME, session_timeout=30) as client:

        async def take_lock(number: int) -> None:
            async with client.lock(f"/accounts/{number:08d}"):
                pass

        await client.create("/accounts")
        await for_each(range(locks), take_lock)
        with anyio.fail_after(CLEANUP_TIMEOUT):
            while (stat := await client.exists("/accounts")) and stat.num_children:
                await anyio.sleep(0.5)
        await Admin(client).snapshot()  # writes the changes that are still in memory

    return sum(file.stat().st_size for file in (data / HISTORY_NAME).iterdir()) / locks


def format_reach_table(bytes_per_lock: float) -> Iterator[str]:
    """Yield the lines of a table with the reach of the history at the default settings."""
    settings = HistorySettings()
    yield "| locks per second | reach of the history |"
    yield "|--:|--:|"
    for rate in RATES:
        hours = min(settings.max_bytes / bytes_per_lock / rate, settings.max_age) / 3600
        if hours >= 48:
            yield f"| {rate:,} | {hours / 24:.0f} days |"
        elif hours >= 1.5:
            yield f"| {rate:,} | {hours:.0f} hours |"
        else:
            yield f"| {rate:,} | {hours * 60:.0f} minutes |"


if __name__ == "__main__":
    main()
