"""Measurements of an ensemble of any kind: each function makes one measurement."""

import os
import resource
import signal
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from coord.cli.bench.load import Load, LoadError
from coord.cli.bench.scenario import Scenario, run_scenario, znode_fixture
from coord.cli.bench.workloads import build_workload, key_path
from coord_protocol.address import Address
from tests.bench.ensembles import Ensemble, Kind
from tests.bench.etcd import longest_gap, run_h2load
from tests.bench.machine import busy_seconds
from tests.bench.places import Place

ROOT = "/coord-bench"
KEYS = 1000
ATTEMPTS = 3
WARMUP_SHARE = 0.2  # unmeasured start of a load, relative to its duration; at most a second
FAILOVER_SECONDS = 8.0
FAILOVER_AT = 2.0
FAILOVER_LOAD = Scenario("set", sessions=32, outstanding=1)
IDLE_SECONDS = 3.0  # after the start, before memory is read


@dataclass(frozen=True, slots=True)
class Speed:
    """Result of one load."""

    per_second: float
    p50_ms: float
    cpu_ms: float
    """CPU time of all servers per 1000 operations."""
    foreign: float
    """Share of the machine that other processes used during the load."""


Clients = Literal["everywhere", "at the leader", "at a follower"]


def prepare(ensemble: Ensemble) -> None:
    """Create the znodes that `speed` uses, and allow this process a file for each session.

    All loads share these znodes: between regions, creating and deleting them would take longer than a load.
    """
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    ensemble.await_all()
    if ensemble.kind.speaks_zookeeper:
        with znode_fixture(ensemble.addresses) as fixture:
            fixture.create([ROOT, *(key_path(ROOT, key) for key in range(KEYS))], bytes(100))


def speed(ensemble: Ensemble, scenario: Scenario, duration: float, clients: Clients = "everywhere") -> Speed:
    """Run a load on an ensemble that was passed to `prepare`. Raises `LoadError`.

    A load without any answer is repeated: now and then, ZooKeeper 3.8 holds the write of a single client back.
    """
    addresses = ensemble.addresses
    if clients != "everywhere":
        leader = ensemble.leader()
        addresses = [addresses[leader if clients == "at the leader" else leader - 1]]
    for _ in range(ATTEMPTS):
        if made := _speed(ensemble, addresses, scenario, duration):
            return made
    raise LoadError(f"{ensemble.kind.name} answered no request in {duration:g} s: use a longer --duration")


def _speed(ensemble: Ensemble, addresses: Sequence[Address], scenario: Scenario, duration: float) -> Speed | None:
    warmup = min(1.0, duration * WARMUP_SHARE)
    busy: list[float] = []

    def meter() -> float:
        busy.append(busy_seconds() - ensemble.delay_cpu_seconds())
        return ensemble.cpu_seconds()

    if ensemble.kind.speaks_zookeeper:
        workload = build_workload(scenario.mix, ROOT, KEYS, bytes(scenario.size))
        load = Load(addresses, workload, sessions=scenario.sessions, outstanding=scenario.outstanding)
        measured = load.run(warmup, duration, meter)
        if measured.errors or measured.out_of_order or measured.went_back:
            raise LoadError(f"{ensemble.kind.name} answered wrongly: {measured}")
        if not measured.latencies.count:
            return None
        rate = measured.latencies.count / measured.seconds
        p50, cpu, own = float(measured.latencies.quantile(0.5)), measured.metered, measured.generator_cpu
    else:
        children = os.times()
        rate, p50, cpu = run_h2load(
            addresses,
            scenario.mix,
            sessions=scenario.sessions,
            outstanding=scenario.outstanding,
            size=scenario.size,
            warmup=warmup,
            duration=duration,
            meter=meter,
        )
        after = os.times()
        own = after.children_user + after.children_system - children.children_user - children.children_system
    foreign = (busy[-1] - busy[0] - cpu - own) / (duration * (os.cpu_count() or 1))
    return Speed(rate, p50 / 1e6, cpu / (rate * duration) * 1e6, max(0.0, foreign))


def gap(ensemble: Ensemble, how: signal.Signals) -> float:
    """Longest time in milliseconds without a successful write while the leader is stopped. Restarts the server
    afterwards."""
    victim = ensemble.leader()
    actions = [(FAILOVER_AT, lambda: ensemble.signal(victim, how))]
    try:
        if ensemble.kind.speaks_zookeeper:
            measured = run_scenario(
                ensemble.addresses,
                FAILOVER_LOAD,
                warmup=1.0,
                duration=FAILOVER_SECONDS,
                survives_loss=True,
                actions=actions,
            )
            return measured.longest_gap_ns / 1e6
        return longest_gap(ensemble.addresses, FAILOVER_SECONDS, actions) * 1000
    finally:
        ensemble.wait(victim)
        ensemble.restart(victim)


def cold_start(kind: Kind, place: Place) -> tuple[float, float]:
    """Return the seconds from the start of three processes to the first write, and the memory in megabytes of the
    largest when idle."""
    with Ensemble(kind, place=place) as fresh:
        seconds = fresh.start()
        time.sleep(IDLE_SECONDS)
        return seconds, max(fresh.memory_megabytes())


def warm_up(ensemble: Ensemble, seconds: float) -> None:
    """Call `prepare`, and run a mix of all loads, so that JIT compilation is done before the measurement."""
    loads = [
        Scenario("set", 64, 1),
        Scenario("set", 16, 64),
        Scenario("get", 64, 1),
        Scenario("sync+get", 64, 1),
    ]
    prepare(ensemble)
    for scenario in loads:
        _speed(ensemble, ensemble.addresses, scenario, max(0.3, seconds / len(loads)))
