"""`coord demo`: three servers and four workers do each job once, through a deployment and three leader failures."""

import shlex
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, Signals
from typing import Final

import click
import trio

from coord.cli.common.exit_codes import ExitCode, Failure, errors_as_exit_codes
from coord.cli.common.signals import cancelled_by_signals
from coord.cli.demo.progress import STEP_TIMEOUT, require_progress
from coord.cli.demo.tour import tour
from coord.cli.demo.worker_pool import (
    JOBS,
    LEADER,
    RESULTS,
    SESSION_TIMEOUT,
    WorkerEnded,
    WorkerPool,
    add_jobs,
    faulty_jobs,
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
    """Watch a cluster and a pool of workers survive a deployment, and the failures of their leaders.

    Starts three servers and four workers (examples/worker_pool.py) on this machine, and restarts them all in turn. Then
    kills and stops the leaders, and counts the jobs that were done. Takes half a minute, and longer on a busy machine.
    Exits with 1 if any job was not done exactly once, or if the demo makes no progress.
    """
    if context.invoked_subcommand is not None:
        return
    with (
        tempfile.TemporaryDirectory(prefix="coord-demo-", ignore_cleanup_errors=True) as directory,
        errors_as_exit_codes(MemberEnded, NoFreePorts, NoLeader, WorkerEnded),
    ):
        trio.run(_run, Path(directory))


async def _run(directory: Path) -> None:
    async with cancelled_by_signals():
        click.echo("three servers start")
        async with (
            running(directory, timeout=STEP_TIMEOUT) as cluster,
            connect(cluster.servers, name="demo", session_timeout=STEP_TIMEOUT) as client,
            open_pool(cluster.servers) as pool,
            trio.open_nursery() as nursery,
        ):
            script = Demo(cluster, client, pool)
            nursery.start_soon(require_progress, lambda: script.steps + pool.done)
            await script.play()
            nursery.cancel_scope.cancel()


class Demo:
    """The script of the demo. `client` is connected to all servers."""

    def __init__(self, cluster: LocalCluster, client: Client, pool: WorkerPool) -> None:
        self.steps = 0
        """Number of steps that were printed."""
        self._cluster = cluster
        self._client = client
        self._pool = pool
        self._started_at = trio.current_time()

    async def play(self) -> None:
        """Run the demo, and print each step. Raises `Failure` if any job was not done exactly once."""
        pool = self._pool
        self._print(f"member {await self._cluster.leader()} leads the cluster")
        # After `uv run coord demo`, another terminal has no `coord` on its PATH.
        top_command = shlex.join([sys.executable, "-m", "coord", "top", "--servers", self._cluster.servers])
        self._print(f"to see more, run in another terminal: {top_command}")
        jobs = await add_jobs(self._client, JOB_COUNT)
        self._print(f"{len(jobs)} jobs for {len(WORKERS)} workers, which elect a leader")
        for name in WORKERS:
            await pool.start(name)
        await _until(lambda: pool.token > 0 and len(pool.started) == len(WORKERS))
        self._print(f"{pool.leader} leads the pool, with token {pool.token}")

        await self._deploy()

        await self._let_workers_work()
        killed = await self._end_leading_worker("kill -9", SIGKILL)
        await pool.start(killed)
        self._print(f"{killed} is started again")

        await self._let_workers_work()
        old_leader = await self._reported_leader()
        suspended = await self._end_leading_worker("kill -STOP", SIGSTOP)
        pool.processes[suspended].send_signal(SIGCONT)
        self._print(f"kill -CONT {suspended}, which stops leading and joins the pool again")
        if not await is_late_write_refused(self._client, old_leader):
            raise Failure(f"a late write with token {old_leader.token} was accepted", ExitCode.NO)
        self._print(f"a late write with the old token {old_leader.token} was refused")

        await self._let_workers_work()
        await self._kill_leading_server()
        if faulty := await faulty_jobs(self._client, jobs):
            raise Failure(f"jobs that were not done exactly once: {', '.join(faulty)}", ExitCode.NO)
        click.echo(f"{len(jobs)} jobs, {len(jobs)} results, none twice: each was done exactly once.")

    async def _deploy(self) -> None:
        """Restart all workers and all servers in turn, and print how many jobs began twice."""
        self._print("a deployment restarts all workers and all servers in turn, with SIGTERM")
        longest = max([await self._restart_worker(name) for name in WORKERS])
        for member in self._cluster.members:
            await self._cluster.stop(member)
            await self._cluster.start(member)
            self._print(f"member {member} is restarted")
        begun = self._pool.begun
        repeated = sum(count > 1 for count in begun.values())
        self._print(
            f"deployed: {len(begun)} jobs began, {repeated or 'none'} twice; "
            f"longest time without a leader: {longest:.2f} s"
        )
        if repeated:
            self._print(f"on a busy machine, a worker can lose its session of {SESSION_TIMEOUT:g} s, and its job")

    async def _restart_worker(self, name: str) -> float:
        """Restart a worker. Return the seconds from the signal until another worker leads; 0 if it did not lead."""
        pool, token, stopped_at = self._pool, self._pool.token, trio.current_time()
        without_leader = 0.0
        pool.stop(name)
        if name == pool.leader:
            await _until(lambda: pool.token > token)
            without_leader = trio.current_time() - stopped_at
            self._print(f"{pool.leader} leads the pool, {without_leader:.2f} s after the signal to {name}")
        await pool.processes[name].wait()
        await pool.start(name)
        await _until(lambda: name in pool.started)
        self._print(f"{name} is restarted")
        return without_leader

    async def _reported_leader(self) -> Contender:
        """Wait until the servers and the workers' reports name the same leader of the pool, and return that leader."""
        while (leader := await self._client.election(LEADER).leader()) is None or leader.token != self._pool.token:
            await trio.sleep(POLL_INTERVAL)
        return leader

    async def _end_leading_worker(self, how: str, signal: Signals) -> str:
        """Send a signal to the worker that leads the pool, and wait until another worker leads. Return the old leader's
        name.

        `how` is the shell command that the output shows for the signal.
        """
        pool, leader, token = self._pool, self._pool.leader, self._pool.token
        self._print(f"{how} {leader}, which leads the pool; its session ends after {SESSION_TIMEOUT:g} s")
        failed_at = trio.current_time()
        pool.processes[leader].send_signal(signal)
        await _until(lambda: pool.token > token)
        self._print_failover(f"{pool.leader} leads the pool, with token {pool.token}", failed_at)
        return leader

    async def _kill_leading_server(self) -> None:
        """Kill the cluster's leader, print how long writes fail, and restart the killed member."""
        leader = await self._cluster.leader()
        self._print(f"kill -9 member {leader}, which leads the cluster")
        failed_at = trio.current_time()
        await self._cluster.kill(leader)
        is_written = False
        while not is_written:
            with suppress(ConnectionLost):
                await self._client.set(RESULTS, b"")
                is_written = True
        self._print_failover("the cluster accepts writes", failed_at)
        self._print(f"member {await self._cluster.leader()} leads the cluster")
        await self._cluster.start(leader)
        self._print(f"member {leader} is back")

    async def _let_workers_work(self) -> None:
        goal = self._pool.done + JOBS_BETWEEN_STEPS
        while self._pool.done < goal and await self._client.queue(JOBS).size():
            await trio.sleep(POLL_INTERVAL)

    def _print_failover(self, what: str, failed_at: float) -> None:
        self._print(f"{what}, {trio.current_time() - failed_at:.2f} s after the failure")

    def _print(self, text: str) -> None:
        self.steps += 1
        click.echo(f"{trio.current_time() - self._started_at:5.1f} s  {text}")


async def _until(condition: Callable[[], bool]) -> None:
    while not condition():
        await trio.sleep(POLL_INTERVAL)
