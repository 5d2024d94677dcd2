"""Recent events for operators: elections, lost members, ended sessions and leases.

Every member keeps its own log of the events that it has seen, and a client can merge the logs of several members. The
ends of sessions and leases come from the replicated log, so all members report them alike, with the leader's timestamp,
even after a restart. Other events are local: members may report them differently, and may not know their causes.

Events are kept in two bounded parts, so that a thousand expiries do not push out the election that caused them.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from operator import attrgetter
from typing import Annotated, Final, NamedTuple

from coord.core.frontend.visibility import Viewer
from coord.core.limits import Limit
from coord.core.raft.ready import (
    BecameFollower,
    BecameLeader,
    ElectionStarted,
    IntegrityChanged,
    PeerRecovers,
    QuorumLost,
    RaftEvent,
    TransferAborted,
    TransferStarted,
)
from coord.core.raft.types import Integrity, MemberId, Term
from coord.core.state.leases import EndedLease, EndReason
from coord.core.state.znode import Znode
from coord_protocol.status import EventKind, ServerEvent

KEPT: Final[Annotated[int, Limit(smallest=1)]] = 50
"""Number of kept events about members. The same number of events about sessions and leases is kept."""

MAX_QUOTED: Final[Annotated[int, Limit(smallest=1)]] = 200
"""Maximum length of a name or path in an event. Clients choose these texts, and all events must fit into one reply."""

SHORTEST_ABSENCE_MS: Final = 500
"""A member counts as gone when its link has been missing for this long. A restarted member often gets two links to
another member at once, and the second link replaces the first within milliseconds."""


class _LeaseEvent(NamedTuple):
    """The end of a session or lease."""

    for_operators: ServerEvent

    for_others: ServerEvent
    """The event without the paths that not every client could see at that time. Their ACLs may be deleted later."""


class EventLog:
    """The recent events that one member has seen."""

    def __init__(self, member: MemberId, on_ended: Callable[[Sequence[EndedLease], int], None]) -> None:
        """`on_ended` gets all ended sessions and leases that `add_ended` records, even if this log has no room for
        them."""
        self._on_ended = on_ended
        self._member = member
        self._count = 0
        """Number of events so far, which is the id of the newest event."""
        self._member_events: deque[ServerEvent] = deque(maxlen=KEPT)
        self._lease_events: deque[_LeaseEvent] = deque(maxlen=KEPT)
        self._led_by: tuple[Term, MemberId] | None = None
        """Term and member id of the last leader that was reported."""
        self._transfer_cause = ""
        """Cause of the next leadership transfer, if this leader has decided on it."""
        self._cause = ""
        """Cause of the next election."""
        self._is_in_pre_vote = False
        """Whether this member is running a pre-vote. An election without a pre-vote was requested by the leader
        (leadership transfer)."""
        self._unlinked_at: dict[MemberId, int] = {}
        """Wall clock at which each member has lost its link, until that member is reported as gone."""
        self._gone: set[MemberId] = set()

    def events(self, viewer: Viewer) -> tuple[ServerEvent, ...]:
        """Return the events as `viewer` may see them, oldest first."""
        lease_events = [
            whole if whole is public or viewer.sees_as_operator() else public
            for whole, public in self._lease_events
            if viewer.sees_leases()
        ]
        return tuple(sorted((*self._member_events, *lease_events), key=attrgetter("id")))

    def peer_lost(self, member: MemberId, at_ms: int) -> None:
        """Record that the link to a member has broken. `at_ms` is the wall clock."""
        if member not in self._gone:
            self._unlinked_at.setdefault(member, at_ms)
        if self._led_by is not None and member == self._led_by[1]:
            self._cause = f"the connection to member {member} broke"

    def peer_up(self, member: MemberId, at_ms: int) -> None:
        """Record that a lost member is connected again. `at_ms` is the wall clock."""
        self.add_absences(at_ms)
        self._unlinked_at.pop(member, None)
        if member in self._gone:
            self._gone.remove(member)
            self._add(at_ms, EventKind.MEMBER_BACK, f"member {member} is back")

    def add_absences(self, now_ms: int) -> None:
        """Record the members that count as gone by now. Call this before `events`."""
        for member, at_ms in list(self._unlinked_at.items()):
            if now_ms - at_ms >= SHORTEST_ABSENCE_MS:
                del self._unlinked_at[member]
                self._gone.add(member)
                self._add(at_ms, EventKind.MEMBER_LOST, f"member {member} is gone", "the connection broke")

    def explain_transfer(self, cause: str) -> None:
        """Remember the cause of the leadership transfer that starts next."""
        self._transfer_cause = cause

    def on_raft_event(self, event: RaftEvent, at_ms: int) -> None:
        """Record an event of Raft if it concerns operators, or remember it as the cause of the next election."""
        match event:
            case ElectionStarted(_, pre, silence):
                self._on_election_started(pre, silence)
            case BecameLeader(term):
                self._on_leader(term, self._member, at_ms)
            case BecameFollower(term, leader):
                self._is_in_pre_vote = False
                if leader is not None:
                    self._on_leader(term, leader, at_ms)
            case QuorumLost(term):
                self._cause = f"member {self._member} had lost its quorum"
                text = f"member {self._member} lost leadership at term {term}"
                self._add(at_ms, EventKind.QUORUM_LOST, text, "no quorum answered for an election timeout")
            case TransferStarted(_, target):
                text = f"member {self._member} hands over to member {target}"
                cause = self._transfer_cause or "a leadership transfer was requested"
                self._add(at_ms, EventKind.HAND_OVER, text, cause)
                self._transfer_cause = ""
            case TransferAborted(_, target):
                text = f"member {self._member} is still the leader"
                self._add(at_ms, EventKind.HAND_OVER, text, f"member {target} did not take over")
            case PeerRecovers(_, peer):
                self._add(at_ms, EventKind.DATA_LOST, f"member {peer} has lost data", "see its log, and check its disk")
            case IntegrityChanged(integrity):
                if integrity is Integrity.INTACT:
                    self._add(at_ms, EventKind.DATA_RESTORED, f"member {self._member} has restored its data")
            case _:
                pass  # the other events appear only in the server's log

    def add_ended(self, ended: Iterable[EndedLease], at_ms: int, znodes: Mapping[str, Znode]) -> None:
        """Record sessions and leases that an entry batch ended. Closed sessions are recorded only if they had ephemeral
        znodes."""
        recorded = [one for one in ended if one.how is not EndReason.CLOSED or one.deleted]
        self._on_ended(recorded, at_ms)
        self._count += max(0, len(recorded) - KEPT)
        everyone = Viewer(znodes)
        for lease, how, deleted, paths in recorded[-KEPT:]:
            name = f' "{_quoted(lease.name)}"' if lease.name else f" from {lease.address}" if lease.address else ""
            text = f"{lease.kind} {lease.id:#x}{name} {how}"
            why = f"no keep-alive for {lease.ttl_ms / 1000:g} s" if how is EndReason.EXPIRED else ""
            self._count += 1
            what = EventKind(f"{lease.kind}-{EndReason.REVOKED if how is EndReason.RELEASED else how}")
            whole = text + _with_znodes(deleted, paths)
            event = public = ServerEvent(id=self._count, at_ms=at_ms, what=what, text=whole, why=why, lease=lease.id)
            if not all(not everyone.is_spent and everyone.sees_place(path) for path in paths):
                public = replace(event, text=text + _with_znodes(deleted, ()))
            self._lease_events.append(_LeaseEvent(event, public))

    def _on_election_started(self, pre: bool, silence: float | None) -> None:
        leader = self._led_by[1] if self._led_by is not None else None
        if pre:
            if leader is None:
                self._cause = "no leader was known"
            elif silence is not None:
                self._cause = f"member {leader} was silent for {silence:.2f} s"
        elif not self._is_in_pre_vote and leader is not None:
            self._cause = f"member {leader} handed over"
        self._is_in_pre_vote = pre

    def _on_leader(self, term: Term, leader: MemberId, at_ms: int) -> None:
        """Record a new leader. This is also called when this member finds the same leader again; that is not an
        election."""
        self._is_in_pre_vote = False
        if self._led_by != (term, leader):
            self._led_by = (term, leader)
            self._add(at_ms, EventKind.ELECTION, f"member {leader} leads term {term}", self._cause)
        self._cause = ""

    def _add(self, at_ms: int, what: EventKind, text: str, why: str = "") -> None:
        self._count += 1
        self._member_events.append(ServerEvent(id=self._count, at_ms=at_ms, what=what, text=text, why=why))


def _with_znodes(deleted: int, paths: Sequence[str]) -> str:
    """Return the end of an event's text, which names the znodes that were deleted with a session or lease.

    >>> _with_znodes(0, []), _with_znodes(1, ["/a"]), _with_znodes(3, ["/a", "/b"])
    ('', ', deleting /a', ', deleting /a, /b and 1 more')
    >>> _with_znodes(3, [])
    ', deleting 3 znodes'
    """
    if not paths:
        return f", deleting {deleted} znode{'s' if deleted > 1 else ''}" if deleted else ""
    more = deleted - len(paths)
    return f", deleting {', '.join(map(_quoted, paths))}" + (f" and {more} more" if more else "")


def _quoted(text: str) -> str:
    return text if len(text) <= MAX_QUOTED else f"{text[:MAX_QUOTED]}..."
