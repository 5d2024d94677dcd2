"""examples/job_queue.py with a worker that is killed: each job has exactly one result."""

import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from coord.testing.local.cluster import running
from coord.testing.local.processes import lines_of
from coord_client import Client, connect
from tests.e2e.clusters import TEST_TIMEOUT
from tests.waiting import until

EXAMPLE = Path(__file__).parents[2] / "examples" / "job_queue.py"
RESULTS = "/job-queue/results"
JOBS = 12


def command(servers: str, *arguments: str) -> list[str]:
    """The command line of the example."""
    return [sys.executable, str(EXAMPLE), *arguments, "--servers", servers]


@asynccontextmanager
async def worker(servers: str, name: str, printed: list[str]) -> AsyncIterator[trio.Process]:
    """Run a worker whose output is added to `printed`. It is killed at the end."""
    process = await trio.lowlevel.open_process(command(servers, "work", "--name", name), stdout=subprocess.PIPE)
    assert process.stdout is not None
    stdout = process.stdout

    async def listen() -> None:
        async for line in lines_of(stdout):
            printed.append(line)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(listen)
        try:
            yield process
        finally:
            process.kill()
            await process.wait()


async def results(client: Client) -> dict[str, str]:
    """Results by job."""
    names = await client.get_children(RESULTS)
    return {name: (await client.get(f"{RESULTS}/{name}")).data.decode() for name in names}


@pytest.mark.ci
@pytest.mark.e2e
async def test_job_of_killed_worker_is_done_by_another(tmp_path: Path) -> None:
    printed: list[str] = []
    async with running(tmp_path, size=1) as cluster, connect(cluster.servers) as client:
        await trio.run_process(command(cluster.servers, "produce", "--jobs", str(JOBS)), capture_stdout=True)
        async with worker(cluster.servers, "w1", printed) as first, worker(cluster.servers, "w2", printed):
            await until(lambda: any(line.startswith("w1 begins") for line in printed))
            first.kill()
            with trio.fail_after(TEST_TIMEOUT):
                while len(await client.get_children(RESULTS)) < JOBS:
                    await trio.sleep(0.05)

        found = await results(client)
        assert sorted(text.partition(",")[0] for text in found.values()) == sorted(
            f"{number} + {number} = {2 * number}" for number in range(JOBS)
        )
        (begun,) = {line.split()[2] for line in printed if line.startswith("w1 begins")} - {
            line.split()[2] for line in printed if line.startswith("w1 done")
        }
        assert found[begun].endswith("says w2")
        assert await client.get_children("/job-queue/jobs/entries") == []
