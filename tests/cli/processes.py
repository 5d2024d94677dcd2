"""`coord` as a process: its output, its exit code, and the processes that it leaves behind."""

import os
import signal
import subprocess
import sys
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import trio

from coord.testing.local.processes import lines_of
from tests.platform.processes import processes_with

TEST_TIMEOUT = 60.0  # seconds; reached only by a failing test
MARK = "COORD_TEST_MARK"


class Command:
    """A started command."""

    def __init__(self, process: trio.Process, mark: str) -> None:
        self.process = process
        self.printed: list[str] = []
        self._mark = mark

    async def until_printed(self, text: str) -> None:
        with self._fail_after(TEST_TIMEOUT, f"it prints {text!r}"):
            while not any(text in line for line in self.printed):
                assert self.process.poll() is None, "\n".join(["it has ended:", *self.printed])
                await trio.sleep(0.02)

    async def interrupt(self) -> int:
        """Send SIGINT, as Ctrl-C does, and return the exit code."""
        self.process.send_signal(signal.SIGINT)
        return await self.wait()

    async def wait(self, seconds: float = TEST_TIMEOUT) -> int:
        with self._fail_after(seconds, "it exits"):
            return await self.process.wait()

    def processes_left(self) -> list[int]:
        """Process ids of its descendants that still run."""
        return marked_processes(self._mark)

    @contextmanager
    def _fail_after(self, seconds: float, what: str) -> Iterator[None]:
        """Limit the time of a block. The failure shows the command's output."""
        with trio.move_on_after(seconds) as scope:
            yield
        assert not scope.cancelled_caught, "\n".join([f"not within {seconds:.0f} s: {what}", *self.printed])


def marked_processes(mark: str) -> list[int]:
    """Process ids of the running processes whose variable `MARK` has this value."""
    return processes_with(MARK, mark)


@asynccontextmanager
async def coord(*arguments: str, directory: Path) -> AsyncIterator[Command]:
    """Run `coord` with `directory` for its temporary files. Leaving the scope ends it."""
    mark = uuid.uuid4().hex
    process = await trio.lowlevel.open_process(
        [sys.executable, "-m", "coord", *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=os.environ | {"TMPDIR": str(directory), MARK: mark},
    )
    command = Command(process, mark)
    assert process.stdout is not None

    async def read(stream: trio.abc.ReceiveStream) -> None:
        async for line in lines_of(stream):
            command.printed.append(line)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(read, process.stdout)
        try:
            yield command
        finally:
            with trio.CancelScope(shield=True):
                if process.poll() is None:
                    process.send_signal(signal.SIGINT)
                    with trio.move_on_after(TEST_TIMEOUT):
                        await process.wait()
                process.kill()
                await process.wait()
