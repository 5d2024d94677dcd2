"""`python -m tests.bench.slow_disks`: let all disks of a cluster become slow, and show what its clients keep."""

import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click
import trio

from coord.cli.bench.load import LoadError
from coord_client import CoordError, connect
from coord_protocol.address import Address
from tests.bench.compare import machine, publish, tell
from tests.bench.ensembles import Ensemble, Kind, Layout
from tests.bench.kinds import Coord, ZooKeeper
from tests.bench.places import with_adjustable_disk
from tests.bench.recorded.report import Figure, Report, Row

SYNCS: Final = (1.2, 2.0, 4.0)  # seconds
SECONDS: Final = 30.0
HOLDERS: Final = 6
SESSION_TIMEOUT: Final = 10.0  # seconds; about eight times the shortest sync
MARGIN: Final = 0.5  # seconds before its session's deadline at which a lock with default settings is lost
DELAY_FILE: Final = "delay"


@dataclass(frozen=True, slots=True)
class Outcome:
    writes: int
    """Number of acknowledged writes of one client that waits for each reply."""
    locks: int
    """Number of holders that have kept their lock."""


class OnAdjustableDisk:
    """A kind of server whose syncs are delayed by the content of `DELAY_FILE` in the ensemble's directory."""

    def __init__(self, kind: Kind) -> None:
        self._kind = kind
        self.name, self.speaks_zookeeper = kind.name, kind.speaks_zookeeper

    def check_installed(self) -> None:
        self._kind.check_installed()

    def command(self, layout: Layout, number: int) -> list[str]:
        return with_adjustable_disk(layout.directory / DELAY_FILE, self._kind.command(layout, number))

    def is_leading(self, address: Address) -> bool:
        return self._kind.is_leading(address)

    def write_once(self, addresses: Sequence[Address]) -> bool:
        return self._kind.write_once(addresses)


@click.command()
@click.option(
    "--data", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this file, as JSON."
)
def main(*, data: Path | None) -> None:
    """Print the writes and the locks of coord and of ZooKeeper with slow syncs. Takes about four minutes."""
    logging.getLogger("coord_client").addHandler(logging.NullHandler())  # lost locks are expected
    kinds: list[Kind] = [Coord(), ZooKeeper()]
    rows = []
    for sync in SYNCS:
        tell(f"fsync of {sync:g} s")
        try:
            found = {kind.name: measure(kind, sync, SECONDS) for kind in kinds}
        except LoadError as error:
            raise click.ClickException(str(error)) from None
        writes = {name: outcome.writes * 60 / SECONDS for name, outcome in found.items()}
        locks = {name: outcome.locks * 100 / HOLDERS for name, outcome in found.items()}
        rows.append(Row(Figure(f"fsync of {sync:g} s: writes per minute"), writes, None))
        rows.append(Row(Figure(f"fsync of {sync:g} s: percentage of locks kept"), locks, None))
    clients = f"One writer and {HOLDERS} holders have a session timeout of {SESSION_TIMEOUT:g} s."
    method = f"All three disks are slow for {SECONDS:g} s. {clients}"
    names = [kind.name for kind in kinds]
    publish(Report("python -m tests.bench.slow_disks", [method, f"{machine()}."], names, rows), data)


def measure(kind: Kind, sync: float, seconds: float) -> Outcome:
    """Start a cluster with fast disks, and then add `sync` to each sync for `seconds`. Raises `LoadError`."""
    with Ensemble(OnAdjustableDisk(kind)) as ensemble:
        ensemble.start()
        ensemble.await_all()
        servers = ",".join(map(str, ensemble.addresses))
        return trio.run(_use, servers, ensemble.layout.directory / DELAY_FILE, sync, seconds)


async def _use(servers: str, delay_file: Path, sync: float, seconds: float) -> Outcome:
    holders: set[int] = set()
    writes = 0

    async def hold(number: int, task_status: trio.TaskStatus[None]) -> None:
        """Keep a session for as long as it would keep a lock. `client.lock` itself does not work on ZooKeeper."""
        async with connect(servers, session_timeout=SESSION_TIMEOUT) as client:
            session, first = client.session, client.session_id
            holders.add(number)
            task_status.started()
            while session.session_id == first and trio.current_time() < session.deadline - MARGIN:
                await trio.sleep_until(session.deadline - MARGIN)
            holders.discard(number)

    async def write(task_status: trio.TaskStatus[None]) -> None:
        nonlocal writes
        async with connect(servers, session_timeout=SESSION_TIMEOUT) as client:
            await client.create("/value")
            task_status.started()
            while True:
                with suppress(CoordError):
                    await client.set("/value", b"value")
                    writes += 1
                await trio.sleep(0.01)

    async with trio.open_nursery() as nursery:
        for number in range(HOLDERS):
            await nursery.start(hold, number)
        await nursery.start(write)
        await trio.Path(delay_file).write_text(f"{sync * 1e6:.0f}")
        before = writes
        await trio.sleep(seconds)
        outcome = Outcome(writes - before, len(holders))
        await trio.Path(delay_file).unlink()
        nursery.cancel_scope.cancel()
    return outcome


if __name__ == "__main__":
    main()
