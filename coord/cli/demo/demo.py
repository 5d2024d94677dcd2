"""`coord demo`: three servers and four workers do each job once, through a deployment and three leader failures."""

import shlex
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, Signals
from typing import Final

import click
import trio

from coord.cli.common.exit_codes import ExitCode, Failure, errors_as_exit_codes
from coord.cli.common.signals import cancelled_by_signals
from coord.cli.demo.directory import temporary_directory
from coord.cli.demo.display import open_display
from coord.cli.demo.lease_expiry import show_lease_expiry
from coord.cli.demo.tour import tour
from coord.cli.demo.watchdog import STEP_TIMEOUT, require_progress
from coord.cli.demo.worker_pool import (
    JOBS,
    LEADER,
    RESULTS,
    SESSION_TIMEOUT,
    WorkerEnded,
    WorkerPool,
    add_jobs,
    find_faulty_jobs,
    is_late_write_refused,
    open_pool,
)
from coord.testing.local.cluster import LocalCluster, MemberEnded, NoLeader, running
from coord.testing.local.ports import NoFreePorts
from coord_client import Client, Contender, connect
from coord_protocol.errors import ConnectionLost

JOB_COUNT: Final = 150
JOBS_BETWEEN_STEPS: Final = 4  # jobs that the workers do before the next failure
WORKERS: Final = ("w1", "w2", "w3", "w4")
POLL_INTERVAL: Final = 0.01  # seconds between two checks of the workers' reports


@click.group(commands=[tour], invoke_without_command=True)
@click.pass_context
def demo(context: click.Context) -> None:
    """Watch a cluster and a pool of workers survive a deployment and the failure of their leaders.

    Starts three servers and four workers (examples/worker_pool.py) on this machine, and restarts them one at a time.
    Then it kills and suspends the leaders, lets a lease expire, and counts the finished jobs. The demo takes about a
    minute.

    In a terminal, the live holders panel of `coord top` appears below the steps. Piped output is plain text.

    Exits with 1 if any job was not done exactly once, if another check fails, or if the demo makes no progress.
    """
    if context.invoked_subcommand is not None:
        return
    with (
        temporary_directory() as directory,
        errors_as_exit_codes(MemberEnded, NoFreePorts, NoLeader, WorkerEnded),
    ):
        trio.run(_run, directory)


async def _run(directory: Path) -> None:
    async with cancelled_by_signals():
        click.echo("three servers start")
        async with (
            running(directory, timeout=STEP_TIMEOUT) as cluster,
            # From here on, a signal must not cancel the network between the servers: closing a session needs a quorum.
            cancelled_by_signals(),
            connect(cluster.servers, name="demo", session_timeout=STEP_TIMEOUT) as client,
            open_pool(cluster.servers) as pool,
            open_display(cluster.servers) as print_line,
            trio.open_nursery() as nursery,
        ):
            script = Demo(cluster, client, pool, print_line)
            nursery.start_soon(require_progress, lambda: script.steps + pool.done)
            await script.play()
            nursery.cancel_scope.cancel()


