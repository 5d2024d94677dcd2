"""Compare reads under each policy with plain reads, and merged writes in a minority with one fsync.

Run it with `python -m tests.bench.policies`. The measurements alternate, so that noise affects all of them.
"""

import os
import time
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory

import click
import trio

from coord.cli.bench.scenario import Scenario, run_scenario
from coord.local.cluster import LocalCluster, running
from coord.local.ports import free_ports
from coord.tour.choices import create_subtree
from coord_client import connect
from coord_protocol.address import Address
from coord_protocol.policies import DataType, Policy, parse_policy

TARGETS = {"reads=any": 1.0, "reads=linearizable": 0.5, "kind=chain": 0.9}
"""Lowest rate of reads under each policy, as a share of the rate of plain reads."""

WRITES = 500
CHAIN_WARMUP = 1.5  # seconds in which all members join a new chain; until then reads wait
SETTLE = 1.0  # seconds in which a new cluster activates its level


def read_rate(address: str, policy: str, seconds: float) -> float:
    """Return the reads per second of 64 sessions with one outstanding read each. `policy`: "" for plain reads."""
    scenario = Scenario("get", 64, 1, policy=parse_policy(policy) if policy else None)
    measured = run_scenario([Address.parse(address)], scenario, warmup=seconds / 2, duration=seconds)
    assert not measured.errors, measured.errors
    return measured.latencies.count / measured.seconds


async def follower_of(cluster: LocalCluster) -> int:
    await trio.sleep(SETTLE)
    return await cluster.leader() % len(cluster.members) + 1


async def compare_reads(directory: Path, rounds: int, seconds: float) -> None:
    rates: dict[str, list[float]] = {policy: [] for policy in ("", *TARGETS)}
    ports = free_ports(6)
    async with LocalCluster(directory / "reads", ports[:3], ports[3:]) as cluster:
        await cluster.start()
        address = cluster.address(await follower_of(cluster))
        await trio.to_thread.run_sync(read_rate, address, "kind=chain", CHAIN_WARMUP)
        # Many short rounds in random order, because the speed of a shared machine changes within seconds.
        for number in range(rounds):
            for policy in Random(number).sample(list(rates), len(rates)):
                rates[policy].append(await trio.to_thread.run_sync(read_rate, address, policy, seconds))
    click.echo(f"{'plain, on a follower':22}{median(rates['']):9,.0f} reads/s")
    for policy, target in TARGETS.items():
        share = median(rate / plain for rate, plain in zip(rates[policy], rates[""], strict=True))
        click.echo(f"{policy:22}{median(rates[policy]):9,.0f} reads/s, {share:.2f} of plain (target: {target})")


def time_sync(path: Path) -> float:
    """Return the seconds for overwriting one record and flushing it."""
    with path.open("r+b", buffering=0) as file:
        start = time.perf_counter()
        file.write(bytes(100))
        os.fdatasync(file)
        return time.perf_counter() - start


async def compare_writes(directory: Path) -> None:
    writes, syncs = [], []
    (directory / "probe").touch()
    async with running(directory / "minority") as cluster:
        member = await follower_of(cluster)
        async with connect(cluster.address(member)) as client:
            await create_subtree(client, "/visits", Policy(type=DataType.COUNTER))
        cluster.network.isolate(member)
        async with connect(cluster.address(member), read_only=True) as client:
            for _ in range(WRITES):
                start = time.perf_counter()
                await client.counter("/visits").add(1)
                writes.append(time.perf_counter() - start)
                syncs.append(time_sync(directory / "probe"))
    click.echo(
        f"{WRITES} merged writes in a minority, all answered: p50 {1000 * median(writes):.2f} ms;"
        f" one fsync {1000 * median(syncs):.2f} ms (target: at most 1 ms more)"
    )


@click.command(help=__doc__)
@click.option("--rounds", default=40, show_default=True, help="Measurements of reads for each policy.")
@click.option("--seconds", default=0.25, show_default=True, help="Duration of each of them.")
def main(rounds: int, seconds: float) -> None:
    with TemporaryDirectory() as directory:
        trio.run(compare_reads, Path(directory), rounds, seconds)
        trio.run(compare_writes, Path(directory))


if __name__ == "__main__":
    main()
