"""The leader's view of one peer: how much of the log the peer has, and how much can be sent to the peer.

A peer is in one of three states (as in etcd-io/raft, design.md; pipelining: Ongaro's thesis, section 10.2.2):

    probing       Appends are sent empty, one per round, to find the index up to which its log matches ours
    replicating   several Appends are in flight; sent_index is ahead of match_index
    behind        our log starts after the entries that it needs: it gets a snapshot offer per round, and no Appends

A new leader starts in the state "replicating" at the end of its own log, because most peers are up-to-date. A member
that was just added is probed first. A rejection or a lost connection leads to "probing"; the first accepted probe leads
back to "replicating". A peer is behind until its disk contains an index from which our log continues. The leader does
not remember which snapshot it offered, so it never waits for a particular snapshot.
"""

from collections import deque
from dataclasses import dataclass, field
from enum import Enum, auto
from math import inf

from coord.core.raft.config import Config
from coord.core.raft.recovery import PeerRecovery
from coord.core.raft.types import BEFORE_FIRST, NO_ROUND, Index, MemberId, Round


class ProgressState(Enum):
    """The states of a peer: see the module's docstring."""

    PROBING = auto()
    REPLICATING = auto()
    BEHIND = auto()


@dataclass(slots=True)
class Progress:
    """The leader's state for one peer; discarded at the end of the term."""

    member: MemberId

    sent_index: Index
    """Last entry sent, which the next Append follows: nextIndex - 1 in the Raft paper. After a step back: the index at
    which the logs may match. Never below match_index; before the start of our log only if the peer is behind."""

    contact: float
    """Time of the peer's last answer."""

    since: Round
    """Round in which the member became a peer, or in which its progress was reset after a loss of data. Answers to
    older rounds are ignored."""

    sending_at: float = -inf
    """Latest time at which a long message from the peer was arriving. The peer's answers wait behind that message."""

    forwarded_at: float = -inf
    """Latest time at which commands of the peer have arrived. Its answers may wait behind several such messages."""

    state: ProgressState = ProgressState.REPLICATING

    match_index: Index = BEFORE_FIRST
    """Highest entry that is known to be on the peer's disk; never decreases."""

    match_round: Round = NO_ROUND
    """Newest round when match_index last increased. A peer that lacks that entry in a later round has lost data."""

    recovery: PeerRecovery | None = None
    """State of the peer's recovery from a loss of data; None if the peer is intact."""

    incarnation: int = 0
    """Incarnation of the peer when it last reported a loss; 0 for none. Late reports of earlier losses are ignored."""

    round_trip: float | None = None
    """Seconds from the newest answered heartbeat to its answer, including the turns of both members. None before the
    first answer."""

    acked_round: Round = NO_ROUND
    """Newest round in which the peer followed this leader."""

    sent_round: Round = NO_ROUND
    """Round of the last message to the peer."""
    sent_commit: Index = BEFORE_FIRST
    sent_durable: Index = BEFORE_FIRST
    """`commit_index` and `durable_index` of the last Append to the peer."""

    may_commit: bool = False
    """Whether the peer commits by itself, because it and the leader are a majority (`follower`)."""

    relayed_index: Index = BEFORE_FIRST
    """Last entry that the driver delivers to the peer itself, instead of the leader. While the log ends at this index,
    the leader sends the peer no entries. The driver resets the index if the peer does not acknowledge these entries."""

    probe_round: Round = NO_ROUND
    """Round in which probing last began. Answers to older rounds belong to earlier Appends and are ignored: after one
    lost Append the peer rejects all later Appends, and only the first rejection may count."""

    is_reachable: bool = True
    """False after the transport reported a lost connection, until the next answer."""

    is_preferred: bool = False
    """Whether this leader prefers the peer as its successor. The driver sets it."""

    inflight: deque[tuple[Index, int]] = field(default_factory=deque)
    """(last index, bytes) of each unacknowledged Append with entries."""

    inflight_bytes: int = 0
    """Sum of the bytes in `inflight`."""

    @property
    def next_index(self) -> Index:
        """Next entry to send, as in the Raft paper."""
        return Index(self.sent_index + 1)

    def rank_as_successor(self) -> tuple[bool, bool, Index, float]:
        """Return a key that is highest for the best successor: reachable, preferred, and most up-to-date."""
        return self.is_reachable, self.is_preferred, self.match_index, self.contact

    @property
    def heard_at(self) -> float:
        """Latest time at which the peer has shown that it follows this leader."""
        return max(self.contact, self.forwarded_at)

    @property
    def active_at(self) -> float:
        """Latest time at which the peer has answered, or was sending a long message."""
        return max(self.contact, self.sending_at)

    def is_running(self, now: float, config: Config) -> bool:
        """Return whether the peer has answered this leader within the last election timeout, and has a link."""
        return bool(self.acked_round) and self.is_reachable and now - self.contact < config.election_timeout

    def has_room(self, config: Config) -> bool:
        """Return whether another Append with entries may be sent."""
        return self.inflight_bytes < config.max_inflight_bytes and len(self.inflight) < config.max_inflight_appends

    def needs_update(self, commit_index: Index, durable_index: Index) -> bool:
        """Return whether an empty Append with these indexes could let the peer commit more entries.

        The peer commits by itself only as far as its own disk is, so a peer with a slow disk needs the commit index.
        """
        if self.state is not ProgressState.REPLICATING:
            return False
        committed = max(self.sent_commit, min(self.sent_durable, self.match_index))
        return commit_index > committed or durable_index > max(committed, self.sent_durable)

    def record_sent(self, last: Index, size: int) -> None:
        """Record an Append with `size` bytes of entries, up to index `last`."""
        assert last > self.sent_index
        self.sent_index = last
        self.inflight.append((last, size))
        self.inflight_bytes += size

    def record_answer(self, round_: Round, now: float) -> None:
        """Record that the peer followed this leader in this round."""
        self.contact = now
        self.is_reachable = True
        self.acked_round = max(self.acked_round, round_)

    def acknowledge(self, index: Index) -> bool:
        """Record that the peer's disk contains all entries up to `index`.

        Returns False for an old or repeated acknowledgement.
        """
        if index <= self.match_index:
            return False
        self.match_index = index
        inflight = self.inflight
        while inflight and inflight[0][0] <= index:
            self.inflight_bytes -= inflight.popleft()[1]
        if index > self.sent_index:
            # A late acknowledgement of an Append from before the last step back: the logs match up to there.
            self.sent_index = index
            if self.state is ProgressState.PROBING:
                self.state = ProgressState.REPLICATING
        return True

    def fall_back(self, index: Index, round_: Round) -> None:
        """Continue after `index`, where the peer's log may match ours, with Appends of this round or later."""
        assert self.state is not ProgressState.BEHIND, "a peer that is behind gets no Appends"
        assert index >= self.match_index
        self.sent_index = index
        self.probe(round_)
        # Entries up to match_index are acknowledged: no probe is needed there.
        if index == self.match_index:
            self.state = ProgressState.REPLICATING

    def fall_behind(self, index: Index, round_: Round) -> None:
        """Offer a snapshot from this round on: the peer needs entries after `index` that our log no longer contains."""
        assert index >= self.match_index
        self.sent_index = index
        self.probe(round_)
        self.state = ProgressState.BEHIND

    def catch_up(self) -> None:
        """Leave the state "behind": the peer's disk contains an index from which our log continues."""
        assert self.sent_index == self.match_index
        self.state = ProgressState.REPLICATING

    def probe(self, round_: Round) -> None:
        """Send a probe in this round, because the Appends in flight may be lost. A peer that is behind stays so."""
        self.probe_round = round_
        self.inflight.clear()
        self.inflight_bytes = 0
        if self.state is ProgressState.REPLICATING:
            self.state = ProgressState.PROBING
