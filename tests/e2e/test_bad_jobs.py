"""A pool of real processes with bad jobs: they harm only themselves, and an operator finds and retries them."""

import sys
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Final

import pytest
import trio

from coord.testing.local.cluster import running
from coord_client import Client, connect
from tests.cli.commands import Shell
from tests.e2e.clusters import TEST_TIMEOUT

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

WORKERS: Final = 3

WORKER: Final = """
import asyncio, os, signal, sys
from coord_client import Create, connect

servers, root, release = sys.argv[1:]

async def work(item):
    await asyncio.sleep(0.05)
    if release == "old" and item.value.startswith("fail"):
        raise ConnectionError(f"{item.value}: the endpoint is down")
    if release == "old" and item.value == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    await item.consume(Create(f"{root}/results/result-", f"{item.value} {item.attempt}".encode(), sequence=True))

async def main():
    async with connect(servers, session_timeout=3) as client:
        jobs = client.queue(f"{root}/jobs", str, max_attempts=4)
        await client.create(f"{root}/workers/worker-", sequence=True, ephemeral=True)
        await asyncio.gather(*(jobs.run(work) for _ in range(4)))

asyncio.run(main())
"""


async def supervise(*arguments: str) -> None:
    """Run a worker, and start it again when it dies."""
    while True:
        await trio.run_process([sys.executable, "-c", WORKER, *arguments], check=False, capture_stderr=True)


async def run_pool(client: Client, servers: str, root: str, jobs: list[str], release: str = "old") -> int:
    """Add jobs to a running pool, and wait until the queue is empty. Return the cluster's time at the start, in ms."""
    queue = client.queue(f"{root}/jobs", str)
    for name in "results", "workers":
        await client.ensure_path(f"{root}/{name}")
    with trio.fail_after(3 * TEST_TIMEOUT):
        async with trio.open_nursery() as pool:
            for _ in range(WORKERS):
                pool.start_soon(supervise, servers, root, release)
            while len(await client.get_children(f"{root}/workers")) < WORKERS:
                await trio.sleep(0.1)
            began_ms = (await client.set(root, b"")).mtime
            await queue.put_all(jobs)
            while await queue.size():
                await trio.sleep(0.1)
            pool.cancel_scope.cancel()
    return began_ms


async def results_of(client: Client, root: str) -> tuple[Counter[str], int]:
    """Return the number of results of each job, and the time of the last result that has waited for no session."""
    results, last_ms = Counter[str](), 0
    for name in await client.get_children(f"{root}/results"):
        data, stat = await client.get(f"{root}/results/{name}")
        job, attempt = data.decode().split()
        results[job] += 1
        last_ms = max(last_ms, stat.ctime if attempt == "1" else 0)
    return results, last_ms


@pytest.mark.parametrize("order", ["mixed", "bad first"])
async def test_bad_jobs_harm_only_themselves(tmp_path: Path, order: str) -> None:
    good, bad = [f"good-{number}" for number in range(899)], [f"fail-{number}" for number in range(100)]
    jobs = [*bad, "kill", *good]
    if order == "mixed":
        jobs.sort(key=lambda job: good.index(job) if job in good else 9 * bad.index(job) if job in bad else 300)
    async with running(tmp_path) as cluster, connect(cluster.servers) as client:
        coord = partial(trio.to_thread.run_sync, Shell(cluster.servers).coord, "queue")
        began_ms = await run_pool(client, cluster.servers, "/alone", good)
        alone_ms = (await results_of(client, "/alone"))[1] - began_ms

        began_ms = await run_pool(client, cluster.servers, "/pool", jobs)

        results, ended_ms = await results_of(client, "/pool")
        assert results == Counter(good)
        assert ended_ms - began_ms <= 2 * alone_ms

        letters = (await coord("list", "/pool/jobs", "--json")).document["items"]
        errors = {letter["data_start"].strip('"'): letter["error"] for letter in letters if letter["state"] == "dead"}
        assert "has died" in errors.pop("kill")
        assert errors == {job: f"ConnectionError: {job}: the endpoint is down" for job in bad}

        assert (await coord("retry", "/pool/jobs", "--dead")).code == 0
        await run_pool(client, cluster.servers, "/pool", [], release="new")
        assert (await results_of(client, "/pool"))[0] == Counter(jobs)
