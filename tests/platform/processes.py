"""Facts about processes, on Linux and on macOS."""

import sys
from contextlib import suppress

import psutil

if sys.platform == "linux":
    psutil.PROCFS_PATH = "//proc"  # the same directory: `--without-linux` hides only the usual spelling


def is_alive(pid: int) -> bool:
    """Return whether the process runs. A zombie does not."""
    try:
        return bool(psutil.Process(pid).status() != psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return False


def children_of(pid: int) -> list[int]:
    """Return the ids of a process's children, the oldest first."""
    return [child.pid for child in sorted(psutil.Process(pid).children(), key=psutil.Process.create_time)]


def processes_with(variable: str, value: str) -> list[int]:
    """Return the ids of the running processes whose environment has this value."""
    found = []
    for pid in psutil.pids():
        with suppress(psutil.Error, OSError):
            if psutil.Process(pid).environ().get(variable) == value:
                found.append(pid)
    return found


def cpu_of(pid: int) -> float:
    """Return the CPU time of a process with all its threads, in seconds; 0 if it has ended."""
    try:
        times = psutil.Process(pid).cpu_times()
    except psutil.NoSuchProcess:
        return 0.0
    return float(times.user + times.system)


def resident_of(pid: int) -> float:
    """Return the resident memory of a process in megabytes."""
    return int(psutil.Process(pid).memory_info().rss) / 2**20
