"""Data about a server for monitoring.

A `StatisticsSource` provides the data. The four-letter words return it as text (`four_letter_words.py`), and the HTTP
server returns it as JSON (`http.py`) and as metrics (`metrics.py`).

Answers are created in the server's main loop, and any client that can connect may request them, so their cost is
limited in two ways:

* Lists of connections, sessions, watches and ephemeral znodes show only the first `MAX_LISTED` items, and a note if
  there are more. The lists are iterators, so they cost nothing in commands that do not use them.
* The status, which has sums over all connections, and complete answers are cached for a short time (`AnswerCache`).
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from time import perf_counter
from typing import Any, Protocol

from coord.core.durations import Durations
from coord.core.frontend.visibility import Viewer
from coord.core.state.znodes.watches import WatchCount
from coord.core.status import DurationStatistics, Part, RequestCounts, ServerStatus
from coord.server.monitoring.subtrees import SubtreeStatistics
from coord.version import __version__

ZOOKEEPER_VERSION = f"3.9.5-coord-{__version__}, built on 1970-01-01 00:00 UTC"
"""Version that the server reports to clients. kazoo requires numbers and dots at the beginning, and tools split the
text at `-` or `,`. coord's builds have no date, but a parser may expect one."""

NOT_SERVING = "This ZooKeeper instance is not currently serving requests"
"""Answer to commands that need a leader while no leader is known. Monitoring tools compare with exactly this text."""

MAX_LISTED = 500  # listing this many connections takes up to 5 ms; other lists take less (measured)
MAX_LISTED_CHARACTERS = 1024 * 1024  # total length of listed paths; a single path can have this length

CACHE_FACTOR = 20
"""An answer is cached for this many times as long as it took to create it, so that continuous requests use at most a
twentieth of the server's time."""

MAX_CACHE_SECONDS = 10.0
"""Limit for that time. Otherwise a pause of the process for one minute could freeze an answer for 20 minutes."""


def take_first[T](items: Iterable[T], length: Callable[[T], int] = lambda item: 0) -> tuple[list[T], bool]:
    """Return the first `MAX_LISTED` items, with a total `length` of at most `MAX_LISTED_CHARACTERS`, and whether there
    are more.

    >>> take_first("abc")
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


def take_visible_paths(paths: Iterable[tuple[int, str]], viewer: Viewer) -> tuple[list[tuple[int, str]], bool]:
    """Return the first (owner, path) pairs that `viewer` may see, and whether the list was cut short.

    An owner is a session id or lease id. The list ends at the limits of `take_first`, or when the viewer has used up
    its budget for ACL checks.
    """
    first, has_more = take_first(paths, lambda pair: len(pair[1]))
    shown = [(owner, path) for owner, path in first if not viewer.is_spent and viewer.sees_past_path(path)]
    return shown, has_more or viewer.is_spent


class AnswerCache:
    """A cache of answers, each kept for `CACHE_FACTOR` times as long as it took to create. A small server answers in
    microseconds, so its answers are always up to date."""

    def __init__(self) -> None:
        self._answers: dict[str, tuple[Any, float]] = {}

    def get[T](self, name: str, make: Callable[[], T]) -> T:
        """Return the cached answer with this name, or else the result of `make`, which is then cached."""
        answers = self._answers
        begin = perf_counter()
        answer, until = answers.get(name, (None, begin))
        if begin < until:
            return answer  # type: ignore[no-any-return]

        made = make()
        end = perf_counter()
        lifetime = min(CACHE_FACTOR * (end - begin), MAX_CACHE_SECONDS)
        answers[name] = made, end + lifetime  # has no effect if `make` has called `clear`
        return made

    def clear(self) -> None:
        """Drop all answers, because counters were reset."""
        self._answers = {}


class Mode(StrEnum):
    """Role of a server in ZooKeeper's terms."""

    LEADER = "leader"
    FOLLOWER = "follower"
    STANDALONE = "standalone"
    """The only member of its cluster."""
    OBSERVER = "observer"
    """A member without a vote (learner)."""
    READ_ONLY = "read-only"
    """No leader is known, but read-only clients are served."""


