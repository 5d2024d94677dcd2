"""Measurements of an ensemble of any kind: each function makes one measurement."""

import os
import signal
import time
from dataclasses import dataclass

from coord.cli.bench.load import LoadError
from coord.cli.bench.scenario import Scenario, run_scenario
from tests.bench.ensembles import Ensemble, Kind
from tests.bench.etcd import longest_gap, run_h2load
from tests.bench.machine import busy_seconds

FOREIGN_SHARE = 0.15  # share of the machine used by other processes above which a measurement is repeated
ATTEMPTS = 3
WARMUP_SHARE = 0.25  # unmeasured start of a load, relative to its duration; at most a second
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
    """Processor time of all servers per 1000 operations."""
    foreign: float
    """Share of the machine that other processes used during the load."""


def speed(ensemble: Ensemble, scenario: Scenario, duration: float, *, on_leader: bool = False) -> Speed:
    """The result with the least interference from other processes, of up to three runs; one run if the machine is
    idle."""
    best: Speed | None = None
    for _ in range(ATTEMPTS):
        made = _speed(ensemble, scenario, duration, on_leader=on_leader)
        if best is None or made.foreign < best.foreign:
            best = made
        if made.foreign <= FOREIGN_SHARE:
            break
    assert best is not None
    return best


def _speed(ensemble: Ensemble, scenario: Scenario, duration: float, *, on_leader: bool) -> Speed:
    addresses = [ensemble.addresses[ensemble.leader()]] if on_leader else ensemble.addresses
    busy: list[float] = []

    def meter() -> float:
        busy.append(busy_seconds())
        return ensemble.cpu_seconds()

    if ensemble.kind.speaks_zookeeper:
        measured = run_scenario(
            addresses, scenario, warmup=min(1.0, duration * WARMUP_SHARE), duration=duration, meter=meter
        )
        if measured.errors or measured.out_of_order or measured.went_back:
            raise LoadError(f"{ensemble.kind.name} answered wrongly: {measured}")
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
            warmup=1.0,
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


def cold_start(kind: Kind) -> tuple[float, float]:
    """Return the seconds from the start of three processes to the first write, and the memory in megabytes of the
    largest when idle."""
    with Ensemble(kind) as fresh:
        seconds = fresh.start()
        time.sleep(IDLE_SECONDS)
        return seconds, max(fresh.memory_megabytes())


def warm_up(ensemble: Ensemble, seconds: float) -> None:
    """Run a mix of all loads, so that JIT compilation is done before the measurement."""
    loads = [
        Scenario("set", 64, 1),
        Scenario("set", 16, 64),
        Scenario("get", 64, 1),
        Scenario("sync+get", 64, 1),
    ]
    for scenario in loads:
        _speed(ensemble, scenario, max(1.0, seconds / len(loads)), on_leader=False)
