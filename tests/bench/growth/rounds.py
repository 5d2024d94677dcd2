"""One round at one point: start a cluster of that size, load it, kill its leader, and restart it."""

import multiprocessing
import signal
import time
from concurrent.futures import ProcessPoolExecutor
from multiprocessing.pool import ThreadPool
from statistics import median
from typing import Final

from coord.admin import Admin
from coord.admin.four_letter_words import monitor
from coord.cli.bench.load import LoadError, LoadResult
from coord.cli.bench.scenario import Scenario, run_scenario, znode_fixture
from coord_client.sync import connect
from coord_protocol.address import Address
from tests.bench.ensembles import SIZE, Ensemble, Layout
from tests.bench.growth.crowd import CROWD_TIMEOUT, Crowd, connect_crowd
from tests.bench.growth.figures import Round
from tests.bench.growth.trees import write_directories
from tests.bench.trace.marks import Span
from tests.bench.turns import TurnCoord, Turns, turns_file
from tests.operating import operate

WATCHERS: Final = 1000  # clients that share the watches
SESSIONS: Final = 64  # sessions of the load, with one outstanding request each
START_TIMEOUT: Final = 300.0  # seconds; three servers load 10⁷ znodes at once
SNAPSHOTS: Final = 5  # single gaps at 30,000 clients were between 31 and 307 ms on two cores (measured)
POLL_PAUSE: Final = 0.5
MEGABYTE: Final = 1024 * 1024


class _Coord(TurnCoord):
    """A server in one process, on any machine, that accepts more connections and znodes than by default."""

    def command(self, layout: Layout, number: int) -> list[str]:
        configuration = layout.of(number) / "coord.toml"
        configuration.write_text("[limits]\nmax_connections = 1_000_000\nmax_state_bytes = 20_000_000_000\n")
        return [*super().command(layout, number), "--config", str(configuration)]


def measure(axis: str, size: int, duration: float) -> Round:
    """Return the figures of a new cluster. `duration`: seconds of each load. Raises `LoadError`."""
    clients = {"clients": size, "watches": min(size, WATCHERS)}.get(axis, 0)
    with Ensemble(_Coord(), size if axis == "members" else SIZE, START_TIMEOUT) as ensemble:
        if axis == "znodes":
            empty = _empty_megabytes()
            with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:  # its end frees the memory
                pool.submit(write_directories, ensemble.layout, size).result()
            _start(ensemble)
        else:
            empty = _start(ensemble)
        with connect_crowd(ensemble.addresses, clients, size // clients if axis == "watches" else 0) as crowd:
            memory = ensemble.memory_megabytes()
            figures = {"memory": max(memory)}
            if axis != "members":
                figures["each"] = (sum(memory) - empty) * MEGABYTE / size / (SIZE if axis == "znodes" else 1)
            for name, mix in ("writes", "set"), ("reads", "get"):
                load = run_scenario(
                    ensemble.addresses, Scenario(mix, SESSIONS, 1), warmup=duration / 4, duration=duration
                )
                figures |= _speed(name, load)
            figures |= _fail_over(ensemble, crowd, clients)
            figures["snapshot"] = _snapshot_gap(ensemble, duration)
        if axis == "clients":
            figures["expiry"] = _expire(ensemble)
        figures["turn"] = _stop(ensemble)
    return figures


def _start(ensemble: Ensemble) -> float:
    """Start all servers, and return the sum of their memory in megabytes."""
    ensemble.start()
    ensemble.await_all()
    return sum(ensemble.memory_megabytes())


def _empty_megabytes() -> float:
    with Ensemble(_Coord()) as ensemble:
        return _start(ensemble)


def _speed(name: str, load: LoadResult) -> Round:
    if load.errors or load.out_of_order or load.went_back:
        raise LoadError(f"{name} were answered wrongly: {load}")
    return {name: load.latencies.count / load.seconds, f"{name} p99": load.latencies.quantile(0.99) / 1e6}


def _fail_over(ensemble: Ensemble, crowd: Crowd, clients: int) -> Round:
    """Kill the leader, wait for a write and for its clients, and start it again."""
    if crowd.arrivals != clients:
        raise LoadError(f"{crowd.arrivals - clients} idle clients were disconnected: is the machine overloaded?")
    leader = ensemble.leader()
    with znode_fixture([ensemble.addresses[leader - 1]]) as writer:
        begin = time.monotonic()
        ensemble.signal(leader, signal.SIGKILL)
        writer.create(["/after-election"], b"")
        figures = {"election": (time.monotonic() - begin) * 1000}
    if clients:
        crowd.await_arrivals(clients + len(range(leader, clients, SIZE)))
        figures["reconnect"] = time.monotonic() - begin
    ensemble.wait(leader)
    begin = time.monotonic()
    ensemble.restart(leader)
    return figures | {"restart": time.monotonic() - begin}


def _snapshot_gap(ensemble: Ensemble, duration: float) -> float:
    """Return the longest time in ms without a write on the leader during a snapshot: the median of several snapshots.

    A snapshot that outlasts its load is the last one, because the next one would begin only after it.
    """
    address = ensemble.addresses[ensemble.leader()]
    snapshots, gaps = [], []
    with ThreadPool(1) as operator:  # its thread is not awaited: a large snapshot takes a minute
        actions = [(0.0, lambda: snapshots.append(operator.apply_async(_take_snapshot, [address])))]
        for _ in range(SNAPSHOTS):
            load = run_scenario([address], Scenario("set", 1, 1, keys=1), warmup=0, duration=duration, actions=actions)
            gaps.append(load.longest_gap_ns / 1e6)
            if not snapshots[-1].ready():
                break
            snapshots[-1].get()  # raises its error
    return median(gaps)


def _take_snapshot(address: Address) -> None:
    with connect(str(address)) as operator:
        operate(operator, Admin.snapshot)


def _expire(ensemble: Ensemble) -> float:
    """Wait until all sessions have expired. Return the CPU time of all servers for it, in seconds."""
    before, deadline = ensemble.cpu_seconds(), time.monotonic() + CROWD_TIMEOUT
    # Probes that gave up may have left a few sessions with a longer timeout.
    while (left := int(monitor(str(ensemble.addresses[ensemble.leader()]))["zk_global_sessions"])) > SESSIONS:
        if time.monotonic() > deadline:
            raise LoadError(f"{left} sessions have not expired {CROWD_TIMEOUT:g} s after their clients ended")
        time.sleep(POLL_PAUSE)
    return ensemble.cpu_seconds() - before


def _stop(ensemble: Ensemble) -> float:
    """Stop all servers. Return the CPU time of their longest turn, in ms."""
    span = Span(0, time.perf_counter_ns())
    numbers = range(len(ensemble.addresses))
    for number in numbers:
        ensemble.signal(number, signal.SIGTERM)
    for number in numbers:
        ensemble.wait(number)
    return Turns.read([turns_file(ensemble.layout, number) for number in numbers], [span]).cpu[-1]
