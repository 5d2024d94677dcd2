"""Serve the jobs of a crontab in one session: each is a call of `once_per(…).run`, and the crontab may change.

A cancellation of that call claims nothing new, and waits for the current run. The scheduler cancels it for a stop, for
a removed job and for a new `Timing`. The client's own grace period never ends, because a reload must interrupt no run,
and because a command must get SIGTERM and time to clean up while its lock is still held.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from coord.cli.locks.crontab import Job
from coord.cli.locks.job_runs import extend_max_hold
from coord.cli.locks.run_options import LockOptions
from coord_client import Client, Run
from coord_client.recipes.once import MAX_INTERVAL, Cron, PeriodicJob, announce
from coord_protocol.errors import ClientClosed, CoordError
from coord_protocol.exception_groups import raising_first_error

ERROR_DELAY: Final = 10.0  # seconds between attempts after an error that an operator must repair, such as a full quota

RunJob = Callable[[Client, Job, Run], Awaitable[object]]
"""Function that runs a job's command, and records its failure."""
Log = Callable[[str, str], None]
"""Function that prints a subject and a text."""


class Scheduler:
    """Keeps one task for each job. It outlives a session, so `serve` may be called again."""

    def __init__(self, options: LockOptions, run_job: RunJob, log: Log) -> None:
        self.jobs: dict[str, Job] = {}
        self.is_stopping = False
        self._options = options
        self._run_job = run_job
        self._log = log
        self._changed = trio.Event()
        self._newest: dict[str, Job] = {}
        """Last version of each job. A removed job still runs if its claim was in flight."""
        self._loaded_at: dict[str, float] = {}
        """Time at which each `Timing` was loaded that has had no call yet. Its ticks count from then."""
        self._calls: dict[str, trio.CancelScope] = {}
        """Scope of the current call of each job that has a task."""

    def replace_jobs(self, jobs: dict[str, Job]) -> None:
        """Use these jobs from their next run on."""
        for path, old in self.jobs.items():
            if path not in jobs:
                self._log(path, f"removed here; it becomes overdue until `coord rm -r {path}` deletes it")
            if path in self._calls and (path not in jobs or jobs[path].timing != old.timing):
                self._calls[path].cancel()
        for path, job in jobs.items():
            if path not in self.jobs or job.timing != self.jobs[path].timing:
                self._loaded_at[path] = trio.current_time()
        self.jobs = jobs
        self._newest |= jobs
        self._changed.set()

    def stop(self) -> None:
        """Claim nothing new. `serve` returns when the current runs have ended."""
        self.is_stopping = True
        for call in self._calls.values():
            call.cancel()
        self._changed.set()

    async def serve(self, client: Client) -> None:
        """Take part in all jobs until `stop`. Raises `ClientClosed`."""
        with raising_first_error():
            async with trio.open_nursery() as tasks:
                while not self.is_stopping:
                    self._changed = trio.Event()
                    for path in self.jobs:
                        if path not in self._calls:
                            self._calls[path] = trio.CancelScope()
                            tasks.start_soon(self._serve_job, client, path)
                    await self._changed.wait()

    async def _serve_job(self, client: Client, path: str) -> None:
        try:
            while path in self.jobs and not self.is_stopping:
                with raising_first_error():
                    async with trio.open_nursery() as tasks:
                        tasks.start_soon(self._announce_changes, client, self.jobs[path])
                        with trio.CancelScope() as self._calls[path]:
                            await self._call(client, self.jobs[path])
                        tasks.cancel_scope.cancel()
        finally:
            del self._calls[path]

    async def _announce_changes(self, client: Client, job: Job) -> None:
        """Store a reloaded schedule while the call with the old one waits for its run, so that the tools see it."""
        while not self.is_stopping:
            newest = self.jobs.get(job.path, job)
            if newest.timing == job.timing:
                await self._changed.wait()
                continue
            job = newest
            with suppress(CoordError):  # the next call stores it too, and reports errors
                await announce(client, job.path, Cron(job.timing.expression, job.timing.tz), waits=True)

    async def _call(self, client: Client, job: Job) -> None:
        """Take part in a job's runs until a cancellation. An error of one job must not end the others."""
        timing = job.timing
        last_error = ""

        async def work(run: Run) -> None:
            nonlocal last_error
            last_error = ""
            await self._run_job(client, self._newest[job.path]._replace(timing=timing), run)

        periodic_job = PeriodicJob[Run](
            client=client,
            path=job.path,
            interval=timing.expression,
            tz=timing.tz,
            wait=True,
            timeout=MAX_INTERVAL,  # without a timeout, a full quota or disk would cause a silent wait
            max_hold=extend_max_hold(timing.max_hold, self._options, client),
            max_late=timing.max_late,
            grace_period=MAX_INTERVAL,
            started_at=self._loaded_at.pop(job.path, None),
        )
        while True:
            try:
                await periodic_job.run(work)
            except ClientClosed:
                raise
            except CoordError as error:
                if str(error) != last_error:
                    last_error = str(error)
                    text = last_error.removeprefix(f"{job.path}: ")
                    self._log(job.path, f"no run, and trying again every {ERROR_DELAY:g} s: {text}")
                await trio.sleep(ERROR_DELAY)
