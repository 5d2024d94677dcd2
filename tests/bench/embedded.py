"""`python -m tests.bench.embedded`: measure the time from `coord.embedded()` to the first acknowledged write."""

import subprocess
import sys
import tempfile
from statistics import median

import click

from tests.bench.machine import environment_with_bytecode


@click.command()
@click.option(
    "--rounds", type=click.IntRange(1, 100), default=10, show_default=True, help="Number of processes per measurement."
)
def main(*, rounds: int) -> None:
    """Measure how long an embedded server takes from the call to its first acknowledged write.

    Measures the first server in a fresh process, which includes imports, and a second one in the same process. Prints
    medians.
    """
    for backend in ("trio", "asyncio"):
        for where in ("in memory", "on disk"):
            measured = [_measure(backend, on_disk=where == "on disk") for _ in range(rounds + 1)][1:]  # one for warm-up
            first, second = (median(column) for column in zip(*measured, strict=True))
            click.echo(f"on {backend}, {where}: first {first * 1000:.0f} ms, second {second * 1000:.1f} ms")


def _measure(backend: str, *, on_disk: bool) -> tuple[float, float]:
    with tempfile.TemporaryDirectory(prefix="coord-bench-") as directory:
        command = [sys.executable, "-m", "tests.bench.first_write", backend, *([directory] if on_disk else [])]
        printed = subprocess.run(command, env=environment_with_bytecode(), capture_output=True, text=True, check=True)
    first, second = map(float, printed.stdout.split())
    return first, second


if __name__ == "__main__":
    main()
