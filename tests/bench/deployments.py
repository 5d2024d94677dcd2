"""`python -m tests.bench.deployments`: restart all workers and all servers in turn, under load, and check the work.

Each worker is a process (`tests.bench.deployment_worker`). The checks and the times without a leader come from the
workers' own records (`tests.bench.deployment_records`), and not from the servers.
"""

import signal
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click

from coord.cli.bench.load import LoadError
from coord_client._session.options import DEFAULT_SESSION_TIMEOUT
from coord_client.sync import Client, connect
from tests.bench.compare import machine, publish, tell
from tests.bench.deployment_records import JOB, LEADER, PARTITION, Record, gaps, read, violations
from tests.bench.deployment_worker import JOBS, OFFSETS, PARTITIONS, REPORT, RUNTIMES, WORK
from tests.bench.ensembles import SIZE, Ensemble
from tests.bench.kinds import Coord
from tests.bench.machine import environment_with_bytecode
from tests.bench.places import PLACES, Place
from tests.bench.recorded.report import Figure, Report, Row

NAME: Final = "coord"
FIGURES: Final = {
    "longest": Figure("longest time without a leader", "ms"),
    "median": Figure("p50 of the time without a leader", "ms"),
    "partition": Figure("longest time without an owner of a partition", "ms"),
    "exit": Figure("longest time from SIGTERM to a worker's exit", "ms"),
}
BACKLOG: Final = 30  # jobs in the queue; enough to keep all workers busy, so that each signal arrives during a job
TIMEOUT: Final = 40.0  # seconds for one step; longer than the grace period of a worker
POLL_PAUSE: Final = 0.01  # seconds


@dataclass(frozen=True, slots=True)
class Outcome:
    violations: list[str]
    milliseconds: dict[str, float]
    """Value of each of FIGURES."""
    counts: str
    """Sentence that says how much work was done."""


@click.command(context_settings={"show_default": True})
@click.option("--rounds", type=click.IntRange(1, 100), default=10, help="Number of restarts of each process.")
@click.option("--place", type=click.Choice(list(PLACES)), default="loopback", help="Delays of the disks and the links.")
@click.option(
    "--data", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this file, as JSON."
)
def main(*, rounds: int, place: str, data: Path | None) -> None:
    """Restart six workers and three servers in turn with SIGTERM, and print the longest time without a leader.

    Exits with 1 if a job or a record is repeated or lost, if two leaders or owners overlap, if a process exits with
    another code than 0, or if a worker sees an error or prints a warning. Takes about four minutes. The machine should
    have nothing else to do.
    """
    try:
        outcome = deploy(2 * RUNTIMES, rounds, PLACES[place])
    except LoadError as error:
        raise click.ClickException(str(error)) from None
    if outcome.violations:
        raise click.ClickException("\n".join(["the deployment was not clean:", *outcome.violations]))
    rows = [Row(figure, {NAME: round(outcome.milliseconds[key], 3)}, None) for key, figure in FIGURES.items()]
    command = f"python -m tests.bench.deployments --rounds {rounds} --place {place}"
    verdict = "No job or record was repeated or lost, and no worker saw an error or printed a warning."
    sessions = f"The session timeout is {DEFAULT_SESSION_TIMEOUT:g} s, the default."
    publish(Report(command, [outcome.counts, verdict, sessions, f"{machine()}."], [NAME], rows), data)


def deploy(
    runtimes: Sequence[str], rounds: int, place: Place, first_signal: signal.Signals = signal.SIGTERM
) -> Outcome:
    """Run a worker for each of `runtimes`, and restart all processes `rounds` times. Raises `LoadError`.

    `first_signal` stops the first worker in the first round. A test uses it to show that the checks can fail.
    """
    numbers = range(len(runtimes))
    with Ensemble(Coord(), place=place) as ensemble:
        ensemble.start()
        ensemble.await_all()
        servers = ",".join(map(str, ensemble.addresses))
        with connect(servers) as client, open_workers(runtimes, servers, ensemble.layout.directory) as workers:
            failures: list[str] = []
            with producing(client) as jobs:
                for number in numbers:
                    workers.start(number)
                since = time.monotonic()
                for done in range(rounds):
                    tell(f"round {done + 1} of {rounds}")
                    for number in numbers:
                        workers.stop([number], signal.SIGTERM if done or number else first_signal)
                        workers.start(number)
                    failures += restart_servers(ensemble)
                until = time.monotonic()
            wait_for(lambda: not client.queue(JOBS).size(), "the queue is empty")
            workers.stop(numbers, signal.SIGTERM)
        records = workers.records()
    failures += [*workers.failures, *violations(records, len(jobs))]
    without_leader, without_owner = (gaps(records, kind, since, until) for kind in (LEADER, PARTITION))
    if not without_leader or not without_owner:
        raise LoadError("\n".join(["no leadership or no partition has moved", *failures]))
    seconds = max(without_leader), statistics.median(without_leader), max(without_owner), max(workers.exit_times)
    counts = (
        f"{rounds * len(runtimes)} restarts of workers and {rounds * SIZE} of servers, with {len(jobs):,} jobs,"
        f" {sum(record.event == 'handle' for record in records):,} records, {len(without_leader)} changes of the leader"
        f" and {len(without_owner)} moves of partitions."
    )
    return Outcome(failures, {key: 1000 * value for key, value in zip(FIGURES, seconds, strict=True)}, counts)


