"""Child processes: start them detached from the terminal, read their output by line, and end them in any state.

Each child is started in its own Unix session, so that only this process receives a Ctrl-C. Processes are ended by
process id.
"""

import os
import signal
import subprocess
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Final

import trio

STOP_TIMEOUT: Final = 5.0  # seconds for a clean stop; a leader takes up to one second to transfer leadership


async def open_process(
    command: Sequence[str], output: int, environment: Mapping[str, str] = MappingProxyType({})
) -> trio.Process:
    """Start a process whose output goes to `output`. `environment` is added to this process's environment."""
    return await trio.lowlevel.open_process(
        command,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=subprocess.STDOUT,
        start_new_session=True,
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
