"""State of a cluster at one moment, as plain data. `history` creates it, `view` renders it.

`at` and `since` are seconds on the monotonic clock of the machine that runs `coord top`. Points in time whose names end
in `_ms` are milliseconds since 1970 on a server's wall clock.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from coord.cli.common.diagnosis import Diagnosis
from coord.cli.tui.holdings import Holding
from coord_protocol.extensions import LeaseInfo
from coord_protocol.status import ServerStatus

OWN_NAME: Final = "coord top"
"""Name of the sessions that `coord top` opens. These sessions hold nothing, so their expiry is not shown as an
event."""


@dataclass(frozen=True, slots=True)
class ServerAnswer:
    """A server's last answer, or the reason why it does not answer."""

    address: str
    status: ServerStatus | None = None
    """Newest status that the server has sent. It is outdated if `why_silent` is set."""

    why_silent: str = ""
    """Reason why the server does not answer now; empty if it does."""

    since: float = 0.0
    """Time at which the server stopped answering."""


@dataclass(frozen=True, slots=True)
class Detail:
    """Data of the znode of a contender or semaphore."""

    token: int
    """Zxid at which the znode was created. It is the fencing token once the contender holds the lock."""

    created_ms: int
    data: bytes
    """Data of the znode; empty if it is too long or not readable."""

    data_bytes: int
    """Length of the data on the server."""


@dataclass(frozen=True, slots=True)
class Sample:
    """Result of one query of all servers."""

    at: float
    answers: Sequence[ServerAnswer]
    """One answer for each known server."""

    leases: Sequence[LeaseInfo] | None
    """All sessions and leases; None if no server could return them."""

    details: Mapping[str, Detail] = field(default_factory=dict)
    """Details by znode, for `paths_to_read` and for the holding that the user has opened."""

    is_cut_short: bool = False
    """Whether `leases` lacks leases or znodes, because reading all of them would have taken too long."""


class ClusterEvent(NamedTuple):
    """An event, merged from the reports of all members that observed it."""

    at_ms: int
    what: str
    """`EventKind`, or "lock" if a lock has changed its holder."""

    text: str
    why: str
    """Cause of the event; "" if unknown."""


Series = Sequence[float | None]
"""One value for each sample, the newest last; None without data."""


@dataclass(frozen=True, slots=True)
class MemberView:
    """One line of the list of members."""

    number: int | None
    """Member id; None for a server that has never answered and that no other member knows."""

    address: str
    why_silent: str = ""
    """Reason why the server does not answer; "" if it answers."""

    silent_seconds: float = 0.0
    """Seconds since the server stopped answering; 0 if it answers."""

    status: ServerStatus | None = None
    """The server's current status. If the server does not answer, this is None, and the fields below have their
    defaults."""

    lag: int = 0
    """Number of entries that this member has not applied, but that are known to be committed."""

    round_trip_ms: float | None = None
    """Round-trip time to the leader, measured by the leader."""

    requests: Series = ()
    """Requests per second."""


@dataclass(frozen=True, slots=True)
class ClusterView:
    """State of the cluster at one moment."""

    at: float
    wall_ms: int
    """Wall clock of the servers; 0 if none has ever answered."""

    cluster_id: str = ""
    version: str = ""
    leader: int | None = None
    outage: Diagnosis | None = None
    """Diagnosis of a cluster whose servers answer, but have no leader; otherwise None."""

    term: int = 0
    members: Sequence[MemberView] = ()
    sessions: int = 0
    leases: int = 0
    ephemerals: int = 0
    znodes: int = 0
    watches: int = 0
    holdings: Sequence[Holding] = ()
    """Locks, other recipes, znodes, leases and sessions, in no particular order."""

    are_holdings_old: bool = False
    """Whether `holdings` is from an earlier sample, because no server has returned the current list."""

    why_incomplete: str = ""
    """Reason why holdings or contenders are missing; "" if the list is complete."""

    requests: Series = ()
    """Requests per second of all members together."""

    latency_ms: Series = ()
    """Mean latency of the writes between each two samples; None for an interval without writes."""

    events: Sequence[ClusterEvent] = ()
    """Recent events, the oldest first."""

    details: Mapping[str, Detail] = field(default_factory=dict)

    @property
    def answering(self) -> int:
        """Number of members that answer."""
        return sum(not member.why_silent for member in self.members)

    @property
    def silent_seconds(self) -> float:
        """Seconds since the last server stopped answering; 0 if any server answers."""
        return 0.0 if self.answering else min((member.silent_seconds for member in self.members), default=0.0)
