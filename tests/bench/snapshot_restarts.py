"""Measure the restart time of a server from a snapshot and from its log, compared with ZooKeeper, and its memory."""

import signal
import time
from contextlib import ExitStack
from typing import Final

from coord.cli.bench.load import LoadError
from tests.bench.compare import Results, tell
from tests.bench.ensembles import START_TIMEOUT, Ensemble, Kind
from tests.bench.kinds import PROBE_TIMEOUT, ZooKeeper
from tests.bench.snapshot_servers import NEVER, TurnCoord, get_once, path_of, plant, take_snapshot

FROM_SNAPSHOT: Final = "coord, from a snapshot"
FROM_LOG: Final = "coord, from its log alone"
ZOOKEEPER: Final = "ZooKeeper 3.8"
RESTART: Final = "restart"
FILLED: Final = "bytes per znode, filled"
RESTARTED: Final = "bytes per znode, restarted"
PROBE_PAUSE: Final = 0.01


def measure_restarts(znodes: int, rounds: int, heap: str) -> Results:
    """Seconds and bytes by kind of server: one server each, with the same znodes. Raises `LoadError`."""
    results = Results()
    last = path_of(znodes - 1)
    with ExitStack() as stack:
        kinds: dict[str, Kind] = {
            FROM_SNAPSHOT: TurnCoord(NEVER),
            FROM_LOG: TurnCoord(NEVER),
            ZOOKEEPER: ZooKeeper(heap),
        }
        ensembles = {name: stack.enter_context(Ensemble(kind, 1)) for name, kind in kinds.items()}
        empty: dict[str, float] = {}
        for name, ensemble in ensembles.items():
            ensemble.start()
            empty[name] = memory(ensemble)
            seconds = plant(ensemble.addresses[0], znodes)
            results.add(FILLED, name, (memory(ensemble) - empty[name]) / znodes)
            tell(f"{name}: {znodes:,} znodes in {seconds:.1f} s, {memory(ensemble) / 1e6:,.0f} MB")
        take_snapshot(ensembles[FROM_SNAPSHOT].addresses[0])
        for _ in range(rounds):
            for name, ensemble in ensembles.items():
                seconds = restart(ensemble, last)
                tell(f"{name}: serves after {seconds:.2f} s, {memory(ensemble) / 1e6:,.0f} MB")
                results.add(RESTART, name, seconds)
                results.add(RESTARTED, name, (memory(ensemble) - empty[name]) / znodes)
    return results


def memory(ensemble: Ensemble) -> float:
    """Resident memory of the single server in bytes."""
    return ensemble.memory_megabytes()[0] * 1024 * 1024


def restart(ensemble: Ensemble, path: str) -> float:
    """Stop the single server cleanly and restart it. Returns the seconds from its start to its answer to a getData."""
    ensemble.signal(0, signal.SIGTERM)
    ensemble.wait(0)
    begin = time.monotonic()
    ensemble.launch(0)
    while not get_once(ensemble.addresses[0], path, PROBE_TIMEOUT):
        if time.monotonic() - begin > START_TIMEOUT:
            raise LoadError(f"{ensemble.kind.name} does not serve {START_TIMEOUT:.0f} s after its start")
        time.sleep(PROBE_PAUSE)
    return time.monotonic() - begin
