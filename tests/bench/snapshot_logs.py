"""Measure the largest disk usage of a server's log and snapshots under full write load."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from coord.cli.bench.scenario import Scenario, run_scenario
from coord.server.storage.wal import SEGMENT_BYTES
from tests.bench.compare import tell
from tests.bench.ensembles import Ensemble
from tests.bench.snapshot_servers import TurnCoord, data_of, plant

LOAD: Final = Scenario("set", 16, 64)
SAMPLE_PAUSE: Final = 0.05  # seconds


@dataclass(slots=True)
class Sizes:
    """Largest sizes seen, in bytes, including reserved space."""

    log: int = 0
    snapshots: int = 0
    """All snapshots together, including an unfinished one."""
    snapshot: int = 0
    """The largest single snapshot."""
    taken: set[str] = field(default_factory=set)
    """Names of all snapshots that were seen."""
    writes: int = 0

    def sample(self, data: Path) -> None:
        snapshots = files_of(data / "snapshots")
        self.log = max(self.log, sum(size for name, size in files_of(data).items() if name.endswith(".wal")))
        self.snapshots = max(self.snapshots, sum(snapshots.values()))
        self.snapshot = max(self.snapshot, *snapshots.values(), 0)
        self.taken |= {name for name in snapshots if name.endswith(".snap")}


def measure_log(log_bytes: int | None, znodes: int, seconds: float) -> Sizes:
    """Run one server with `znodes` znodes under load for `seconds`. `log_bytes`: None for the default setting. Raises
    `LoadError`."""
    with Ensemble(TurnCoord(log_bytes), 1) as ensemble:
        ensemble.start()
        with watched(data_of(ensemble.layout, 0)) as sizes:
            plant(ensemble.addresses[0], znodes)
            measured = run_scenario(ensemble.addresses, LOAD, warmup=0.0, duration=seconds)
        sizes.writes = znodes + measured.latencies.count
    tell(f"log: {sizes.writes:,} writes, {len(sizes.taken)} snapshots")
    return sizes


def bound(sizes: Sizes, log_bytes: int) -> int:
    """Upper bound of the log's size on disk, as documented in `coord.core.config`.

    One segment is added for entries that are written during a snapshot: it holds two seconds of writes at full speed,
    and a snapshot of this size takes less than one.
    """
    return 2 * max(log_bytes, sizes.snapshot) + 3 * SEGMENT_BYTES


@contextmanager
def watched(data: Path) -> Iterator[Sizes]:
    """Record the sizes in a server's directory for the duration of the scope."""
    sizes = Sizes()
    is_over = threading.Event()

    def watch() -> None:
        while not is_over.wait(SAMPLE_PAUSE):
            sizes.sample(data)

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield sizes
    finally:
        is_over.set()
        thread.join()


def files_of(directory: Path) -> dict[str, int]:
    """File sizes by name. Files may be deleted meanwhile."""
    found = {}
    for path in directory.glob("*"):
        try:
            if path.is_file():
                found[path.name] = path.stat().st_size
        except FileNotFoundError:
            continue
    return found
