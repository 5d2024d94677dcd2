"""Example of a server's status, for the tests of the code that shows it."""

from typing import Final

from coord.core.status import (
    ChangeStatus,
    DurationStatistics,
    FeatureLevelStatus,
    MemberStatus,
    Part,
    RequestCounts,
    Role,
    ServerStatus,
    SnapshotStatus,
)

LEADER: Final = ServerStatus(
    member=1,
    role=Role.LEADER,
    leader=1,
    term=7,
    commit_index=5000,
    applied_index=5000,
    last_index=5000,
    snapshot=SnapshotStatus(index=0, bytes=0),
    sessions=4,
    leases=1,
    lease_znodes=2,
    znodes=7,
    state_bytes=5000,
    max_state_bytes=1_000_000,
    connections=2,
    watches=3,
    uptime_s=3600.0,
    wall_ms=1_795_385_474_000,
    requests=RequestCounts(received=11, sent=9, outstanding=2),
    latency=DurationStatistics(samples=7, total_ms=48.0, min_ms=0.4, max_ms=23.9, p50_ms=5.1, p99_ms=23.9),
    disk=DurationStatistics(samples=4, total_ms=2.0, min_ms=0.3, max_ms=2.0, p50_ms=0.4, p99_ms=2.0),
    version="0.1.0",
    feature_level=FeatureLevelStatus(active=1, known=1),
    cluster_id="639d3f19cf3acab9",
    members={
        member: MemberStatus(
            client=f"m{member}:1", peer=f"m{member}:2", part=Part.VOTER, is_linked=True, match_index=5000, silent_ms=10
        )
        for member in (1, 2, 3)
    },
    is_handing_over=False,
    change=ChangeStatus(doing="", failure="", index=1),
    events=(),
)
