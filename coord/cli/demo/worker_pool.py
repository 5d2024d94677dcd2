"""Run the workers of examples/worker_pool.py as processes, and parse their output. `coord demo` and a test use this."""

import signal
import subprocess
import sys
from collections import Counter, deque
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import trio

from coord.testing.local.processes import end, lines_of, open_process
from coord_client import Client, Create

SESSION_TIMEOUT: Final = 3.0  # seconds; another worker is elected this long after a worker dies
LINES_KEPT: Final = 20  # last lines of a worker's output that `WorkerEnded` shows; enough for a traceback
JOBS: Final = "/pool/jobs"  # the layout of examples/worker_pool.py
RESULTS: Final = "/pool/results"


class WorkerEnded(Exception):
    """A worker ended although it was not killed. The message has its last output."""


def pool_program() -> Path:
    """Return the path of examples/worker_pool.py.

    The wheel has a copy of the example next to this module (`force-include` in pyproject.toml). In a checkout, the
    example itself is used.
    """
    installed = Path(__file__).with_name("_worker_pool.py")
    return installed if installed.exists() else Path(__file__).parents[3] / "examples" / "worker_pool.py"


class WorkerPool:
    """The worker processes, and the state that they have reported in their output. Created by `open_pool`."""

    def __init__(self, servers: str, listeners: trio.Nursery) -> None:
        self.processes: dict[str, trio.Process] = {}
        """Processes by the worker's name."""
        self.leader = ""
        """Name of the worker that was elected last, with fencing token `token`."""
        self.token = 0
        self.done: Counter[str] = Counter()
        """Number of "done" reports by job."""
        self.refused: list[int] = []
        """Fencing tokens of late writes that were refused."""
        self._servers = servers
        self._listeners = listeners

    async def start(self, name: str) -> None:
        """Start or restart a worker."""
        command = [sys.executable, str(pool_program()), "--servers", self._servers, "--name", name]
        process = await open_process([*command, "--timeout", str(SESSION_TIMEOUT)], subprocess.PIPE)
        self.processes[name] = process
        self._listeners.start_soon(self._listen, process)

    async def _listen(self, process: trio.Process) -> None:
        assert process.stdout is not None, "the worker was started with a pipe for its output"
        last: deque[str] = deque(maxlen=LINES_KEPT)
        async for line in lines_of(process.stdout):
            last.append(line)
            match line.replace("=", " ").split():
                case [_, "done", "job", job]:
                    self.done[job] += 1
                case [name, "leads", "token", token]:
                    self.leader, self.token = name, int(token)
                case [_, "refused", "token", token]:
                    self.refused.append(int(token))
        if await process.wait() != -signal.SIGKILL:
            raise WorkerEnded("\n".join([f"a worker ended with {process.returncode}:", *last]))


@asynccontextmanager
async def open_pool(servers: str) -> AsyncIterator[WorkerPool]:
    """Open a pool that has no workers yet. Leaving the scope stops all workers that were started."""
    async with trio.open_nursery() as listeners:
        pool = WorkerPool(servers, listeners)
        try:
            yield pool
        finally:
            listeners.cancel_scope.cancel()
            await end(pool.processes.values())


async def add_jobs(client: Client, count: int, seconds: float) -> list[str]:
    """Add `count` jobs that take `seconds` each, and return their names."""
    await client.ensure_path(JOBS)
    await client.ensure_path(RESULTS)
    creates = [Create(f"{JOBS}/job-", str(seconds).encode(), sequence=True) for _ in range(count)]
    return [str(path).removeprefix(f"{JOBS}/") for path in await client.transaction(*creates).commit()]


async def faulty_jobs(client: Client, jobs: Sequence[str], pool: WorkerPool) -> list[str]:
    """Wait until no job is left, and return the names of the jobs that were not done exactly once."""
    while await client.get_children(JOBS):
        await trio.sleep(0.05)
    results = {job: await client.exists(f"{RESULTS}/{job}") for job in jobs}
    # The version of a result is 0 unless it was written again.
    return [job for job, stat in results.items() if stat is None or stat.version > 0 or pool.done[job] > 1]
