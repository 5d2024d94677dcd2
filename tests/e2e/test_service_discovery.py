"""examples/service_discovery.py with servers that end and are killed."""

import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

import pytest
import trio

from tests.e2e.clusters import TEST_TIMEOUT

pytestmark = [pytest.mark.e2e, pytest.mark.ci]

EXAMPLE = Path(__file__).parents[2] / "examples" / "service_discovery.py"


class Program:
    """A running example."""

    def __init__(self, process: trio.Process) -> None:
        self.process = process
        self._unread = b""

    async def prints(self, expected: str) -> None:
        """Wait for a printed line that begins with `expected`."""
        with trio.fail_after(TEST_TIMEOUT):
            while not (line := await self._line()).startswith(expected):
                assert "Traceback" not in line

    async def _line(self) -> str:
        assert self.process.stdout is not None
        while b"\n" not in self._unread:
            data = await self.process.stdout.receive_some()
            assert data, f"it ended after {self._unread!r}"
            self._unread += data
        line, _, self._unread = self._unread.partition(b"\n")
        return line.decode()

    async def interrupt(self) -> None:
        """Send SIGINT, as Ctrl-C does; the example must exit with 0."""
        self.process.send_signal(signal.SIGINT)
        with trio.fail_after(TEST_TIMEOUT):
            assert await self.process.wait() == 0


@asynccontextmanager
async def started(*arguments: str) -> AsyncIterator[Program]:
    """Run an example. It is killed at the end of the scope."""
    command = [sys.executable, str(EXAMPLE), *arguments]
    process = await trio.lowlevel.open_process(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    assert process.stdout is not None
    try:
        async with process.stdout:
            yield Program(process)
    finally:
        process.kill()
        await process.wait()


async def test_caller_uses_registered_servers(coord_address: str) -> None:
    """A killed server is no longer called, although it stays in the list until its session expires."""

    def server(name: str) -> AbstractAsyncContextManager[Program]:
        return started("serve", "--name", name, "--servers", coord_address)

    async with started("call", "--servers", coord_address) as caller:
        await caller.prints("0 servers")
        async with server("a") as a:
            await caller.prints("hello from a")
            async with server("b") as b:
                await caller.prints("2 servers")
                await caller.prints("hello from b")
                await caller.prints("hello from a")
                b.process.kill()
                await caller.prints("1 servers")
                await caller.prints("hello from a")
            await a.interrupt()
            await caller.prints("0 servers")
        await caller.interrupt()
