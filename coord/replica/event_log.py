"""Recent events for operators: elections, lost members, ended sessions and leases.

Every member keeps its own event log of what it saw; a client can merge those of several members. Ends of sessions and
leases come from the replicated log, so all members report them alike, with the leader's timestamp, even after a
restart. Other events are local: members may report them differently, and may not know the cause.

Events are kept in two bounded parts, so that a thousand expiries do not push out the election that caused them.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from operator import attrgetter
from typing import Final, NamedTuple

from coord.frontend.visibility import Viewer
from coord.raft.ready import (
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
from coord.raft.types import Integrity, MemberId, Term
from coord.tree.leases import End, EndedLease
from coord.tree.znode import Znode
from coord_protocol.status import EventKind, ServerEvent

KEPT: Final = 50  # events of each part

MAX_QUOTED: Final = 200
"""Number of characters of a name or path in an event. Clients choose them, and all events must fit into one reply."""


class _LeaseEvent(NamedTuple):
    """The end of a session or lease."""

    for_operators: ServerEvent

    for_others: ServerEvent
    """The same without the paths that not every client could see at that time. Their ACLs may be deleted later."""


class EventLog:
    def __init__(self, member: MemberId) -> None:
        self._member = member
        self._noted = 0
        self._of_members: deque[ServerEvent] = deque(maxlen=KEPT)
        self._of_leases: deque[_LeaseEvent] = deque(maxlen=KEPT)
        self._led_by: tuple[Term, MemberId] | None = None
        """Term and member id of the last leader that was reported."""
        self._cause = ""
        """Cause of the next election."""
        self._is_asking = False
        """Whether this member is running a pre-vote. An election without a pre-vote was requested by the leader
        (leadership transfer)."""
        self._lost: set[MemberId] = set()
        self.on_ended: Callable[[Sequence[EndedLease], int], None] = lambda ended, at_ms: None
        """Called with all ends that `ended` records, including those for which there is no room here."""

    def events(self, viewer: Viewer) -> tuple[ServerEvent, ...]:
        """Return the events as `viewer` may see them, oldest first."""
        of_leases = [
            whole if whole is public or viewer.sees_as_operator() else public
            for whole, public in self._of_leases
            if viewer.sees_leases()
        ]
        return tuple(sorted((*self._of_members, *of_leases), key=attrgetter("id")))

    # Called by the replica.

    def peer_lost(self, member: MemberId, at_ms: int) -> None:
        if member not in self._lost:
            self._lost.add(member)
            self._note(at_ms, EventKind.MEMBER_LOST, f"member {member} is gone", "the connection broke")
        if self._led_by is not None and member == self._led_by[1]:
            self._cause = f"the connection to member {member} broke"

    def peer_up(self, member: MemberId, at_ms: int) -> None:
        if member in self._lost:
            self._lost.remove(member)
            self._note(at_ms, EventKind.MEMBER_BACK, f"member {member} is back")

    def on_raft_event(self, event: RaftEvent, at_ms: int) -> None:
        match event:
            case ElectionStarted(_, pre, silence):
                self._on_election_started(pre, silence)
            case BecameLeader(term):
                self._on_leader(term, self._member, at_ms)
            case BecameFollower(term, leader):
                self._is_asking = False
                if leader is not None:
                    self._on_leader(term, leader, at_ms)
            case QuorumLost(term):
                self._cause = f"member {self._member} had lost its quorum"
                text = f"member {self._member} lost leadership at term {term}"
                self._note(at_ms, EventKind.QUORUM_LOST, text, "no quorum answered for an election timeout")
            case TransferStarted(_, target):
                text = f"member {self._member} hands over to member {target}"
                self._note(at_ms, EventKind.HAND_OVER, text, "a leadership transfer was requested")
            case TransferAborted(_, target):
                text = f"member {self._member} is still the leader"
                self._note(at_ms, EventKind.HAND_OVER, text, f"member {target} did not take over")
            case PeerRecovers(_, peer):
                self._note(
                    at_ms, EventKind.DATA_LOST, f"member {peer} has lost data", "see its log, and check its disk"
                )
            case IntegrityChanged(integrity):
                if integrity is Integrity.INTACT:
                    self._note(at_ms, EventKind.DATA_RESTORED, f"member {self._member} has restored its data")
            case _:
                pass  # interesting only for the server's log

    def ended(self, ended: Iterable[EndedLease], at_ms: int, znodes: Mapping[str, Znode]) -> None:
        """Record sessions and leases that an entry batch ended. Closed sessions are recorded only if they had ephemeral
        znodes."""
        worth_telling = [one for one in ended if one.how is not End.CLOSED or one.deleted]
        self.on_ended(worth_telling, at_ms)
        self._noted += max(0, len(worth_telling) - KEPT)
        everyone = Viewer(znodes)
        for lease, how, deleted, paths in worth_telling[-KEPT:]:
            name = f' "{_quoted(lease.name)}"' if lease.name else f" from {lease.address}" if lease.address else ""
            text = f"{lease.kind} {lease.id:#x}{name} {how}"
            why = f"no sign of life for {lease.ttl_ms / 1000:g} s" if how is End.EXPIRED else ""
            self._noted += 1
            what = EventKind(f"{lease.kind}-{how}")
            whole = text + _with_znodes(deleted, paths)
            event = public = ServerEvent(id=self._noted, at_ms=at_ms, what=what, text=whole, why=why, lease=lease.id)
            if not all(not everyone.is_spent and everyone.sees_place(path) for path in paths):
                public = replace(event, text=text + _with_znodes(deleted, ()))
            self._of_leases.append(_LeaseEvent(event, public))

    # Internal.

    def _on_election_started(self, pre: bool, silence: float | None) -> None:
        leader = self._led_by[1] if self._led_by is not None else None
        if pre:
            if leader is None:
                self._cause = "no leader was known"
            elif silence is not None:
                self._cause = f"member {leader} was silent for {silence:.2f} s"
        elif not self._is_asking and leader is not None:
            self._cause = f"member {leader} handed over"
        self._is_asking = pre

    def _on_leader(self, term: Term, leader: MemberId, at_ms: int) -> None:
        """Record a new leader. Also called when this member finds the same leader again; that is not an election."""
        self._is_asking = False
        if self._led_by != (term, leader):
            self._led_by = (term, leader)
            self._note(at_ms, EventKind.ELECTION, f"member {leader} leads term {term}", self._cause)
        self._cause = ""

    def _note(self, at_ms: int, what: EventKind, text: str, why: str = "") -> None:
        self._noted += 1
        self._of_members.append(ServerEvent(id=self._noted, at_ms=at_ms, what=what, text=text, why=why))


def _with_znodes(deleted: int, paths: Sequence[str]) -> str:
    """
    >>> _with_znodes(0, []), _with_znodes(1, ["/a"]), _with_znodes(3, ["/a", "/b"])
    ('', ', with it /a', ', with it /a, /b and 1 more')
    >>> _with_znodes(3, [])
    ', with it 3 znodes'
    """
    if not paths:
        return f", with it {deleted} znode{'s' if deleted > 1 else ''}" if deleted else ""
    more = deleted - len(paths)
    return f", with it {', '.join(map(_quoted, paths))}" + (f" and {more} more" if more else "")


def _quoted(text: str) -> str:
    return text if len(text) <= MAX_QUOTED else f"{text[:MAX_QUOTED]}..."
