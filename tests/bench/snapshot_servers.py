"""Servers for the snapshot benchmarks: start and fill them, and take snapshots."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from coord.cli.bench.load import LoadError
from coord.cli.bench.scenario import znode_fixture
from coord_client.sync import connect
from coord_protocol.address import Address
from coord_protocol.errors import Code, CoordError
from coord_protocol.requests import GetDataRequest, OpCode
from tests.bench.ensembles import Ensemble, Layout
from tests.bench.kinds import Coord
from tests.bench.trace.cluster import PROGRAM

VALUE: Final = bytes(100)
ROOT: Final = "/snapshots"
SIBLINGS: Final = 1000  # znodes below one parent
NEVER: Final = 1 << 50  # bytes of log; so large that no snapshot is taken automatically


class TurnCoord(Coord):
    """A coord server that records its turns and takes snapshots at the given log size."""

    def __init__(self, log_bytes: int | None = None) -> None:
        """`log_bytes`: log size at which a snapshot is taken; None for the default."""
        self._log_bytes = log_bytes

    def command(self, layout: Layout, number: int) -> list[str]:
        flags = super().command(layout, number)[len(self.program) :]
        command = [*PROGRAM, "turn-times", str(turns_file(layout, number)), *flags]
        if self._log_bytes is not None:
            configuration = layout.of(number) / "coord.toml"
            configuration.write_text(f"[snapshots]\nlog_bytes = {self._log_bytes}\n")
            command += ["--config", str(configuration)]
        return command


def turns_file(layout: Layout, number: int) -> Path:
    return layout.of(number) / "turns"


def data_of(layout: Layout, number: int) -> Path:
    return layout.of(number) / "data"


def path_of(number: int) -> str:
    """Path of a znode by its number.

    >>> path_of(1002)
    '/snapshots/1/0000001002'
    """
    return f"{ROOT}/{number // SIBLINGS}/{number:010d}"


def plant(address: Address, znodes: int) -> float:
    """Create `znodes` znodes of 100 bytes and their parents. Returns the seconds that this took."""
    begin = time.monotonic()
    with znode_fixture([address]) as planting:
        planting.create([ROOT], b"")
        planting.create((f"{ROOT}/{parent}" for parent in range(-(-znodes // SIBLINGS))), b"")
        planting.create(map(path_of, range(znodes)), VALUE)
    return time.monotonic() - begin


def get_once(address: Address, path: str, timeout: float) -> bool:
    """Whether the server answers a getData."""
    try:
        with znode_fixture([address], timeout) as reading:
            reading.ask(OpCode.GET_DATA, [GetDataRequest(path, False).encode()], allowed={Code.OK})
    except LoadError:
        return False
    return True


def take_snapshot(address: Address) -> float:
    """Have the server take a snapshot now. Returns the seconds until it was durable."""
    begin = time.monotonic()
    with connect(str(address)) as operator:
        operator.admin.snapshot()
    return time.monotonic() - begin


@contextmanager
def snapshots_of(ensemble: Ensemble, seconds: list[float]) -> Iterator[None]:
    """Take snapshots on all servers continuously for the duration of the scope.

    The duration of each is added to `seconds`. Waits at the end for unfinished snapshots.
    """
    failures: list[Exception] = []
    is_over = threading.Event()

    def take_all(address: Address) -> None:
        try:
            while not is_over.is_set():
                seconds.append(take_snapshot(address))
        except CoordError as error:
            failures.append(error)

    threads = [threading.Thread(target=take_all, args=(address,)) for address in ensemble.addresses]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join()
    if failures:
        raise failures[0]
