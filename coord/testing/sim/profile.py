"""Parameters of a simulated cluster. The defaults describe healthy machines in one data centre."""

from dataclasses import dataclass, field
from typing import Final

from coord.testing.sim.network.links import NetworkProfile

LEASE_DRIFT: Final = 0.1
"""Maximum clock drift for leases, as a fraction of elapsed time. Leases are exclusive if no two clocks differ by more.
"""


@dataclass(frozen=True, slots=True)
class Hardware:
    """Speed and size of each server's machine. Times are in seconds."""

    turn: float = 0.0002
    """Average time for which a turn keeps the process busy. Each turn takes between 0 and twice this time."""

    disk: float = 0.001
    """Average time of a write with its sync."""

    segment_bytes: int = 65536
    """Size of a log file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterProfile:
    """Fixed parameters of a cluster. Times are in seconds.

    Most fields become settings of the servers: see `SimulatedCluster._configure`.
    """

    seed: int
    """Seed of the run. It also selects how the leader forms entry batches."""

    members: int
    """Number of initial members."""

    # -- machines and network

    hardware: Hardware = field(default_factory=Hardware)

    rates: tuple[float, float] = (1.0, 1.0)
    """Lowest and highest rate of a server's clock, relative to true time."""

    wall_start_ms: int | None = None
    """Reading of all wall clocks at the start, in milliseconds since 1970; None for clocks that differ."""

    network: NetworkProfile = field(default_factory=NetworkProfile)
    """Network between the members."""

    client_delay: float = 0.001
    """Average delay between a client and a server, in each direction."""

    split_probability: float = 0.0
    """Probability that a chunk of data on a client's connection is split once more."""

    # -- Raft

    heartbeat: float = 0.125
    """Heartbeat interval. It is longer than in production: heartbeats are most of the work of an idle simulation."""

    election_timeout: float = 0.5

    append_bytes: int = 1 << 20
    """Maximum size of the entries in one append."""

    appends_in_flight: int = 64
    """Maximum number of appends that the leader has sent to a follower, and that are not acknowledged. It is lower than
    in production, so that a short run with a stalled disk reaches it."""

    inflight_bytes: int = 8 << 20
    """Maximum size of the entries that the leader has sent to a follower, and that are not acknowledged."""

    entries_per_turn: int = 10_000
    """Maximum number of committed entries that Raft passes to the state machine in one turn."""

    avoid_leadership: tuple[int, ...] = ()
    """Ids of the members that lead only when no other member can."""

    member_change_timeout: float = 60.0
    """Time after which a membership change is aborted if a member that is to become a voter makes no progress."""

    # -- clients

    tick: float = 0.1
    """Interval at which keep-alives are collected into one log entry."""

    outstanding_bytes: int = 1 << 24
    """Maximum size of a member's client commands that are not yet in the log. Above it, the member reads no more
    requests."""

    handshake_deadline: float = 10.0
    """Time within which a new connection of a client must send its handshake."""

    read_only_mode: bool = False
    """Whether a member without a quorum serves clients that accept a read-only connection."""

    audit: bool = False
    """Whether the servers create the records of an audit log."""

    # -- snapshots

    snapshot_log_bytes: int = 1 << 20
    """Size of the log after which a new snapshot is taken. A typical entry batch counts as 600 bytes."""

    snapshot_piece_znodes: int = 1000
    """Maximum number of znodes in the piece of a snapshot that one turn encodes."""

    snapshot_piece_bytes: int = 1 << 17
    """Size at which the piece of a snapshot that one turn encodes is complete."""

    retained_log_bytes: int = 1 << 18
    """Size of the log that is kept for followers that lag behind. A follower that lags further needs a snapshot."""
