"""Compare reads and writes under each policy with plain ones, and CRDT writes in a minority with one fsync.

Run it with `python -m tests.bench.policies`. The measurements alternate, so that noise affects all of them.
"""

import os
import time
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

import click
import trio

from coord.cli.bench.scenario import Scenario, run_scenario
from coord.testing.local.cluster import LocalCluster, running
from coord.testing.local.ports import free_ports
from coord_client import Client, connect
from coord_client._admin.four_letter_words import monitor
from coord_protocol.address import Address
from coord_protocol.policies import parse_policy

WRITES = 500
JOIN_TIMEOUT = 10.0  # seconds for all members to join a new chain


class Variant(NamedTuple):
    """A subtree whose rate is compared with the rate of a cluster without policies."""

    name: str
    policy: str = ""
    has_chain: bool = False
    """Whether another, idle chain subtree exists, so that all members belong to the chain before the load begins."""


PLAIN = Variant("plain")
BESIDE_CHAIN = Variant("plain, beside a chain subtree", has_chain=True)
VARIANTS = {
    "get": (
        PLAIN,
        Variant("reads=any", "reads=any"),
        Variant("reads=linearizable", "reads=linearizable"),
        Variant("kind=chain, clean", "kind=chain", has_chain=True),
        BESIDE_CHAIN,
    ),
    "set": (PLAIN, Variant("kind=chain", "kind=chain", has_chain=True), BESIDE_CHAIN),
}
"""Variants by the operation that is measured."""


def rate(address: str, mix: str, policy: str, seconds: float) -> float:
    """Return the operations per second of 64 sessions with one outstanding operation each."""
    scenario = Scenario(mix, 64, 1, policy=parse_policy(policy) if policy else None)
    measured = run_scenario([Address.parse(address)], scenario, warmup=seconds / 2, duration=seconds)
    assert not measured.errors, measured.errors
    return measured.latencies.count / measured.seconds


async def follower_of(cluster: LocalCluster) -> int:
    return await cluster.leader() % len(cluster.members) + 1


async def form_chain(cluster: LocalCluster, client: Client) -> None:
    await client.admin.set_policy("/idle", "kind=chain")
    with trio.fail_after(JOIN_TIMEOUT):
        for address in map(cluster.address, cluster.members):
            while (await trio.to_thread.run_sync(monitor, address)).get("zk_coord_chain_serving") != "1":
                await trio.sleep(0.01)


async def compare_at(cluster: LocalCluster, role: str, mix: str, rounds: int, seconds: float) -> None:
    address = cluster.address(await cluster.leader() if role == "leader" else await follower_of(cluster))
    rates: dict[Variant, list[float]] = {variant: [] for variant in VARIANTS[mix]}
    async with connect(address) as client:
        await form_chain(cluster, client)  # also waits until a new cluster accepts all policies
        # Many short rounds in random order, because the speed of a shared machine changes within seconds.
        for number in range(rounds):
            for variant in Random(number).sample(list(rates), len(rates)):
                await (form_chain(cluster, client) if variant.has_chain else client.admin.clear_policy("/idle"))
                rates[variant].append(await trio.to_thread.run_sync(rate, address, mix, variant.policy, seconds))
    click.echo(f"{'reads' if mix == 'get' else 'writes'}/s at the {role}")
    for variant, measured in rates.items():
        share = median(one / plain for one, plain in zip(measured, rates[PLAIN], strict=True))
        click.echo(f"    {variant.name:30}{median(measured):9,.0f}  {share:.2f} of plain")


async def compare_rates(directory: Path, rounds: int, seconds: float) -> None:
    ports = free_ports(6)
    async with LocalCluster(directory / "rates", ports[:3], ports[3:]) as cluster:
        await cluster.start()
        for mix in VARIANTS:
            for role in ("leader", "follower"):
                await compare_at(cluster, role, mix, rounds, seconds)


def time_sync(path: Path) -> float:
    """Return the seconds for overwriting one record and flushing it."""
    with path.open("r+b", buffering=0) as file:
        start = time.perf_counter()
        file.write(bytes(100))
        os.fdatasync(file)
        return time.perf_counter() - start


async def compare_crdt_writes(directory: Path) -> None:
    writes, syncs = [], []
    (directory / "probe").touch()
    async with running(directory / "minority") as cluster:
        member = await follower_of(cluster)
        async with connect(cluster.address(member)) as client:
            await client.admin.set_policy("/visits", "kind=crdt type=counter")
        cluster.network.isolate(member)
        async with connect(cluster.address(member), read_only=True) as client:
            for _ in range(WRITES):
                start = time.perf_counter()
                await client.crdt.counter("/visits").add(1)
                writes.append(time.perf_counter() - start)
                syncs.append(time_sync(directory / "probe"))
    click.echo(
        f"{WRITES} CRDT writes in a minority, all answered: p50 {1000 * median(writes):.2f} ms;"
        f" one fsync {1000 * median(syncs):.2f} ms"
    )


@click.command(help=__doc__)
@click.option("--rounds", default=20, show_default=True, help="Measurements of each variant.")
@click.option("--seconds", default=0.25, show_default=True, help="Duration of each measurement.")
def main(rounds: int, seconds: float) -> None:
    with TemporaryDirectory() as directory:
        trio.run(compare_rates, Path(directory), rounds, seconds)
        trio.run(compare_crdt_writes, Path(directory))


if __name__ == "__main__":
    main()