def restart_servers(ensemble: Ensemble) -> list[str]:
    """Restart each server, and return a message for each exit code other than 0."""
    failures = []
    for number in range(SIZE):
        ensemble.signal(number, signal.SIGTERM)
        if code := ensemble.wait(number):
            failures.append(f"server {number + 1} exited with {code}: {ensemble.log_tail(number)}")
        ensemble.restart(number)
    return failures


@contextmanager
def producing(client: Client) -> Iterator[list[bytes]]:
    """Create the workers' znodes, and keep the queue filled. Yield the growing list of the jobs that were added."""
    client.create(REPORT)
    for partition in range(PARTITIONS):
        client.create(f"{OFFSETS}/{partition}", b"0", make_parents=True)
    queue, should_stop = client.queue(JOBS), threading.Event()
    jobs: list[bytes] = []

    def produce() -> None:
        while not should_stop.wait(WORK):
            new = [b"%d" % (len(jobs) + number) for number in range(BACKLOG - queue.size())]
            queue.put_all(new)
            jobs.extend(new)

    with ThreadPoolExecutor(1) as thread:
        producer = thread.submit(produce)
        try:
            yield jobs
        finally:
            should_stop.set()
            producer.result()


class Workers:
    """The worker processes, by their index in `runtimes`. Each process has its own files for stdout and stderr."""

    def __init__(self, runtimes: Sequence[str], servers: str, directory: Path) -> None:
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.failures: list[str] = []
        """Message for each process that has exited with another code than 0, or has written to stderr."""
        self.exit_times: list[float] = []
        """Seconds from each signal to the exit of the workers that got it."""
        self._runtimes = runtimes
        self._servers = servers
        self._directory = directory
        self._files: dict[int, Path] = {}
        """File with the records of each worker's latest process."""

    def start(self, number: int) -> None:
        """Start a worker, and wait until it works on a job and on a partition."""
        file = self._directory / f"worker-{number}-{len(self.exit_times)}.records"
        command = [sys.executable, "-m", "tests.bench.deployment_worker", self._runtimes[number], self._servers]
        with file.open("ab") as stdout, file.with_suffix(".log").open("ab") as stderr:
            process = subprocess.Popen(command, stdout=stdout, stderr=stderr, env=environment_with_bytecode())
        self.processes[number], self._files[number] = process, file

        def is_working() -> bool:
            if process.poll() is not None:
                raise LoadError(self._describe_exit(number))
            return {JOB, PARTITION} <= {record.kind for record in read(file)}

        wait_for(is_working, f"the worker on {self._runtimes[number]} has a job and a partition")

    def stop(self, numbers: Sequence[int], which: signal.Signals) -> None:
        """Send a signal to workers, and wait for their exits. A worker is killed after TIMEOUT."""
        began = time.monotonic()
        for number in numbers:
            self.processes[number].send_signal(which)
        for number in numbers:
            process = self.processes[number]
            with suppress(LoadError):
                wait_for(lambda: process.poll() is not None, "the worker has exited")  # noqa: B023
            process.kill()
            if process.wait() or self._stderr(number):
                self.failures.append(self._describe_exit(number))
        self.exit_times.append(time.monotonic() - began)

    def records(self) -> list[Record]:
        return [record for file in self._directory.glob("*.records") for record in read(file)]

    def _stderr(self, number: int) -> str:
        return self._files[number].with_suffix(".log").read_text()

    def _describe_exit(self, number: int) -> str:
        process, runtime = self.processes[number], self._runtimes[number]
        return f"process {process.pid} on {runtime} exited with {process.returncode}\n{self._stderr(number)}"


@contextmanager
def open_workers(runtimes: Sequence[str], servers: str, directory: Path) -> Iterator[Workers]:
    """Yield a pool without workers, and kill the workers that still run at the end."""
    workers = Workers(runtimes, servers, directory)
    try:
        yield workers
    finally:
        for process in workers.processes.values():
            process.kill()
            process.wait()


def wait_for(condition: Callable[[], bool], what: str) -> None:
    """Raise `LoadError` unless the condition becomes true within TIMEOUT."""
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise LoadError(f"not within {TIMEOUT:g} s: {what}")
        time.sleep(POLL_PAUSE)


if __name__ == "__main__":
    main()
