"""The check of `coord doctor` for periodic jobs that have failed, hang or are overdue."""

import shlex
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Final

import trio

from coord.admin.jobs import MAX_SEARCHED, JobProblem, JobSearch, JobStatus, read_job
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.exit_codes import AS_SUPERUSER
from coord.cli.common.formatting import quantity
from coord.cli.common.jobs import describe_job_problem
from coord.cli.common.unfiltered import read_unfiltered
from coord.cli.servers.doctor.acls import MAX_NAMED, SURVEY_TIMEOUT
from coord.cli.servers.doctor.findings import Finding, bad, ok, unknown, warn
from coord_client import Client
from coord_client._runtime.concurrency import for_each
from coord_protocol.errors import CoordError, ExtensionUnavailable, NoAuth, NoNode

NARROWING: Final = "name the subtree of the jobs after the servers, as in --servers HOST:PORT/jobs"

REMEDIES: Final = {
    JobProblem.FAILED: "see the worker's log; `coord once {path} --force -- COMMAND` repeats the run",
    JobProblem.HANGS: "`coord top` shows the worker; --max-hold (in Python: max_hold) limits a run",
    JobProblem.OVERDUE: "check its workers and their schedule; if the job is retired, run `coord rm -r {path}`",
    JobProblem.AHEAD: "check the servers' clocks; if they are right now, `coord put {path} ''` forgets that tick",
}


@dataclass(slots=True)
class JobScan:
    """The jobs that a search has found, by path."""

    search: JobSearch
    jobs: dict[str, JobStatus] = field(default_factory=dict)


async def check_jobs(cluster: ClusterOptions, now_ms: int, is_strict: bool) -> list[Finding]:
    """Check the jobs below the chroot of `cluster`. `now_ms` is the cluster's time at the start of this call.

    `is_strict`: search the whole tree, and make each problem BAD. Otherwise, a small cluster without jobs gets no
    finding.
    """
    started_at = trio.current_time()

    async def scan_jobs(client: Client) -> JobScan:
        scan = JobScan(JobSearch(inf if is_strict else MAX_SEARCHED))
        while not scan.search.is_over:
            await scan.search.step(client)
        await for_each(scan.search.found, partial(read, client, scan))
        return scan

    async def read(client: Client, scan: JobScan, path: str) -> None:
        try:
            with suppress(NoNode):
                if job := await read_job(client, path, now_ms + round((trio.current_time() - started_at) * 1000)):
                    scan.jobs[path] = job
        except NoAuth:
            scan.search.is_filtered = True

    unchecked = bad if is_strict else unknown  # monitoring must not take an unchecked job for a healthy one
    try:
        with trio.move_on_after(SURVEY_TIMEOUT):
            async with cluster.connect(connect_timeout=cluster.timeout) as client:
                scan = await read_unfiltered(client, scan_jobs, lambda scan: scan.search.is_filtered)
            return list(_evaluate(scan, now_ms, is_strict))
    except CoordError as error:
        if isinstance(error, ExtensionUnavailable) and not is_strict:
            return []
        return [unchecked("jobs", f"not checked: {error}", "")]
    return [unchecked("jobs", f"not checked: the tree could not be searched in {SURVEY_TIMEOUT:g} s", NARROWING)]


def _evaluate(scan: JobScan, now_ms: int, is_strict: bool) -> Iterator[Finding]:
    report = bad if is_strict else warn
    troubled = sorted(path for path, job in scan.jobs.items() if job.problems)
    named = troubled if is_strict else troubled[:MAX_NAMED]
    for path in named:
        job = scan.jobs[path]
        message = "; ".join(describe_job_problem(job, problem, now_ms) for problem in job.problems)
        yield report("job", f"{path}: {message}", REMEDIES[job.problems[-1]].format(path=shlex.quote(path)))
    if len(troubled) > len(named):
        yield warn("jobs", f"also in trouble: {len(troubled) - len(named):,} more", "see `coord doctor --jobs`")

    if not scan.jobs and not is_strict:
        if not scan.search.is_complete:  # OK, or no large cluster without jobs could get that verdict
            yield ok("jobs", f"none found, but only {MAX_SEARCHED:,} znodes were searched; --jobs searches all znodes")
        return
    if not troubled:
        yield ok("jobs", f"{quantity(len(scan.jobs), 'periodic job')}, none has failed, hangs or is overdue")
    if not scan.search.is_complete:
        yield unknown("jobs", f"only {MAX_SEARCHED:,} znodes were searched for jobs", "--jobs searches all znodes")
    if scan.search.is_filtered and is_strict:
        yield unknown("jobs", "ACLs hide some znodes, which may be jobs", AS_SUPERUSER)
