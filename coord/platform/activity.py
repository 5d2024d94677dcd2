"""Measurements of what another process does, from /proc or from ps(1).

Only the CPU time and the state are known on a system without /proc, and for another user's process.
"""

import os
import select
import stat
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Final

from coord.platform import optional_module

_fcntl: Final = optional_module("fcntl")
_termios: Final = optional_module("termios")

_CPU_FIELDS: Final = slice(11, 15)  # utime, stime, cutime and cstime, among the fields of `stat` after the name
_BUSY_STATES: Final = ("R", "D", "U")  # running or waiting for a CPU; waiting for a disk, on Linux and on macOS
_PS_COMMAND: Final = ("ps", "-A", "-o", "pid=", "-o", "pgid=", "-o", "state=", "-o", "time=", "-o", "comm=")


class InputPipe(Enum):
    """State of the pipe that is a process's stdin."""

    UNREAD = auto()
    """The pipe contains data."""
    OPEN = auto()
    """The pipe is empty, and has a writer."""
    CLOSED = auto()
    """The pipe is empty, and has no writer."""


@dataclass(frozen=True, slots=True)
class Activity:
    """The state of a process, and its counters. CPU time and I/O include the children that the process has reaped."""

    name: str
    cpu_seconds: float
    is_busy: bool
    """Whether a thread is running, or is waiting for a CPU, for a disk, or for room in a pipe."""
    is_io_known: bool = False
    """Whether the system reports the process's I/O. Otherwise, both numbers of bytes are 0."""
    bytes_read: int = 0
    """Bytes from read(2) and similar calls, but not from recv(2)."""
    bytes_written: int = 0
    """Bytes for write(2) and similar calls, but not for send(2)."""
    sleeps: int = 0
    """Number of times that the process's current threads have begun to wait."""
    input_pipe: InputPipe | None = None
    """None if stdin is no pipe, or is also the stdin of the measuring process."""


def read_activity(pid: int) -> Activity | None:
    """Measure a process. Returns None if it has ended, or if the system has no /proc."""
    directory = Path(f"/proc/{pid}")
    try:
        head, _, fields = (directory / "stat").read_text(errors="replace").rpartition(")")
        threads = [_read_table(thread / "status") for thread in (directory / "task").iterdir()]
    except OSError:
        return None

    cpu_ticks = sum(map(int, fields.split()[_CPU_FIELDS]))
    io = _read_table(directory / "io")
    has_busy_thread = any(thread.get("State") in _BUSY_STATES for thread in threads)
    return Activity(
        name=head.partition("(")[2],
        cpu_seconds=cpu_ticks / os.sysconf("SC_CLK_TCK"),
        is_busy=has_busy_thread or _is_writing_to_full_pipe(directory),
        is_io_known=bool(io),
        bytes_read=int(io.get("rchar", 0)),
        bytes_written=int(io.get("wchar", 0)),
        sleeps=sum(int(thread.get("voluntary_ctxt_switches", 0)) for thread in threads),
        input_pipe=_read_input_pipe(directory),
    )


def read_group_activity(group: int, timeout: float) -> dict[int, Activity]:
    """Measure the processes of a group without /proc, and return them by id.

    The result is empty if ps is missing, fails, or needs more than `timeout` seconds.
    """
    try:
        listing = subprocess.check_output(
            _PS_COMMAND,
            stdin=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env=os.environ | {"LC_ALL": "C"},
            timeout=timeout,
        )
    except (OSError, subprocess.SubprocessError):
        return {}

    processes = {}
    for line in listing.decode(errors="replace").splitlines():
        with suppress(ValueError):  # a part of a name that contains a line break
            pid, process_group, state, cpu_time, program = line.split(maxsplit=4)
            if int(process_group) == group:
                name = os.path.basename(program)
                processes[int(pid)] = Activity(name, parse_cpu_time(cpu_time), state.startswith(_BUSY_STATES))
    return processes


def parse_cpu_time(text: str) -> float:
    """Return the seconds of a CPU time as ps prints it, on macOS or on Linux.

    >>> parse_cpu_time("61:02.25"), parse_cpu_time("1-00:01:02")
    (3662.25, 86462.0)
    """
    days, _, clock = text.rpartition("-")
    seconds = 0.0
    for part in clock.split(":"):
        seconds = seconds * 60 + float(part)
    return int(days or 0) * 86400 + seconds


def _read_table(file: Path) -> dict[str, str]:
    """Return the first word of each value in a file with lines such as `State: R (running)`; empty after an error."""
    table = {}
    with suppress(OSError):
        for line in file.read_text(errors="replace").splitlines():
            key, _, value = line.partition(":")
            table[key] = value.strip().partition(" ")[0]
    return table


def _is_writing_to_full_pipe(directory: Path) -> bool:
    try:
        return b"pipe_write" in (directory / "wchan").read_bytes()  # the kernel function in which the process waits
    except OSError:
        return False


def _read_input_pipe(directory: Path) -> InputPipe | None:
    """Look at a process's stdin, without taking data from it."""
    stdin = directory / "fd/0"
    try:
        status = stdin.stat()
        if not stat.S_ISFIFO(status.st_mode) or os.path.samestat(status, os.fstat(0)):
            return None
        pipe = os.open(stdin, os.O_RDONLY | os.O_NONBLOCK)
    except OSError:
        return None

    try:
        readable, _, _ = select.select([pipe], [], [], 0)
        if not readable:
            return InputPipe.OPEN
        unread_bytes = int.from_bytes(_fcntl.ioctl(pipe, _termios.FIONREAD, bytes(4)), sys.byteorder)
        return InputPipe.UNREAD if unread_bytes else InputPipe.CLOSED
    except OSError:  # the process has just replaced its stdin
        return None
    finally:
        os.close(pipe)
