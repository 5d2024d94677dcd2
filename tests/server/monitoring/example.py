"""Example statistics for tests of the output formats."""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any

from coord.core.frontend.visibility import Viewer
from coord.core.state.znodes.tree import Tree
from coord.core.state.znodes.watches import WatchCount
from coord.core.status import MemberStatus, Part, Role
from coord.server.configuration.settings import Settings
from coord.server.monitoring.statistics import (
    AnswerCache,
    ClientStatistics,
    ConnectionStatistics,
    LeaderStatistics,
    Mode,
    Resources,
    ServerHealth,
    SessionStatistics,
    Statistics,
    Totals,
)
from coord.server.monitoring.subtrees import SubtreeStatistics
from coord.server.statistics_collector import _collect_conf_values
from tests import statuses

SOME_TIME_MS = 1_795_385_474_000
"""Sun Nov 22 22:11:14 UTC 2026."""

CLIENTS = (
    ConnectionStatistics(
        address="127.0.0.1:50001",
        queued=2,
        received=10,
        sent=8,
        session=0x1A,
        timeout_ms=10_000,
        established_ms=SOME_TIME_MS - 60_000,
        heard_ms=SOME_TIME_MS - 10_000,
        expires_ms=SOME_TIME_MS,
    ),
    ConnectionStatistics(address="[::1]:50002", received=1, expires_ms=SOME_TIME_MS - 999),
)
FOLLOWER = Statistics(
    status=replace(
        statuses.LEADER,
        role=Role.FOLLOWER,
        leader=2,
        term=4,
        commit_index=0x20,
        applied_index=0x1F,
        leases=5,
        members={
            member: MemberStatus(
                client=f"10.0.0.{member}:2181",
                peer=f"10.0.0.{member}:2281",
                part=Part.VOTER if member < 4 else Part.LEARNER,
            )
            for member in (1, 2, 3, 4)
        },
    ),
    configuration=lambda: (
        _collect_conf_values(Settings(), "", Mode.FOLLOWER) | {"dataDirSize": 512, "dataLogSize": 4096}
    ),
    mode=Mode.FOLLOWER,
    membership="server.1=10.0.0.1:2281:1:participant;10.0.0.1:2181\nversion=1a",
    clients=ClientStatistics(
        connection_count=2,
        connections=CLIENTS,
        sessions=[
            SessionStatistics(id=0x1A, timeout_ms=10_000, expires_ms=SOME_TIME_MS),
            SessionStatistics(id=0x1B, timeout_ms=4000, expires_ms=SOME_TIME_MS - 1),
        ],
        ephemeral_paths=[(0x1A, "/four/e"), (0x1A, "/four/f")],
        count_watches=lambda: WatchCount(connections=2, paths=2, watches=3),
        watched_paths=[(0x1A, "/four"), (0x1A, "/"), (0x1B, "/four")],
        anonymous=Viewer(dict.fromkeys(["/", "/four"], Tree().znodes["/"])),
    ),
    resources=Resources(
        approximate_data_size=lambda: 202,
        open_file_descriptors=lambda: 62,
        max_file_descriptors=20_000,
    ),
    totals=Totals(rejected_connections=6, dropped_connections=9, long_replies=2, durations={}),
    health=ServerHealth(znodes_near_overflow=1),
)
LEADER = replace(
    FOLLOWER,
    status=replace(FOLLOWER.status, role=Role.LEADER, leader=1),
    mode=Mode.LEADER,
    leading=LeaderStatistics(followers=2, synced_followers=1, synced_observers=3, uptime_ms=742),
)
STANDALONE = replace(
    FOLLOWER, mode=Mode.STANDALONE, configuration=lambda: _collect_conf_values(Settings(), "", Mode.STANDALONE)
)
WITHOUT_LEADER = replace(FOLLOWER, mode=None)


def with_clients(statistics: Statistics, **changes: Any) -> Statistics:
    """Return the statistics with other values for these fields of `ClientStatistics`."""
    return replace(statistics, clients=replace(statistics.clients, **changes))


@dataclass
class FixedSource:
    """Implements `coord.server.monitoring.statistics.StatisticsSource` with fixed statistics."""

    statistics: Statistics = FOLLOWER
    resets: list[str] = field(default_factory=list)
    cache: AnswerCache = field(default_factory=AnswerCache)

    def collect(self) -> Statistics:
        return self.statistics

    def subtrees(self) -> Iterator[SubtreeStatistics | None]:
        return iter(())

    def reset_statistics(self) -> None:
        self.resets.append("statistics")

    def reset_connection_counters(self) -> None:
        self.resets.append("connections")
