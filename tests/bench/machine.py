"""Processor time and memory of the machine and of processes, from Linux's /proc."""

import os
import shutil
from importlib.util import find_spec
from pathlib import Path

from coord.cli.bench.load import LoadError
from tests.platform.processes import PROC

CLOCK_TICKS = os.sysconf("SC_CLK_TCK")


def require(program: str, what: str, packages: str) -> None:
    """Raise `LoadError` if the program or file does not exist."""
    if shutil.which(program) is None and not Path(program).exists():
        raise LoadError(f"{what} is not installed ({program} is missing): apt-get install {packages}")


def require_module(name: str, package: str) -> None:
    """Raise `LoadError` if the Python module does not exist."""
    if find_spec(name) is None:
        raise LoadError(f"{name} is not installed: pip install {package}")


def environment_with_bytecode() -> dict[str, str]:
    """Our environment, with Python's bytecode cache enabled.

    Without the cache each process would compile all its imports, which takes twice as long as to start (0.30 s of
    processor time for `coord serve`, 0.14 s with cached bytecode). Installers compile in advance.
    """
    return {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}


def cpu_of(pid: int) -> float:
    """Processor time of a process with all its threads, in seconds; 0 if it has ended."""
    try:
        fields = Path(PROC, f"{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return 0.0
    return (int(fields[11]) + int(fields[12])) / CLOCK_TICKS


def exact_cpu_of(pid: int) -> float:
    """Processor time of the running threads of a process, in seconds. `cpu_of` counts in steps of 10 ms."""
    return sum(int(file.read_text().split()[0]) for file in Path(PROC, f"{pid}/task").glob("*/schedstat")) / 1e9


def busy_seconds() -> float:
    """Processor time used on the whole machine, in seconds."""
    fields = Path(PROC, "stat").read_text().split("\n", 1)[0].split()[1:]
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(int, fields[:8])
    return (user + nice + system + irq + softirq + steal) / CLOCK_TICKS


def resident_of(pid: int) -> float:
    """Resident memory of a process in megabytes."""
    for line in Path(PROC, f"{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) / 1024
    return 0.0


def children_of(pid: int) -> list[int]:
    """Return the ids of the processes that the main thread of a process has started, oldest first."""
    return list(map(int, Path(PROC, f"{pid}/task/{pid}/children").read_text().split()))
