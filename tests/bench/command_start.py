"""`python -m tests.bench.command_start`: measure `coord get` from the start of its process to the end."""

import resource
import subprocess
import sys
import time
from statistics import median

import click

import coord
from tests.bench.machine import environment_with_bytecode


@click.command()
@click.option("--rounds", type=click.IntRange(1, 1000), default=20, show_default=True, help="Number of processes.")
def main(*, rounds: int) -> None:
    """Print the median times of `coord get` with a server in memory."""
    with coord.embedded() as server:
        measured = [_measure(server.address) for _ in range(rounds + 1)][1:]  # the first one compiles the modules
    elapsed, processor = (median(column) for column in zip(*measured, strict=True))
    click.echo(f"coord get: {elapsed * 1000:.0f} ms, of which processor time {processor * 1000:.0f} ms")


def _measure(address: str) -> tuple[float, float]:
    command = [sys.executable, "-m", "coord", "get", "/", "--servers", address]
    began, used = time.monotonic(), _processor_time()
    subprocess.run(command, env=environment_with_bytecode(), stdout=subprocess.DEVNULL, check=True)
    return time.monotonic() - began, _processor_time() - used


def _processor_time() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


if __name__ == "__main__":
    main()
