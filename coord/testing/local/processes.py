"""Child processes: start them detached from the terminal, read their output by line, and end them in any state.

Children run in a separate process group, so that only this process receives a Ctrl-C. They therefore also miss a signal
that kills this process, so each group has a watchdog process that then kills the group.
"""

import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from types import MappingProxyType
from typing import Final

import trio

STOP_TIMEOUT: Final = 5.0  # seconds for a clean stop; a leader takes up to one second to transfer leadership

# Not `die_with_parent`: it needs Linux, and acts when the thread ends in which trio has started the child. Not a thread
# in the child, which may be suspended.
WATCHDOG: Final = """
import os, signal, sys, time
signal.signal(signal.SIGHUP, signal.SIG_IGN)  # the kernel sends it to an orphaned group that has a suspended process
while os.getppid() == int(sys.argv[1]):
    time.sleep(0.2)
os.killpg(0, signal.SIGKILL)
"""


@asynccontextmanager
async def open_process_group() -> AsyncIterator[int]:
    """Yield the id of a new process group, which is killed if this process dies within the scope."""
    command = [sys.executable, "-I", "-S", "-c", WATCHDOG, str(os.getpid())]
    watchdog = await open_process(command, subprocess.DEVNULL, group=0)
    try:
        yield watchdog.pid
    finally:
        watchdog.kill()  # it ignores SIGTERM if this process does
        await end([watchdog])


async def open_process(
    command: Sequence[str], output: int, environment: Mapping[str, str] = MappingProxyType({}), *, group: int
) -> trio.Process:
    """Start a process whose output goes to `output`. `environment` is added to this process's environment.

    `group` comes from `open_process_group`, or is 0 for a new group without a watchdog.
    """
    return await trio.lowlevel.open_process(
        command,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=subprocess.STDOUT,
        process_group=group,
        env={**os.environ, "PYTHONUNBUFFERED": "1", **environment},
    )


async def lines_of(stream: trio.abc.ReceiveStream) -> AsyncIterator[str]:
    """Yield the lines that a process prints, without newlines, including an unfinished last line."""
    rest = b""
    async for data in stream:
        *lines, rest = (rest + data).split(b"\n")
        for line in lines:
            yield line.decode(errors="replace")
    if rest:
        yield rest.decode(errors="replace")


async def end(processes: Iterable[trio.Process]) -> None:
    """Stop the processes, including suspended ones, and wait until all have ended. The call cannot be cancelled.

    Each process gets SIGTERM, and SIGKILL if it still runs after `STOP_TIMEOUT`.
    """
    alive = [process for process in processes if process.poll() is None]
    with trio.CancelScope(shield=True):
        for process in alive:
            process.send_signal(signal.SIGTERM)
            process.send_signal(signal.SIGCONT)
        with trio.move_on_after(STOP_TIMEOUT):
            for process in alive:
                await process.wait()
        for process in alive:
            process.kill()
            await process.wait()
