"""The figures of `tests.bench.compare`: their loads and their physical floors."""

from dataclasses import dataclass
from typing import Final

from coord.cli.bench.scenario import Scenario
from tests.bench.locks import CONTENDERS
from tests.bench.measures import Clients
from tests.bench.places import Delays
from tests.bench.recorded.report import Figure

CONSENSUS: Final = {
    "leader": Figure("p50 of a write at the leader", unit="ms"),
    "follower": Figure("p50 of a write at a follower", unit="ms"),
    "sync": Figure("p50 of sync and read at a follower", unit="ms"),
    "set-6x1": Figure("writes/s, 6 × 1"),
    "set-64x1": Figure("writes/s, 64 × 1"),
    "set-16x64": Figure("writes/s, 16 × 64"),
    "lock": Figure(f"lock hand-offs/s, {CONTENDERS} contenders"),
}
"""Figures that depend on disks and distances."""

RESOURCES: Final = {
    "set-1000x1": Figure("writes/s, 1000 × 1"),
    "get-64x1": Figure("reads/s, 64 × 1"),
    "get-16x64": Figure("reads/s, 16 × 64"),
    "sync+get-64x1": Figure("reads after sync/s, 64 × 1"),
    "cpu": Figure("CPU of all servers for 1000 writes, 64 × 1", unit="ms"),
    "kill": Figure("gap in writes after kill -9 of the leader", unit="ms"),
    "term": Figure("gap in writes after SIGTERM to the leader", unit="ms"),
    "start": Figure("start of three servers until the first write", unit="s"),
    "memory": Figure("memory of an idle server", unit="MB"),
}
"""Figures that show the cost of the servers themselves."""

SUITES: Final = {"consensus": CONSENSUS, "resources": RESOURCES}


@dataclass(frozen=True, slots=True)
class PlacedLoad:
    """A load, and the servers to which its clients connect."""

    scenario: Scenario
    clients: Clients = "everywhere"


LOADS: Final = {
    "leader": PlacedLoad(Scenario("set", 1, 1), "at the leader"),
    "follower": PlacedLoad(Scenario("set", 1, 1), "at a follower"),
    "sync": PlacedLoad(Scenario("sync+get", 1, 1), "at a follower"),
    "set-6x1": PlacedLoad(Scenario("set", 6, 1)),
    "set-64x1": PlacedLoad(Scenario("set", 64, 1)),
    "set-16x64": PlacedLoad(Scenario("set", 16, 64)),
    "set-1000x1": PlacedLoad(Scenario("set", 1000, 1)),
    "get-64x1": PlacedLoad(Scenario("get", 64, 1)),
    "get-16x64": PlacedLoad(Scenario("get", 16, 64)),
    "sync+get-64x1": PlacedLoad(Scenario("sync+get", 64, 1)),
    "cpu": PlacedLoad(Scenario("set", 64, 1)),
}


def floors(delays: Delays) -> dict[str, float]:
    """Return the value of each figure of CONSENSUS for servers that wait only for the network and the disk.

    The page "Performance" explains the formulas.

    >>> floor = floors(Delays(round_trip_ms=3, fsync_ms=2))
    >>> floor["follower"], floor["sync"], floor["set-6x1"], floor["lock"]
    (5, 3, 1200.0, 200.0)
    """
    one_at_a_time = 1000 / delays.write_ms
    rates = {
        key: LOADS[key].scenario.sessions * LOADS[key].scenario.outstanding * one_at_a_time
        for key in ("set-6x1", "set-64x1", "set-16x64")
    }
    latencies = {"leader": delays.write_ms, "follower": delays.write_ms, "sync": delays.round_trip_ms}
    return latencies | rates | {"lock": one_at_a_time}
