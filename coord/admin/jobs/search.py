"""Find the periodic jobs of a subtree."""

from contextlib import suppress
from functools import partial
from heapq import heappop, heappush
from typing import Final, NamedTuple

import anyio

from coord.admin.jobs.status import JobStatus, read_child, read_job
from coord.admin.recognition import recognize_ephemeral, split_item
from coord.admin.requests import child_pages
from coord.admin.server_status import read_status
from coord_client import Client
from coord_client._runtime.concurrency import for_each
from coord_protocol.errors import NoAuth, NoNode
from coord_protocol.jobs import CLOCK, LOCK, OUTCOME, is_clock_data
from coord_protocol.paths import join

MAX_SEARCHED: Final = 2000  # znodes; a search that the operator has not asked for takes a fraction of a second
SEARCH_BATCH: Final = 64  # concurrent requests


class JobSearch:
    """Searches the tree for jobs, because a job that no worker calls shows nowhere else.

    A directory's children share its priority, so that one with very many children is searched last.
    """

    def __init__(self, limit: float = MAX_SEARCHED, root: str = "/") -> None:
        """`limit` is the number of znodes after which the search ends."""
        self.found: list[str] = []
        self.is_filtered = False
        """Whether ACLs have hidden a znode."""
        self._is_cut = False
        self._limit = limit
        self._searched = 0
        self._unread: list[tuple[int, str]] = [(1, root)]
        """Heap of paths, each with the product of the numbers of children of its ancestors."""

    @property
    def is_over(self) -> bool:
        return not self._unread or self._searched >= self._limit

    @property
    def is_complete(self) -> bool:
        return not self._unread and not self._is_cut

    async def step(self, client: Client) -> None:
        """Search some more znodes. After an error, the next step repeats them."""
        batch = [heappop(self._unread) for _ in range(min(SEARCH_BATCH, len(self._unread)))]
        unfinished = set(batch)
        try:
            await for_each(batch, partial(self._visit, client, unfinished))
        finally:
            for entry in unfinished:
                heappush(self._unread, entry)

    async def _visit(self, client: Client, unfinished: set[tuple[int, str]], entry: tuple[int, str]) -> None:
        rank, path = entry
        names: set[str] = set()
        try:
            with suppress(NoNode):
                async for page in child_pages(client, path):
                    names.update(page)
                    if len(names) > self._limit:
                        self._is_cut = True
                        break
            if CLOCK in names and is_clock_data((await read_child(client, path, CLOCK))[0]):
                self.found.append(path)
                names -= {CLOCK, LOCK, OUTCOME}
        except NoAuth:
            self.is_filtered = True

        for name in names:
            child = join(path, name)
            if child != "/zookeeper" and not split_item(child) and not recognize_ephemeral(child):
                heappush(self._unread, (rank * len(names), child))
        self._searched += 1
        unfinished.remove(entry)


class JobScan(NamedTuple):
    """The jobs that a search has found."""

    jobs: dict[str, JobStatus]
    """The jobs in the order of their paths."""
    now_ms: int
    """The cluster's time at the end of the scan."""
    is_complete: bool
    is_filtered: bool


async def scan_jobs(client: Client, *, root: str = "/", limit: float) -> JobScan:
    """Search at most about `limit` znodes, and read the state of each job."""
    search = JobSearch(limit, root)
    while not search.is_over:
        await search.step(client)

    started_ms = (await read_status(client.session)).history.now_ms
    started_at = anyio.current_time()
    jobs: dict[str, JobStatus] = {}

    def find_time() -> int:
        return started_ms + round((anyio.current_time() - started_at) * 1000)

    async def read(path: str) -> None:
        try:
            with suppress(NoNode):
                if job := await read_job(client, path, find_time()):
                    jobs[path] = job
        except NoAuth:
            search.is_filtered = True

    await for_each(search.found, read)
    return JobScan(dict(sorted(jobs.items())), find_time(), search.is_complete, search.is_filtered)
