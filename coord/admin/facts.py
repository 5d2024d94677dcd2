"""Data about a server for monitoring and administration.

The same data is returned as text by the four-letter words (`four_letter_words.py`) and as JSON over HTTP
(`commands.py`), and as metrics (`metrics.py`). A `FactsSource` provides it.

Answers are created in the server's main loop, and any client that can connect may request them. So their cost is
limited:

  lists    of connections, sessions, watches and ephemeral znodes contain only the first `MAX_LISTED` items, and a note
           if there are more. They are iterators, so commands that do not use them have no cost.
  sums     over all connections, which are part of the status, and complete answers are cached for a short time
           (`Recent`).
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from time import perf_counter
from typing import Any, Protocol, TypeVar

from coord.frontend.durations import Durations
from coord.frontend.visibility import Viewer
from coord.tree.watches import WatchCount
from coord.version import __version__
from coord_protocol.status import DurationStatistics, Part, ServerStatus

T = TypeVar("T")
K = TypeVar("K")
V = TypeVar("V")

ZOOKEEPER_VERSION = f"3.9.5-coord-{__version__}, built on 1970-01-01 00:00 UTC"
"""Version that clients are told. kazoo requires numbers and dots at the beginning; tools split it at `-` or `,`. Builds
have no date, but a parser may expect one."""

NOT_SERVING = "This ZooKeeper instance is not currently serving requests"
"""Answer to commands that need a leader while none is known. Monitoring tools compare with exactly this text."""

MAX_LISTED = 500  # connections take up to 5 ms, all other lists less (measured)
MAX_LISTED_CHARACTERS = 1024 * 1024  # total length of listed paths; a single path may be as long

REUSED = 20
"""An answer is cached for this many times as long as it took to create it, so that continuous requests use at most a
twentieth of the server's time."""


def first_of(items: Iterable[T], length: Callable[[T], int] = lambda item: 0) -> tuple[list[T], bool]:
    """Return the first `MAX_LISTED` items, with a total `length` of at most `MAX_LISTED_CHARACTERS`, and whether there
    are more.

    >>> first_of("abc")
    (['a', 'b', 'c'], False)
    """
    first: list[T] = []
    characters = 0
    for item in items:
        characters += length(item)
        if len(first) == MAX_LISTED or characters > MAX_LISTED_CHARACTERS:
            return first, True
        first.append(item)
    return first, False


def first_paths(paths: Iterable[tuple[int, str]], viewer: Viewer) -> tuple[list[tuple[int, str]], bool]:
    """Return the same for paths, each with the session or lease that it belongs to, without those that are hidden from
    `viewer`."""
    first, has_more = first_of(paths, lambda pair: len(pair[1]))
    shown = [(owner, path) for owner, path in first if not viewer.is_spent and viewer.sees_place(path)]
    return shown, has_more or viewer.is_spent


class Recent:
    """A cache of answers, each kept for `REUSED` times as long as it took to create. A small server answers in
    microseconds, so its answers are always up to date."""

    def __init__(self) -> None:
        self._answers: dict[str, tuple[Any, float]] = {}

    def get(self, name: str, make: Callable[[], T]) -> T:
        """Return the cached answer with this name, or else the result of `make`, which is then cached."""
        answers = self._answers
        begin = perf_counter()
        answer, until = answers.get(name, (None, begin))
        if begin < until:
            return answer  # type: ignore[no-any-return]
        made = make()
        end = perf_counter()
        answers[name] = made, end + REUSED * (end - begin)  # has no effect if `make` has called `clear`
        return made

    def clear(self) -> None:
        """Drop all answers, because counters were reset."""
        self._answers = {}


class Mode(StrEnum):
    LEADER = "leader"
    FOLLOWER = "follower"
    STANDALONE = "standalone"
    """The only member of its cluster."""
    OBSERVER = "observer"
    """A member without a vote (learner)."""
    READ_ONLY = "read-only"
    """No leader is known, but read-only clients are served."""


