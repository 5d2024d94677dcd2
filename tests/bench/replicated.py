"""`uv run --with pysyncobj==0.3.17 python -m tests.bench.replicated`: a replicated counter on coord and on PySyncObj.

Each system runs three replicas, each in a process of its own. One replica submits additions, and keeps a fixed number
of them outstanding. The time of a measurement ends when all three replicas have applied all additions.

coord's replicas use three servers, which sync each write; the submitting replica is connected to a follower. PySyncObj
has its default settings and a journal on disk, and the submitting replica is a follower.
"""

import asyncio
import multiprocessing
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from importlib import import_module
from multiprocessing.connection import Connection
from typing import Any, NamedTuple

import click

from coord.testing.local.ports import free_ports
from coord_client import connect
from tests.bench.compare import machine
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord
from tests.bench.versions import leader_first

OUTSTANDING = (1, 64, 4096)
TIMEOUT = 60.0  # seconds for a replica's answer; reached only by a replica that hangs
POLL_INTERVAL = 0.002  # seconds between two looks at a replica of PySyncObj


class Load(NamedTuple):
    """Tells a replica to submit additions. It answers with the counter's last value, and with each latency."""

    outstanding: int
    seconds: float


@dataclass
class Counter:
    value: int = 0

    def apply(self, amount: int) -> int:
        self.value += amount
        return self.value


def coord_replica(pipe: Connection, address: str) -> None:
    """Serve the benchmark's messages: a `Load`, or a value that the counter must reach."""

    async def add_until(counter: Any, end: float, latencies: list[float]) -> None:
        while (begin := time.monotonic()) < end:
            await counter.submit(1)
            latencies.append(time.monotonic() - begin)

    async def serve() -> None:
        async with connect(address) as client, client.replicated("/counter", Counter) as counter:
            pipe.send(True)
            while True:
                message = await asyncio.to_thread(pipe.recv)
                latencies: list[float] = []
                if isinstance(message, Load):
                    end = time.monotonic() + message.seconds
                    await asyncio.gather(*(add_until(counter, end, latencies) for _ in range(message.outstanding)))
                else:
                    await counter.sync()
                    assert counter.state.value == message
                pipe.send((counter.state.value, latencies))

    asyncio.run(serve())


def pysyncobj_replica(pipe: Connection, own: str, others: list[str], journal: str) -> None:
    """Serve the same messages as `coord_replica`. The first answer says whether this replica is a follower."""
    pysyncobj = import_module("pysyncobj")
    counter = import_module("pysyncobj.batteries").ReplCounter()
    replica = pysyncobj.SyncObj(own, others, pysyncobj.SyncObjConf(journalFile=journal), consumers=[counter])
    counter.add(0, sync=True, timeout=TIMEOUT)
    pipe.send(replica.getStatus()["leader"].address != own)
    while True:
        message = pipe.recv()
        latencies: list[float] = []
        if isinstance(message, Load):
            _add_with_callbacks(counter, message, latencies)
        else:
            while counter.get() < message:
                time.sleep(POLL_INTERVAL)
        pipe.send((counter.get(), latencies))


def _add_with_callbacks(counter: Any, load: Load, latencies: list[float]) -> None:
    end, finished = time.monotonic() + load.seconds, threading.Semaphore(0)

    def add() -> None:
        def on_result(_: object, error: int) -> None:
            if not error:
                latencies.append(time.monotonic() - begin)
            add()

        if (begin := time.monotonic()) < end:
            counter.add(1, callback=on_result)
        else:
            finished.release()

    for _ in range(load.outstanding):
        add()
    for _ in range(load.outstanding):
        assert finished.acquire(timeout=TIMEOUT), "an addition has no result"


def receive(pipe: Connection) -> Any:
    if not pipe.poll(TIMEOUT):
        raise click.ClickException(f"a replica has not answered in {TIMEOUT:g} s")
    return pipe.recv()


@contextmanager
def replicas(serve: Callable[..., None], arguments: list[tuple[Any, ...]]) -> Iterator[list[Connection]]:
    """Run one process for each tuple of arguments. Yield their pipes; the first pipe is a follower's."""
    context, pipes = multiprocessing.get_context("spawn"), []
    with ExitStack() as stack:
        for each in arguments:
            ours, theirs = context.Pipe()
            process = context.Process(target=serve, args=(theirs, *each))
            process.start()
            theirs.close()  # so that the end of the process ends each wait for it
            stack.callback(process.join)
            stack.callback(process.kill)
            pipes.append(ours)
        yield sorted(pipes, key=lambda pipe: not receive(pipe))


@contextmanager
def on_coord() -> Iterator[list[Connection]]:
    with Ensemble(Coord()) as ensemble:
        ensemble.start()
        ensemble.await_all()
        with replicas(coord_replica, [(str(address),) for address in reversed(leader_first(ensemble))]) as pipes:
            yield pipes


@contextmanager
def on_pysyncobj() -> Iterator[list[Connection]]:
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    with tempfile.TemporaryDirectory() as directory:
        arguments = [(own, [one for one in addresses if one != own], f"{directory}/{own[-5:]}") for own in addresses]
        with replicas(pysyncobj_replica, arguments) as pipes:
            yield pipes


def measure(pipes: list[Connection], load: Load) -> tuple[float, float]:
    """Return the additions per second, and their median latency in seconds."""
    begin = time.monotonic()
    pipes[0].send(load)
    value, latencies = receive(pipes[0])
    for pipe in pipes[1:]:
        pipe.send(value)
        receive(pipe)
    return len(latencies) / (time.monotonic() - begin), statistics.median(latencies)


@click.command()
@click.option("--rounds", type=click.IntRange(1, 100), default=3, show_default=True, help="Measurements of each load.")
@click.option("--duration", type=click.FloatRange(1, 30), default=3.0, show_default=True, help="Seconds of each.")
def main(*, rounds: int, duration: float) -> None:
    """Compare coord's replicated state machine with PySyncObj."""
    systems = {"coord": on_coord, "PySyncObj": on_pysyncobj}
    measured: dict[tuple[int, str], list[tuple[float, float]]] = {}
    for _ in range(rounds):
        for name, start in systems.items():
            with start() as pipes:
                for outstanding in OUTSTANDING:
                    measured.setdefault((outstanding, name), []).append(measure(pipes, Load(outstanding, duration)))
    click.echo("| outstanding commands | system | commands per second | median latency in ms |\n|---|---|---|---|")
    for (outstanding, name), figures in sorted(measured.items()):
        rate, latency = map(statistics.median, zip(*figures, strict=True))
        click.echo(f"| {outstanding} | {name} | {rate:,.0f} | {latency * 1000:.1f} |")
    click.echo(f"\nMedians of {rounds} interleaved rounds; {machine()}.")


if __name__ == "__main__":
    main()
