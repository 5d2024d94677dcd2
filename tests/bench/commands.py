"""`python -m tests.bench.commands`: measure short commands of `coord` and of `etcdctl`, including their start."""

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

import click

from coord.cli.bench.load import LoadError
from tests.bench.compare import Results, machine, publish
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord, Etcd
from tests.bench.machine import environment_with_bytecode, require
from tests.bench.recorded.report import Figure, Report

NAMES: Final = ["coord", "etcdctl 3.4"]
LINES: Final = {"put": "put /key value", "get": "get /key", "lock -- true": "lock /lock -- true"}
"""The arguments of each command, which are the same for both tools."""
FIGURES: Final = {
    f"{kind} {command}": Figure(f"`{command}`: {kind} time", "ms") for command in LINES for kind in ("CPU", "elapsed")
}


@click.command(context_settings={"show_default": True})
@click.option("--rounds", type=click.IntRange(min=1), default=21, help="Runs of each command.")
@click.option("--data", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this file.")
def main(*, rounds: int, data: Path | None) -> None:
    """Run each command as a new process, against a single server."""
    rows = measure(rounds).rows(FIGURES, NAMES)
    conditions = [f"One server on loopback. Medians of {rounds} rounds, tools interleaved.", f"{machine()}."]
    publish(Report(f"python -m tests.bench.commands --rounds {rounds}", conditions, NAMES, rows), data)


def measure(rounds: int) -> Results:
    """Measure the `FIGURES` for both tools."""
    require("etcdctl", "etcdctl", "etcd-client")
    results = Results()
    with Ensemble(Coord(), size=1) as ours, Ensemble(Etcd(), size=1) as theirs:
        for ensemble in ours, theirs:
            ensemble.start()
            ensemble.await_all()
        coord = [str(Path(sys.executable).with_name("coord")), f"--servers={ours.addresses[0]}"]
        etcdctl = ["etcdctl", f"--endpoints={theirs.addresses[0]}"]
        _run([*coord, "put", "--if-absent", "/key", "value"])

        for number in range(rounds + 1):
            for command, line in LINES.items():
                for name, tool in zip(NAMES, (coord, etcdctl), strict=True):
                    cpu, elapsed = _run([*tool, *line.split()])
                    if number > 0:  # the first round fills the caches
                        results.add(f"CPU {command}", name, cpu * 1000)
                        results.add(f"elapsed {command}", name, elapsed * 1000)
    return results


def _run(command: list[str]) -> tuple[float, float]:
    """Run a command. Return the CPU time of its processes and the elapsed time, in seconds."""
    began = time.perf_counter()
    process = subprocess.Popen(command, env=environment_with_bytecode(), stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise LoadError(f"`{' '.join(command)}` has ended with {process.returncode}")
    return usage.ru_utime + usage.ru_stime, time.perf_counter() - began


if __name__ == "__main__":
    main()