@dataclass(slots=True, kw_only=True)  # frozen, it would take three times as long to make, and there may be thousands
class ConnectionStatistics:
    """A connection to the client port. Times are wall-clock times in ms."""

    address: str
    """`host:port`."""

    is_secure: bool = False
    """Whether it uses TLS."""

    queued: int = 0
    """Number of requests that are not answered yet."""

    received: int = 0
    sent: int = 0

    session: int = 0
    """Session id; 0 if it has none yet."""

    timeout_ms: int = 0
    established_ms: int = 0
    heard_ms: int = 0
    """Arrival time of the newest request that is known to have extended the session."""

    expires_ms: int = 0
    """Time at which the session, or the connection without a session, expires if no further request arrives."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionStatistics:
    id: int
    timeout_ms: int
    expires_ms: int
    """See `ConnectionStatistics.expires_ms`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Leading:
    """Data that only the leader of a cluster with several members has."""

    followers: int
    """Number of other members that the leader can reach, including learners."""

    synced_followers: int
    """Number of voters, and of learners, that answer the leader and keep up with its log."""

    synced_observers: int

    uptime_ms: int
    """Time since it became the leader."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Directories:
    """Disk usage of the server's files. All zeros if the files are in memory."""

    log_bytes: int = 0
    snapshot_bytes: int = 0
    snapshot_at: int = -1
    """Time at which the newest snapshot was finished, in seconds since 1970; -1 if there is none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ZooKeeperSettings:
    """The server's settings that have an equivalent in ZooKeeper."""

    client_port: int
    tls_port: int = -1
    """Port for TLS only; -1 if there is none. `client_port` may accept TLS as well."""

    peer_port: int
    """Port for all connections between members; 0 in a cluster of one."""

    log_directory: str
    snapshot_directory: str
    max_connections_per_address: int
    backlog: int
    min_session_ms: int
    max_session_ms: int
    tick_ms: int
    election_ticks: int
    """Election timeout in ticks."""

    change_ticks: int
    """Ticks without progress after which a new member is given up."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Statistics:
    """The status of a server, and further data."""

    status: ServerStatus
    configuration: ZooKeeperSettings
    mode: Mode | None
    """None if the server knows no leader and serves no clients."""

    leading: Leading | None = None
    """Set only with `Mode.LEADER`."""

    membership: str
    """Members in the format of /zookeeper/config."""

    directories: Callable[[], Directories]
    """Measures disk usage, which accesses the file system."""

    approximate_data_size: Callable[[], int]
    """Returns the approximate number of bytes of all paths and data, based on a sample."""

    ephemeral_paths: Iterable[tuple[int, str]]
    """Each path with the session or lease that owns it, grouped by owner."""

    count_watches: Callable[[], WatchCount]
    watched_paths: Iterable[tuple[int, str]]
    """Each path with a session that watches it, grouped by session. Several watches of a session on the same path are
    listed once."""

    stranger: Viewer
    """Tells which of these paths a client without credentials may see."""

    sessions: Iterable[SessionStatistics]
    running_out: int
    """Number of znodes that have used up half of a counter's range (`coord.tree.znode.NEAR_OVERFLOW`)."""

    long_replies: int
    """Number of replies that were longer than ZooKeeper's clients accept by default."""

    connection_count: int
    """Number of open connections, including those without a complete request."""

    connections: Iterable[ConnectionStatistics]

    rejected_connections: int
    """Number of connections closed at once because of a limit."""

    dropped_connections: int
    """Number of connections that this server closed later, because the client read too slowly or the connection
    broke."""

    received: int
    sent: int
    writes: DurationStatistics
    """`requests` and `latency` of the status, but counted since the last `srst`."""

    open_file_descriptors: Callable[[], int]
    """Returns the number of open descriptors. This may list a directory."""

    max_file_descriptors: int

    durations: Mapping[str, Durations]
    """Measured durations, by ZooKeeper's names for them."""

    why_not_ready: str = ""
    """Reason why clients should use another server; "" if this one is ready."""

    started_ms: int = 0
    """Wall-clock time of the start. The following numbers count from then."""

    leader_searches: int = 0
    expired_sessions: int = 0
    expired_leases: int = 0
    lost_audit_records: int = 0
    is_audit_failing: bool = False
    is_disk_full: bool = False

    @property
    def voters(self) -> int:
        return sum(member.part is Part.VOTER for member in self.status.members.values())


class FactsSource(Protocol):
    """Provides the data of a server. Its methods are called in the server's main loop, so they must be fast."""

    @property
    def recent(self) -> Recent:
        """Cache of answers. It is cleared by `restart_statistics` and `restart_connections`."""
        ...

    async def refresh(self, word: str) -> None:
        """Wait until `look` has the readers' current data for this four-letter word, if it needs any."""
        ...

    def look(self) -> Statistics: ...

    def restart_statistics(self) -> None:
        """Reset the server's counters (`srst`)."""
        ...

    def restart_connections(self) -> None:
        """Reset the counters of requests and replies of all connections (`crst`)."""
        ...


def group(pairs: Iterable[tuple[K, V]]) -> dict[K, list[V]]:
    """Group values by key, in order.

    >>> group([(1, "/a"), (1, "/b"), (2, "/a")])
    {1: ['/a', '/b'], 2: ['/a']}
    """
    groups: dict[K, list[V]] = {}
    for key, value in pairs:
        groups.setdefault(key, []).append(value)
    return groups
