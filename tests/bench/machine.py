"""What the benchmarks need of the machine: installed software, and CPU times from Linux's /proc."""

import os
import shutil
from importlib.util import find_spec
from pathlib import Path

from coord.cli.bench.load import LoadError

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
    CPU time for `coord serve`, 0.14 s with cached bytecode). Installers compile in advance.
    """
    return {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}


def exact_cpu_of(pid: int) -> float:
    """CPU time of the running threads of a process, in seconds. `cpu_of` counts in steps of 10 ms."""
    return sum(int(file.read_text().split()[0]) for file in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def busy_seconds() -> float:
    """CPU time used on the whole machine, in seconds."""
    fields = Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:]
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(int, fields[:8])
    return (user + nice + system + irq + softirq + steal) / CLOCK_TICKS
