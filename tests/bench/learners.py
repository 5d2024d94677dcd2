"""`python -m tests.bench.learners`: the work that learners cause the leader of three voters."""

import re
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

import click
import trio

from coord.cli.bench.load import LoadError
from coord.cli.bench.scenario import Scenario, run_scenario
from coord.testing.local.cluster import LocalCluster
from coord.testing.local.ports import free_ports
from coord_protocol.address import Address
from tests.bench.compare import machine
from tests.bench.machine import exact_cpu_of, require
from tests.platform.processes import resident_of

VOTERS: Final = 3
LEARNERS: Final = 0, 1, 2, 4
WARMUP: Final = 0.2  # seconds
MIN_OPERATIONS: Final = 10  # for each session; with fewer, the operations in flight distort the costs per write
WRITES: Final = {"writes of 1 client": Scenario("set", 1, 1), "writes of 64 clients": Scenario("set", 64, 1)}
READS: Final = {"plain reads": Scenario("get", 64, 1), "reads after `sync`": Scenario("sync+get", 64, 1)}

Figures = dict[tuple[str, str], float]
"""The leader's costs in one cluster, by the load and by the name of the cost."""


class Usage(NamedTuple):
    """A reading of the leader's counters, or the difference of two readings."""

    seconds: float
    cpu_seconds: float
    sent_bytes: int

    def since(self, before: Usage) -> Usage:
        return Usage(
            self.seconds - before.seconds, self.cpu_seconds - before.cpu_seconds, self.sent_bytes - before.sent_bytes
        )

    def per_second(self, load: str) -> Figures:
        return {
            (load, "CPU, ms per second"): 1000 * self.cpu_seconds / self.seconds,
            (load, "sent, kB per second"): self.sent_bytes / 1000 / self.seconds,
        }

    def per_write(self, load: str, writes: int) -> Figures:
        return {
            (load, "CPU, µs per write"): 1e6 * self.cpu_seconds / writes,
            (load, "sent, bytes per write"): self.sent_bytes / writes,
        }


class Leader(NamedTuple):
    """The leader's process, and its address for clients."""

    pid: int
    address: Address

    def usage(self) -> Usage:
        """Read the counters. The bytes are the payload of all TCP connections, except for the clients' connections."""
        command = ["ss", "--tcp", "--numeric", "--info", "--processes", "--oneline", f"sport != :{self.address.port}"]
        sent = re.findall(rf"pid={self.pid},.* bytes_acked:(\d+)", subprocess.check_output(command, text=True))
        return Usage(time.monotonic(), exact_cpu_of(self.pid), sum(map(int, sent)))

    def usage_during(self, scenario: Scenario, servers: Sequence[Address], duration: float) -> tuple[Usage, int]:
        """Run a load against `servers`. Return the leader's usage, and the number of operations.

        On a busy machine, the load is repeated for longer until it has completed `MIN_OPERATIONS` for each session.
        """
        readings = []

        def meter() -> float:
            readings.append(self.usage())
            return readings[-1].cpu_seconds

        for factor in (1, 4, 16):
            readings.clear()
            measured = run_scenario(servers, scenario, warmup=WARMUP, duration=factor * duration, meter=meter)
            if measured.errors:
                break
            if measured.latencies.count >= MIN_OPERATIONS * scenario.sessions:
                return readings[-1].since(readings[0]), measured.latencies.count
        raise LoadError(f"the load failed: {measured}")


def run_loads(leader: Leader, read_servers: Sequence[Address], duration: float) -> Figures:
    time.sleep(WARMUP)
    before = leader.usage()
    time.sleep(duration)
    figures = leader.usage().since(before).per_second("idle")
    figures["idle", "memory, MB"] = resident_of(leader.pid)
    for load, scenario in READS.items():
        usage, _ = leader.usage_during(scenario, read_servers, duration)
        figures |= usage.per_second(load)
    for load, scenario in WRITES.items():
        usage, writes = leader.usage_during(scenario, [leader.address], duration)
        figures |= usage.per_write(load, writes)
    figures["after all loads", "memory, MB"] = resident_of(leader.pid)
    return figures


async def add_learner(cluster: LocalCluster) -> int:
    """Add a learner with the command of the guide, and return its id."""
    member = await cluster.add()
    await cluster.start_soon(member)
    arguments = str(member), cluster.peer_address(member), "--learner", "--servers", cluster.address(1)
    await trio.run_process([sys.executable, "-m", "coord", "member", "add", *arguments], capture_stdout=True)
    await cluster.wait_serving(member)
    return member


async def measure(learners: int, duration: float) -> Figures:
    """Measure all loads in a new cluster. The reads go to the learners, or to a follower if there is no learner."""
    ports = free_ports(2 * VOTERS)
    with TemporaryDirectory(prefix="bench-learners-") as directory:
        async with LocalCluster(Path(directory), ports[:VOTERS], ports[VOTERS:]) as cluster:
            await cluster.start()
            added = [await add_learner(cluster) for _ in range(learners)]
            leader = await cluster.leader()
            addresses = {member: Address.parse(cluster.address(member)) for member in cluster.members}
            read_servers = [addresses[member] for member in added or [min(addresses.keys() - {leader})]]
            process = Leader(cluster.processes[leader].pid, addresses[leader])
            figures = await trio.to_thread.run_sync(run_loads, process, read_servers, duration)
            if await cluster.leader() != leader:
                raise LoadError("the leader changed during the measurement: use an idle machine")
    return figures


def table(rounds: Sequence[dict[int, Figures]]) -> Iterator[str]:
    """Yield the lines of the table. Each round has the figures by the number of learners."""
    counts = list(rounds[0])
    headings = " | ".join(f"{count} learner{'' if count == 1 else 's'}" for count in counts)
    yield f"| load | cost at the leader | {headings} | one more learner |"
    yield "|---|---|" + "--:|" * (len(counts) + 1)
    for key in rounds[0][0]:
        medians = [statistics.median(each[count][key] for each in rounds) for count in counts]
        slope = statistics.linear_regression(counts, medians).slope
        yield f"| {' | '.join(key)} | {' | '.join(f'{median:,.1f}' for median in medians)} | {slope:+z,.1f} |"


@click.command()
@click.option("--rounds", type=click.IntRange(1, 100), default=3, show_default=True, help="Clusters of each size.")
@click.option("--duration", type=click.FloatRange(0.1, 60), default=0.8, show_default=True, help="Seconds of a load.")
def main(rounds: int, duration: float) -> None:
    """Print the leader's costs with 0, 1, 2 and 4 learners. Takes about 2 minutes."""
    require("ss", "ss", "iproute2")
    results = [{count: trio.run(measure, count, duration) for count in LEARNERS} for _ in range(rounds)]
    text = "\n".join([*table(results), "", f"Medians of {rounds} interleaved rounds; {machine()}."])
    click.echo(text)


if __name__ == "__main__":
    main()
