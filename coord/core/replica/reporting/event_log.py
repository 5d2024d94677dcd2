"""Recent events about members, for operators: elections, leadership transfers, lost members and lost data.

Every member keeps its own log of the events that it has seen, and a client can merge the logs of several members.
Members may report an event differently, and may not know its cause.
"""

from collections import deque
from typing import Annotated, Final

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
from coord.core.status import EventKind, ServerEvent

KEPT: Final[Annotated[int, Limit(smallest=1)]] = 50
"""Number of kept events."""

MIN_ABSENCE_MS: Final = 500
"""A member counts as gone when its link has been missing for this long. A restarted member often gets two links to
another member at once, and the second link replaces the first within milliseconds."""


class EventLog:
    """The recent events that one member has seen."""

    def __init__(self, member: MemberId) -> None:
        self._member = member
        self._count = 0
        """Number of events so far, which is the id of the newest event."""
        self._events: deque[ServerEvent] = deque(maxlen=KEPT)
        self._term_and_leader: tuple[Term, MemberId] | None = None
        """Term and member id of the last leader that was reported."""
        self._cause = ""
        """Cause of the next election."""
        self._is_in_pre_vote = False
        """Whether this member is running a pre-vote. An election without a pre-vote was requested by the leader
        (leadership transfer)."""
        self._unlinked_at: dict[MemberId, int] = {}
        """Wall clock at which each member has lost its link, until that member is reported as gone."""
        self._gone: set[MemberId] = set()

    def events(self) -> tuple[ServerEvent, ...]:
        """Return the events, oldest first."""
        return tuple(self._events)

    def peer_lost(self, member: MemberId, at_ms: int) -> None:
        """Record that the link to a member has broken. `at_ms` is the wall clock."""
        if member not in self._gone:
            self._unlinked_at.setdefault(member, at_ms)
        if self._term_and_leader is not None and member == self._term_and_leader[1]:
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
            if now_ms - at_ms >= MIN_ABSENCE_MS:
                del self._unlinked_at[member]
                self._gone.add(member)
                self._add(at_ms, EventKind.MEMBER_LOST, f"member {member} is gone", "the connection broke")

    def on_raft_event(self, event: RaftEvent, at_ms: int) -> None:
        """Record an event of Raft if it concerns operators, or remember it as the cause of the next election."""
        match event:
            case ElectionStarted(_, is_pre_vote, silence):
                self._on_election_started(is_pre_vote, silence)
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
                self._add(at_ms, EventKind.HAND_OVER, text, "a deliberate leadership transfer")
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

    def _on_election_started(self, is_pre_vote: bool, silence: float | None) -> None:
        """Remember why an election has started, for the event that reports its winner."""
        leader = self._term_and_leader[1] if self._term_and_leader is not None else None
        if is_pre_vote:
            if leader is None:
                self._cause = "no leader was known"
            elif silence is not None:
                self._cause = f"member {leader} was silent for {silence:.2f} s"
        elif not self._is_in_pre_vote and leader is not None:
            self._cause = f"member {leader} handed over"
        self._is_in_pre_vote = is_pre_vote

    def _on_leader(self, term: Term, leader: MemberId, at_ms: int) -> None:
        """Record a new leader. This is also called when this member finds the same leader again; that is not an
        election."""
        self._is_in_pre_vote = False
        if self._term_and_leader != (term, leader):
            self._term_and_leader = (term, leader)
            self._add(at_ms, EventKind.ELECTION, f"member {leader} leads term {term}", self._cause)
        self._cause = ""

    def _add(self, at_ms: int, what: EventKind, text: str, why: str = "") -> None:
        self._count += 1
        self._events.append(ServerEvent(id=self._count, at_ms=at_ms, what=what, text=text, why=why))
