"""Commands that tests run under `coord lock` and `coord elect`, and the files that they write for the tests.

    beats      the current time every few milliseconds, as long as the command runs
    started    the time of each start
    tokens     the fencing token of each start
    violations the name of a command that ran at the same time as another

All times are from CLOCK_MONOTONIC, so they can be compared between processes.
"""

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from tests.cli.commands import Shell, numbers_in
from tests.platform.processes import is_alive
from tests.waiting import wait_until

# The command's program, run as a child of a shell, like the programs of a script. With "deaf" it ignores SIGTERM.
WORKER = """
import fcntl, os, signal, sys, time
directory, name, is_deaf = sys.argv[1], sys.argv[2], sys.argv[3] == "deaf"
if is_deaf:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
def note(file, what):
    with open(f"{directory}/{file}", "a") as out:
        out.write(f"{what}\\n")
witness = os.open(f"{directory}/witness", os.O_CREAT | os.O_RDWR)
try:
    fcntl.flock(witness, fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError:
    note("violations", name)
note(f"started-{name}", time.monotonic())
note("tokens", os.environ["COORD_LOCK_TOKEN"])
note(f"pid-{name}", os.getpid())
beats = open(f"{directory}/beats-{name}", "a", buffering=1)
while True:
    beats.write(f"{time.monotonic()}\\n")
    time.sleep(0.005)
"""


class Holder:
    """A running `coord lock` or `coord elect`, whose command runs until it is stopped."""

    def __init__(self, directory: Path, name: str, process: subprocess.Popen[bytes]) -> None:
        self.process = process
        self._directory = directory
        self._name = name

    @property
    def started(self) -> list[float]:
        """Times at which its command was started."""
        return numbers_in(self._directory / f"started-{self._name}")

    @property
    def last_beat(self) -> float:
        """Time at which its command last ran."""
        return numbers_in(self._directory / f"beats-{self._name}")[-1]

    @property
    def worker(self) -> int:
        """Process id of the worker, which is a child of the command."""
        return int(numbers_in(self._directory / f"pid-{self._name}")[-1])

    def wait_started(self, times: int = 1) -> None:
        wait_until(lambda: len(numbers_in(self._directory / f"pid-{self._name}")) >= times)

    def wait_stopped(self) -> None:
        wait_until(lambda: not is_alive(self.worker))


@contextmanager
def holding(
    shell: Shell, directory: Path, name: str, *arguments: str, is_deaf: bool = False, **options: Any
) -> Iterator[Holder]:
    """Start `coord …arguments -- WORKER`. Its remaining processes are killed at the end."""
    python = shlex.quote(sys.executable)
    script = f'{python} -c "$WORKER" "{directory}" {name} {"deaf" if is_deaf else "-"} & wait; wait'
    process = shell.start(
        *arguments, "--", "sh", "-c", f"trap '' TERM; {script}" if is_deaf else script,
        env=shell.environment | {"WORKER": WORKER}, **options,
    )  # fmt: skip
    with process:
        try:
            yield Holder(directory, name, process)
        finally:
            process.send_signal(signal.SIGCONT)
            process.kill()
            for pid in numbers_in(directory / f"pid-{name}"):
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)


def violations(directory: Path) -> list[str]:
    """Names of the commands that ran at the same time as another."""
    file = directory / "violations"
    return file.read_text().split() if file.exists() else []
