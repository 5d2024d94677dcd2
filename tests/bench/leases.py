"""`python -m tests.bench.leases`: measure the memory of many leases, and the effect of their simultaneous expiry.

During the expiry, a client of each server holds a lock with the default session timeout, and writes behind its fence.
The benchmark fails if one of these locks is lost.
"""

from typing import Final

import click
import trio

from coord.admin import Admin
from coord.cli.bench.load import LoadError
from coord_client import Set, connect
from tests.bench.compare import Results, machine, publish
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord
from tests.bench.recorded.report import Figure, Report

CALLERS: Final = 100
MIN_RATE: Final = 700
"""Leases per second that the cluster must at least acquire, and end."""

SPARE_TIME: Final = 10.0  # seconds

FIGURES: Final = {
    "memory": Figure("memory of a lease with its znodes", "bytes"),
    "write": Figure("longest write during the expiry", "ms"),
    "late": Figure("delay of the last expiry", "s"),
}


@click.command(context_settings={"show_default": True})
@click.option("--leases", type=click.IntRange(1, 100_000), default=50_000, help="Number of leases.")
def main(*, leases: int) -> None:
    """Let many leases, each on a lock of its own, expire at the same time.

    Takes about two minutes. The machine should have nothing else to do.
    """
    results = measure(leases)
    conditions = [f"Three servers, {leases:,} leases.", f"{machine()}."]
    command = f"python -m tests.bench.leases --leases {leases}"
    publish(Report(command, conditions, ["coord"], results.rows(FIGURES, ["coord"])), None)


def measure(leases: int) -> Results:
    """Start three servers, and measure the `FIGURES`."""
    with Ensemble(Coord(), size=3) as ensemble:
        ensemble.start()
        return trio.run(_measure, ensemble, leases)


async def _measure(ensemble: Ensemble, leases: int) -> Results:
    results = Results()
    servers = [str(address) for address in ensemble.addresses]
    max_duration = leases / MIN_RATE + SPARE_TIME
    expires_at = trio.current_time() + max_duration

    megabytes_before = max(ensemble.memory_megabytes())
    await _acquire_all(servers[0], leases, expires_at)
    added_megabytes = max(ensemble.memory_megabytes()) - megabytes_before
    results.add("memory", "coord", added_megabytes * 2**20 / leases)

    await trio.sleep_until(expires_at - 1)
    write_times: list[float] = []
    async with trio.open_nursery() as writers:
        for server in servers:
            writers.start_soon(_write_under_lock, server, write_times)
        with trio.fail_after(max_duration):
            await _wait_for_expiry(servers[0])
        results.add("late", "coord", trio.current_time() - expires_at)
        writers.cancel_scope.cancel()
    results.add("write", "coord", max(write_times) * 1000)
    return results


async def _acquire_all(server: str, leases: int, expires_at: float) -> None:
    numbers = iter(range(leases))

    async def acquire_some() -> None:
        for number in numbers:
            ttl = expires_at - trio.current_time()
            if ttl < 2:
                raise LoadError(f"the cluster acquires fewer than {MIN_RATE} leases a second")
            await client.lock(f"/devices/{number}").lease(f"booking-{number}").acquire(ttl)

    async with connect(server) as client, trio.open_nursery() as callers:
        for _ in range(CALLERS):
            callers.start_soon(acquire_some)


async def _write_under_lock(server: str, write_times: list[float]) -> None:
    async with connect(server) as client, client.lock(f"/writers/{server}") as held:
        while True:
            began = trio.current_time()
            await client.transaction(held.fence(), Set("/writers", b""))
            write_times.append(trio.current_time() - began)


async def _wait_for_expiry(server: str) -> None:
    async with connect(server) as client:
        while (await Admin(client).status()).leases:
            await trio.sleep(0.2)


if __name__ == "__main__":
    main()
