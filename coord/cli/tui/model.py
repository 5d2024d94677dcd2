"""State of a cluster at one moment, as plain data. `samples` creates it, `view` renders it.

`at` and `since` are seconds on the monotonic clock of the machine that runs `coord top`. Points in time whose names end
in `_ms` are milliseconds since 1970 in the cluster's time.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, NamedTuple

from coord.admin import Tenure
from coord.admin.history.holders import role_in
from coord.admin.queues import ListedItem, QueueListing
from coord.admin.recognition import Recipe
from coord.cli.common.diagnosis import Diagnosis
from coord.cli.tui.holdings import WITH_QUEUE, Holding, QueuedZnode
from coord.core.status import ServerStatus
from coord_client import Stat
from coord_protocol.extensions import LeaseInfo

OWN_NAME: Final = "coord top"
"""Name of the sessions that `coord top` opens."""

LATE: Final = "late"
"""`why_silent` of a server whose answer is overdue."""

NO_HISTORY: Final = "the servers' history lacks the earlier changes"
NOT_LOADED: Final = "earlier changes are left out; see `coord history`"
"""Reasons for a gap."""

HIDDEN: Final = "ACLs hide some"
"""Reason for an incomplete list. It is no trouble: each application of a shared cluster sees only its own part."""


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
    """Data of an ephemeral znode, or of the znode of a semaphore."""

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
    """Details by znode, for `paths_to_read`, as far as they have been read."""

    is_cut_short: bool = False
    """Whether `leases` lacks leases or znodes, because reading all of them would have taken too long."""

    is_filtered: bool = False
    """Whether ACLs have hidden a part of a session or lease."""

    chroot: str = ""


class Topic(StrEnum):
    """Kind of an event."""

    MEMBER = "member"
    """An event that a member has reported, such as an election."""

    HAND_OVER = "hand-over"
    """A holder has acquired or released something."""

    LOSS = "loss"
    """A holding has ended against the will of its holder."""

    GAP = "gap"
    """Earlier events are missing."""


class ClusterEvent(NamedTuple):
    """One line of the list of events. The order of the tuples is the order of the events."""

    at_ms: int
    order: int
    """Order among the events of one millisecond. The end of a tenure precedes the beginning of the next tenure."""

    topic: Topic
    text: str
    why: str
    """Cause of the event; "" if unknown."""

    path: str = ""
    """Path of the lock or znode; "" for other events."""

    is_trouble: bool = False

    @property
    def id(self) -> str:
        return f"{self.at_ms} {self.order} {self.text}"


@dataclass(frozen=True, slots=True)
class Timeline:
    """The past and present holders of one lock, group or znode."""

    path: str = ""
    tenures: Sequence[Tenure] = ()
    """Tenures, the newest first."""

    gap: tuple[int, str] | None = None
    """Time in ms before which tenures are missing, and the reason."""

    zxid: int | None = None
    """Zxid up to which the tenures were read; None before the first read."""

    is_filtered: bool = False

    queue: QueueListing | None = None
    """The first items in each state, if the path is a queue."""


class Entry(NamedTuple):
    """One child in a `Directory`."""

    stat: Stat | None
    """None if the znode is not readable."""

    data: bytes = b""
    """Data of the znode; empty if it is too long."""

    recipe: Recipe | None = None
    """The recipe that the znode's persistent children show."""

    summary: str = ""
    """Description of that recipe; "" for other znodes."""


@dataclass(frozen=True, slots=True)
class Directory:
    """The children of one znode."""

    path: str = ""
    stat: Stat | None = None
    """None before the first read."""

    names: Sequence[str] = ()
    """Sorted names of the children; only the newest if there are very many."""

    entries: Mapping[str, Entry] = field(default_factory=dict)
    """The children around the selected one, by name."""


class ZnodeLine(NamedTuple):
    """One line of a znode's history: a change with its time, or a line of that change's diff."""

    text: str
    at_ms: int | None = None


@dataclass(frozen=True, slots=True)
class Versions:
    """The value of one znode and its newest changes, as lines."""

    path: str = ""
    version: tuple[int, int] | None = None
    """The znode's mzxid and aversion; None before the first read."""

    value: Sequence[str] = ()
    changes: Sequence[ZnodeLine] = ()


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

    wall_ms: int
    """The cluster's time; 0 if no server has ever answered."""

    cluster_id: str = ""
    version: str = ""
    leader: int | None = None
    diagnosis: Diagnosis | None = None
    """Diagnosis of a cluster whose servers answer, but that needs a repair; otherwise None."""

    term: int = 0
    members: Sequence[MemberView] = ()
    former_addresses: Sequence[str] = ()
    """Addresses that were asked, but belong to no member any more."""

    chroot: str = ""
    """Path on the servers to which all paths of the model are relative, except the paths in the members' statuses."""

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

    why_events_missing: str = ""
    """Reason why the events about holders are not up to date, or incomplete; otherwise ""."""

    details: Mapping[str, Detail] = field(default_factory=dict)

    held_since: Mapping[str, int | None] = field(default_factory=dict)
    """Time in ms at which each holder became the holder, by its znode; None if the history does not know it."""

    losses: Sequence[Tenure] = ()
    """Recent tenures of all recipes that have ended against the will of their holders, the newest first."""

    timeline: Timeline = Timeline()
    directory: Directory = Directory()
    versions: Versions = Versions()

    page_problem: str = ""
    """Reason why the last read of `timeline`, `directory` or `versions` has failed; otherwise ""."""

    def age_of(self, contender: QueuedZnode) -> float:
        """Return the seconds for which a contender has waited and held; 0 if its znode is not read yet."""
        detail = self.details.get(contender.znode)
        return 0.0 if detail is None else max(self.wall_ms - detail.created_ms, 0) / 1000

    def holds_since(self, holding: Holding, holder: QueuedZnode) -> int | None:
        """Return the time in ms at which `holder` became a holder; None if it is unknown."""
        since, detail = self.held_since.get(holder.znode), self.details.get(holder.znode)
        if detail is None or holding.kind in WITH_QUEUE:
            return since
        return max(since or 0, detail.created_ms)  # either time may belong to an earlier znode with the same path

    def items_of(self, path: str) -> Sequence[ListedItem]:
        """Return the listed items of the queue `path`; nothing for other paths, and before the first read."""
        return self.timeline.queue.items if self.timeline.path == path and self.timeline.queue else ()

    def past_holders(self, path: str) -> list[Tenure]:
        """Return the tenures of the timeline of `path`, and then the older losses. The timeline has a limit."""
        tenures = self.timeline.tenures if self.timeline.path == path else ()
        listed = {(each.token, each.znode) for each in tenures}
        lost = (each for each in self.losses if role_in(each).recipe.path == path)
        return [*tenures, *(each for each in lost if (each.token, each.znode) not in listed)]

    @property
    def statuses(self) -> list[ServerStatus]:
        """Statuses of the members that answer."""
        return [member.status for member in self.members if member.status is not None]

    @property
    def answering(self) -> int:
        """Number of members that answer."""
        return sum(not member.why_silent for member in self.members)

    @property
    def silent_seconds(self) -> float:
        """Seconds since the last server stopped answering; 0 if any server answers."""
        return 0.0 if self.answering else min((member.silent_seconds for member in self.members), default=0.0)
