"""Configuration of a replica. All durations are in seconds."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from coord.raft.config import Config as RaftConfig
from coord.raft.types import MemberId
from coord.tree.change_history import WATCH_HISTORY_BYTES
from coord.tree.feature_levels import LATEST_FEATURE_LEVEL
from coord.tree.tree import MAX_STATE_BYTES
from coord.tree.watches import MAX_WATCH_BYTES
from coord_protocol.status import CertificateStatus, OperatorSocketAddress, SettingWarning

MAX_FRAME_BYTES = 1_048_575  # ZooKeeper's jute.maxbuffer default (0xfffff), as clients expect

# Upper limit for `max_frame_bytes`. A command is up to twice as long as its request and is never split between entry
# batches, and members accept entry batches of up to 64 MiB (`coord.raft.types.MAX_BATCH_BYTES`).
LARGEST_FRAME_BYTES = 16 * 1024 * 1024

# Size limit of an entry batch. A batch is sent in one piece, and the leader checks it in one turn.
MAX_BATCH_BYTES = 512 * 1024

# Memory limit for the commands of this server's clients that are not applied yet: about 8,000 small commands. Above
# this limit the server stops reading from clients until the log catches up. A new request waits until all these
# commands are applied, which takes about 50 ms.
MAX_OUTSTANDING_BYTES = 5 * 1024 * 1024

MAX_WAITING_BYTES = 256 * 1024 * 1024  # 250 requests of the maximum length

# A snapshot begins when this many bytes of the log were applied since the previous snapshot. If the previous snapshot
# is larger than that, its size is the limit. So the log on disk has at most twice that size, plus a segment of 64 MiB
# at each end, plus the entries that are written while a snapshot is being saved.
SNAPSHOT_LOG_BYTES = 64 * 1024 * 1024

# Bytes of the log before the newest snapshot that stay in memory. A follower that lags by no more than this receives
# the missing entries instead of a snapshot.
RETAINED_LOG_BYTES = 16 * 1024 * 1024

PIECE_BYTES = 256 * 1024
"""Approximate size of a piece of a snapshot, and of the chunks that are read and sent: a millisecond of work."""


@dataclass(frozen=True, slots=True)
class ReplicaConfig:
    """Settings of one replica. They do not change while the replica runs."""

    raft: RaftConfig

    client_address: str = ""
    """`host:port` at which coord's tools connect to this server; shown in the status."""

    publishes_client_address: bool = False
    """Whether `client_address` is also shown in /zookeeper/config (`coord.tree.configuration`)."""

    peer_address: str = ""
    """`host:port` at which other members connect to this server. Empty in a cluster of one."""

    operator_socket: OperatorSocketAddress | None = None
    """Socket whose clients are operators; published in the status."""

    directory_id: int = 0
    """Id of this member's data directory. Other members use it to detect that a member has lost its data."""

    feature_level: int = LATEST_FEATURE_LEVEL
    """Highest feature level of this release. Tests run other releases with other values."""

    tick: float = 0.1
    """Interval at which keep-alives are collected into one log entry. The pings of coord's SDK are answered after that
    entry is applied."""

    turn_budget: float = 0.005
    """Seconds of a turn after which client requests wait for the next turn. Heartbeats are sent between turns."""

    min_session_timeout: float = 2.0
    max_session_timeout: float = 60.0
    """Range of the session timeout that clients may negotiate. ZooKeeper's default is 4 to 40 s (2 to 20 of its
    ticks)."""

    max_frame_bytes: int = MAX_FRAME_BYTES
    max_outstanding_bytes: int = MAX_OUTSTANDING_BYTES

    max_waiting_bytes: int = MAX_WAITING_BYTES
    """Memory limit for requests of all clients that wait for other requests or are not completely received."""

    max_watch_bytes: int = MAX_WATCH_BYTES
    """Memory limit for all watches. Above it, connections that have used their reserve cannot add watches."""

    watch_history_bytes: int = WATCH_HISTORY_BYTES
    """Memory limit for the latest changes, from which watches resume (`coord.tree.change_history`)."""

    max_state_bytes: int = MAX_STATE_BYTES
    """Memory limit for znodes and plain leases while this member leads (`leadership.state_limit`)."""

    super_digest: Callable[[], str] = lambda: ""
    """Function that returns the current `NAME:base64(sha1("NAME:PASSWORD"))`, or "" if there is no such password. A
    client that proves to know the password passes every ACL and is an operator (`Caller.is_operator`)."""

    closed_root: bool = False
    """Whether a new cluster begins with a closed root, if this member is its first leader (`Tree.close_root`)."""

    sasl_users: Callable[[], Mapping[str, str]] = dict
    """Function that returns the current passwords for SASL DIGEST-MD5, by user name. Empty: that mechanism is off."""

    sasl_superusers: frozenset[str] = frozenset()
    """SASL users that pass every ACL and are operators."""

    sasl_allow_failed: bool = False
    """Whether a client stays connected after a failed SASL login, unless `required_auth` contains `sasl`."""

    required_auth: tuple[str, ...] = ()
    """Schemes of which a client must have one identity before its first request. Empty: no identity is required."""

    ensemble_names: tuple[str, ...] = ()
    """Names of this cluster in the scheme `ensemble`. Empty: every name is accepted."""

    audit: bool = False
    """Whether requests that change something are reported as `Audited` events."""

    read_only_mode: bool = False
    """Whether clients that allow read-only sessions are served possibly stale data while no leader is known
    (`coord.frontend.sessions.read_only`)."""

    member_change_timeout: float = 60.0
    """Seconds after which the leader gives up a membership change if a new member makes no progress in catching up."""

    setting_warnings: tuple[SettingWarning, ...] = ()
    """The server's implausible settings, for the status."""

    is_linked: Callable[[MemberId], bool] = lambda member: False
    """Returns whether this member has a link to another member."""

    link_problem: Callable[[MemberId], str] = lambda member: ""
    """Function that returns why there is no link to a member, or "". Only for messages: no decision depends on it."""

    certificates: Callable[[], tuple[CertificateStatus, ...]] = tuple
    """Function that returns the validity of the server's certificates. Only for the status."""

    compare_interval: float = 300.0
    """Seconds between two comparisons of the members' states (`coord.replica.integrity.state_comparison`)."""

    prune_interval: float = 10.0
    """Interval at which empty containers and znodes with an expired TTL are deleted."""

    reconfig: bool = False
    """Whether ZooKeeper's `reconfig` request is served. Off by default, as in ZooKeeper; coord's own requests are
    always served."""

    handshake_deadline: float = 10.0
    """Seconds after which a connection that has not sent its first request is closed."""

    resend_after: float = 1.0
    """Seconds after which commands that the leader has not answered are sent again. Duplicates are dropped when
    applied."""

    snapshot_log_bytes: int = SNAPSHOT_LOG_BYTES
    retained_log_bytes: int = RETAINED_LOG_BYTES
    snapshot_piece_znodes: int = 1500
    """Number of znodes encoded into the snapshot in one turn: about a millisecond of work."""

    snapshot_piece_bytes: int = PIECE_BYTES
    """Approximate size limit of a piece of a snapshot, and size of the chunks in which a snapshot is fetched."""

    snapshot_piece_pause: float = 0.01
    """Seconds between the starts of two turns that encode a piece of a snapshot. Each piece wakes the writing thread,
    which shares the interpreter with the event loop, so few large pieces cost less than many small pieces. Measured
    with a million znodes and 64 writers: 500 znodes every 2 ms reduced the write rate by 28 % for 5 s; 1,500 every 10
    ms reduce it by less than 20 % for 7 s."""

    def __post_init__(self) -> None:
        assert 0 < self.min_session_timeout <= self.max_session_timeout
        assert 0 < self.max_frame_bytes <= LARGEST_FRAME_BYTES, "a longer command would not fit into an entry batch"
        assert self.turn_budget > 0
        assert self.member_change_timeout > 0
        assert self.prune_interval > 0
        assert self.max_outstanding_bytes > 0
        assert self.max_waiting_bytes > 0
        assert self.snapshot_log_bytes > 0
        assert self.snapshot_piece_znodes > 0
        assert self.snapshot_piece_bytes > 0

    @property
    def max_clock_step(self) -> float:
        """Maximum advance of the lease clock between two turns of the leader. A leader that had no turn for three
        heartbeat intervals was not running, and leases do not run out during that time."""
        return 3 * self.raft.heartbeat_interval