class Demo:
    """The script of the demo. `client` is connected to all servers."""

    def __init__(
        self, cluster: LocalCluster, client: Client, pool: WorkerPool, print_line: Callable[[str], None]
    ) -> None:
        self.steps = 0
        """Number of steps printed so far."""
        self._cluster = cluster
        self._client = client
        self._pool = pool
        self._print_line = print_line
        self._started_at = trio.current_time()

    async def play(self) -> None:
        """Run the demo, and print each step. Raises `Failure` if any job was not done exactly once."""
        jobs = await self._start_pool()
        await self._deploy()

        await self._let_workers_work()
        await self._kill_leading_worker()

        await self._let_workers_work()
        await self._suspend_leading_worker()

        await self._let_workers_work()
        await self._kill_leading_server()

        await show_lease_expiry(self._client, self._print)

        faulty_jobs = await find_faulty_jobs(self._client, jobs)
        if faulty_jobs:
            raise Failure(f"jobs that were not done exactly once: {', '.join(faulty_jobs)}", ExitCode.NO)
        self._print_line(f"{len(jobs)} jobs, {len(jobs)} results, none twice: each was done exactly once.")

    async def _start_pool(self) -> list[str]:
        """Add the jobs, start the workers, and wait until one of them leads. Return the names of the jobs."""
        pool = self._pool
        leading_member = await self._cluster.leader()
        self._print(f"member {leading_member} leads the cluster")
        # After `uv run coord demo`, another terminal has no `coord` on its PATH.
        top_command = shlex.join([sys.executable, "-m", "coord", "top", "--servers", self._cluster.servers])
        self._print(f"to see more, run in another terminal: {top_command}")

        jobs = await add_jobs(self._client, JOB_COUNT)
        self._print(f"{len(jobs)} jobs for {len(WORKERS)} workers, which elect a leader")

        for name in WORKERS:
            await pool.start(name)
        await _wait_until(lambda: pool.token > 0 and len(pool.started) == len(WORKERS))
        self._print(f"{pool.leader} leads the pool, with token {pool.token}")
        return jobs

    async def _deploy(self) -> None:
        """Restart all workers and servers one at a time, and print how many jobs began twice."""
        self._print("a deployment restarts all workers and all servers in turn, with SIGTERM")
        leaderless_seconds = [await self._restart_worker(name) for name in WORKERS]
        for member in self._cluster.members:
            await self._cluster.stop(member)
            await self._cluster.start(member)
            self._print(f"member {member} is restarted")

        begun = self._pool.begun
        repeated_jobs = [job for job, count in begun.items() if count > 1]
        self._print(
            f"deployed: {len(begun)} jobs began, {len(repeated_jobs) or 'none'} twice; "
            f"leaderless for at most {max(leaderless_seconds):.2f} s"
        )
        if repeated_jobs:
            self._print(f"on a busy machine, a worker can lose its session of {SESSION_TIMEOUT:g} s, and its job")

    async def _restart_worker(self, name: str) -> float:
        """Restart a worker. Return the seconds from the signal until another worker leads; 0 if it did not lead."""
        pool = self._pool
        old_token = pool.token
        stopped_at = trio.current_time()
        pool.stop(name)

        leaderless_seconds = 0.0
        if name == pool.leader:
            await _wait_until(lambda: pool.token > old_token)
            leaderless_seconds = trio.current_time() - stopped_at
            self._print(f"{pool.leader} leads the pool, {leaderless_seconds:.2f} s after the signal to {name}")

        await pool.processes[name].wait()
        await pool.start(name)
        await _wait_until(lambda: name in pool.started)
        self._print(f"{name} is restarted")
        return leaderless_seconds

    async def _kill_leading_worker(self) -> None:
        """Kill the pool's leader, and restart it after another worker has taken over."""
        name = await self._signal_leading_worker("kill -9", SIGKILL)
        await self._pool.start(name)
        self._print(f"{name} is started again")

    async def _suspend_leading_worker(self) -> None:
        """Suspend the pool's leader until another worker leads, and check that the old leader can no longer write."""
        old_leader = await self._wait_for_reported_leader()
        name = await self._signal_leading_worker("kill -STOP", SIGSTOP)
        self._pool.processes[name].send_signal(SIGCONT)
        self._print(f"kill -CONT {name}, which stops leading and joins the pool again")

        if not await is_late_write_refused(self._client, old_leader):
            raise Failure(f"a late write with token {old_leader.token} was accepted", ExitCode.NO)
        self._print(f"a late write with the old token {old_leader.token} was refused")

    async def _wait_for_reported_leader(self) -> Contender:
        """Wait until the servers and the workers' reports name the same leader of the pool, and return that leader."""
        while True:
            leader = await self._client.election(LEADER).leader()
            if leader is not None and leader.token == self._pool.token:
                return leader
            await trio.sleep(POLL_INTERVAL)

    async def _signal_leading_worker(self, shell_command: str, signal: Signals) -> str:
        """Send a signal to the pool's leader, wait until another worker leads, and return the old leader's name.

        `shell_command` stands for the signal in the output.
        """
        pool = self._pool
        old_leader = pool.leader
        old_token = pool.token
        self._print(f"{shell_command} {old_leader}, which leads the pool; its session ends after {SESSION_TIMEOUT:g} s")

        failed_at = trio.current_time()
        pool.processes[old_leader].send_signal(signal)
        await _wait_until(lambda: pool.token > old_token)
        self._print_failover(f"{pool.leader} leads the pool, with token {pool.token}", failed_at)
        return old_leader

    async def _kill_leading_server(self) -> None:
        """Kill the cluster's leader, print how long writes fail, and restart the killed member."""
        old_leader = await self._cluster.leader()
        self._print(f"kill -9 member {old_leader}, which leads the cluster")
        failed_at = trio.current_time()
        await self._cluster.kill(old_leader)

        await self._write_until_accepted()
        self._print_failover("the cluster accepts writes", failed_at)
        new_leader = await self._cluster.leader()
        self._print(f"member {new_leader} leads the cluster")

        await self._cluster.start(old_leader)
        self._print(f"member {old_leader} is back")

    async def _write_until_accepted(self) -> None:
        while True:
            with suppress(ConnectionLost):
                await self._client.set(RESULTS, b"")
                return

    async def _let_workers_work(self) -> None:
        """Wait until the workers have done a few more jobs, or the queue is empty."""
        goal = self._pool.done + JOBS_BETWEEN_STEPS
        while self._pool.done < goal and await self._client.queue(JOBS).size():
            await trio.sleep(POLL_INTERVAL)

    def _print_failover(self, outcome: str, failed_at: float) -> None:
        self._print(f"{outcome}, {trio.current_time() - failed_at:.2f} s after the failure")

    def _print(self, text: str) -> None:
        self.steps += 1
        self._print_line(f"{trio.current_time() - self._started_at:5.1f} s  {text}")


async def _wait_until(condition: Callable[[], bool]) -> None:
    while not condition():
        await trio.sleep(POLL_INTERVAL)