@dataclass(slots=True, kw_only=True)  # not frozen, which would make each of thousands three times as slow to create
class ConnectionStatistics:
    """A connection to the client port. Times are wall-clock times in ms."""

    address: str
    """`host:port`."""

    queued: int = 0
    """Number of requests that are not answered yet."""

    received: int = 0
    sent: int = 0

    session: int = 0
    """Session id; 0 if the connection has no session yet."""

    timeout_ms: int = 0
    established_ms: int = 0
    heard_ms: int = 0
    """Arrival time of the newest request that is known to have extended the session."""

    expires_ms: int = 0
    """Time at which the session, or the connection without a session, expires if no further request arrives."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionStatistics:
    """A session of the cluster."""

    id: int
    timeout_ms: int
    expires_ms: int
    """Wall-clock time in ms at which the session expires unless it is extended."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaderStatistics:
    """Data that only the leader of a cluster with several members has."""

    followers: int
    """Number of other members that answer the leader, including learners."""

    synced_followers: int
    """Number of other voters that answer the leader and keep up with its log."""

    synced_observers: int
    """Number of learners that answer the leader and keep up with its log."""

    uptime_ms: int
    """Time since this member became the leader."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientStatistics:
    """The clients of a server and what they own. Each list is an iterator that can be read only once."""

    connection_count: int
    """Number of open connections. Unlike `ServerStatus.connections`, it includes connections without a complete
    request."""

    connections: Iterable[ConnectionStatistics]

    sessions: Iterable[SessionStatistics]
    """All sessions of the cluster."""

    ephemeral_paths: Iterable[tuple[int, str]]
    """Pairs of the id of a session or lease and a path that it owns, grouped by owner."""

    count_watches: Callable[[], WatchCount]

    watched_paths: Iterable[tuple[int, str]]
    """Pairs of a session id and a path that the session watches, grouped by session. Several watches of a session on
    the same path are listed once."""

    anonymous: Viewer
    """Decides which ephemeral and watched paths a client without credentials may see."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Resources:
    """The server's use of memory and file descriptors. Expensive measurements are functions, so that only the
    commands that show them pay for them."""

    approximate_data_size: Callable[[], int]
    """Returns the approximate number of bytes of all paths and data, based on a sample."""

    open_file_descriptors: Callable[[], int]
    """Returns the number of open file descriptors. This may list a directory."""

    max_file_descriptors: int
    """Limit of open file descriptors, or `coord.platform.descriptors.UNLIMITED`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Totals:
    """Counters since the start of the server. `srst` does not reset them."""

    started_ms: int = 0
    """Wall-clock time of the server's start, in ms."""

    rejected_connections: int = 0
    """Number of connections that were closed at once because of a limit."""

    dropped_connections: int = 0
    """Number of accepted connections that the server closed because the client read too slowly or the connection
    broke."""

    long_replies: int = 0
    """Number of replies that were longer than ZooKeeper's clients accept by default."""

    leader_searches: int = 0
    """Number of periods without a known leader, including the current one."""

    expired_sessions: int = 0
    expired_leases: int = 0

    lost_audit_records: int = 0
    """Number of records that the audit log dropped because its disk was too slow or full."""

    durations: Mapping[str, Durations]
    """Measured durations, by ZooKeeper's names for them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerHealth:
    """Conditions that need an operator's attention."""

    why_not_ready: str = ""
    """Reason why clients should use another server; "" if this server is ready."""

    is_audit_failing: bool = False
    """Whether the last write to the audit log has failed or stalled."""

    znodes_near_overflow: int = 0
    """Number of znodes that have used up half of a counter's range (`coord.core.state.znodes.znode.NEAR_OVERFLOW`)."""


@dataclass(frozen=True, slots=True)
class Baseline:
    """The status's counters at the last `srst`. The status itself is never reset, because `coord status` and
    `coord top` compute rates from it."""

    requests: RequestCounts
    latency: DurationStatistics


NEVER_RESET = Baseline(RequestCounts(received=0, sent=0, outstanding=0), DurationStatistics())


@dataclass(frozen=True, slots=True, kw_only=True)
class Statistics:
    """The status that clients can request, and the additional data that only monitoring tools get."""

    status: ServerStatus
    baseline: Baseline = NEVER_RESET
    configuration: Callable[[], Mapping[str, object]]
    """Returns the settings and the disk usage, by the keys of ZooKeeper's `conf`. This accesses the file system."""

    mode: Mode | None
    """The server's role in ZooKeeper's terms; None if the server knows no leader and serves no clients."""

    leading: LeaderStatistics | None = None
    """Set only with `Mode.LEADER`."""

    membership: str
    """The cluster's members in the format of /zookeeper/config."""

    clients: ClientStatistics
    resources: Resources
    totals: Totals
    health: ServerHealth

    @property
    def received(self) -> int:
        """Number of requests since the last `srst`."""
        return self.status.requests.received - self.baseline.requests.received

    @property
    def sent(self) -> int:
        """Number of replies and watch events since the last `srst`."""
        return self.status.requests.sent - self.baseline.requests.sent

    @property
    def writes(self) -> DurationStatistics:
        """Latency of the writes since the last `srst`."""
        writes = self.status.latency
        before = self.baseline.latency
        if writes.samples == before.samples:
            return DurationStatistics()
        return replace(writes, samples=writes.samples - before.samples, total_ms=writes.total_ms - before.total_ms)

    @property
    def voters(self) -> int:
        """Number of voters in the cluster."""
        return sum(member.part is Part.VOTER for member in self.status.members.values())


class StatisticsSource(Protocol):
    """Provides the statistics of a server. The methods block the server's main loop, so they must be fast."""

    @property
    def cache(self) -> AnswerCache:
        """Cache of complete answers. `reset_statistics` and `reset_connection_counters` clear it."""
        ...

    def collect(self) -> Statistics:
        """Return the current statistics."""
        ...

    def subtrees(self) -> Iterator[SubtreeStatistics | None]:
        """Yield the statistics of the subtrees, and None for each pause. All steps together may take long."""
        ...

    def reset_statistics(self) -> None:
        """Reset the server's counters (`srst`)."""
        ...

    def reset_connection_counters(self) -> None:
        """Reset the counters of requests and replies of all connections (`crst`)."""
        ...


def group[K, V](pairs: Iterable[tuple[K, V]]) -> dict[K, list[V]]:
    """Group values by key, in order.

    >>> group([(1, "/a"), (1, "/b"), (2, "/a")])
    {1: ['/a', '/b'], 2: ['/a']}
    """
    groups: dict[K, list[V]] = {}
    for key, value in pairs:
        groups.setdefault(key, []).append(value)
    return groups
