"""Messages between members: one frozen class per message, and the closed union `Message`.

Every message carries the sender's `term`, except that a pre-vote carries the term it asks about. Messages may be lost,
repeated or out of order. One object may be sent to several peers (an Append to two peers with equal logs), so the
transport can encode it once.

    request                                answer                                  source
    RequestPreVote                         PreVoteReply                            Ongaro's thesis, section 9.6
    RequestVote                            VoteReply, once the vote is durable     Raft paper, sections 5.2 and 5.4.1
    Append                                 AppendReply or AppendRejected           Raft paper, section 5.3
    OfferSnapshot                          AppendReply                             Raft paper, section 7
    TimeoutNow                             RequestVote(transfer=True) to all       Ongaro's thesis, section 3.10
    ReadIndex                              ReadIndexReply                          Ongaro's thesis, section 6.4
    SetIntegrity                           none: see `recovery`
    any of the last five with an old term  NewerTerm

A follower answers an Append promptly even if its disk is slow, because AppendReply reports two separate things. `round`
confirms that the member followed the leader when the Append arrived; it says nothing about the log and is reported at
once. `match_index` is the last entry that is both equal to the leader's entry *and on the follower's disk*; its current
value is reported at once, and the new value when the disk has confirmed the write. A follower answers when either value
has increased, at most once per turn, so an Append that needs an answer carries a new round (heartbeats, probes, reads).
An empty Append that only lets the follower commit carries a round that was answered already, and is not answered.

An OfferSnapshot replaces the Append for a peer that needs entries which the leader has removed from its log; it carries
a round in the same way. The snapshot itself is transferred outside Raft: the peer fetches it. The leader learns from
match_index that the peer has installed the snapshot.
"""

from typing import Annotated

from msgspec import Meta

from coord.core.raft.types import (
    BEFORE_FIRST,
    MAX_BATCHES,
    EntryBatch,
    Index,
    Integrity,
    MemberId,
    Number,
    Round,
    Term,
    WireStruct,
)

ANY_INCARNATION = 0
"""Value of `SetIntegrity.incarnation` that addresses every process of the receiver."""


class MalformedMessage(Exception):
    """A peer sent a message that no correct member would send, at all (`coord.server.peers.codec`) or in the current
    state (`validation`). Close the connection."""


class RequestPreVote(WireStruct, frozen=True, tag=3):
    """Asks whether the receiver would vote for the sender in `term`. The sender has not entered that term, so the
    request does not disturb the cluster."""

    term: Term
    """Term that the sender would enter: its own term plus one."""
    last_index: Index
    last_term: Term


class PreVoteReply(WireStruct, frozen=True, tag=4):
    """Answer to RequestPreVote. A granted pre-vote does not oblige the sender to vote."""

    term: Term
    """If granted, the term of the request; otherwise the answering member's own term."""
    granted: bool


class RequestVote(WireStruct, frozen=True, tag=5):
    """Asks for a vote in the sender's term. Sent only when the sender's own vote, and its log up to `last_index`, are
    durable."""

    term: Term
    last_index: Index
    last_term: Term
    transfer: bool
    """Whether the leader requested this election (Ongaro's thesis, section 3.10). Then members vote even if they heard
    from the leader recently."""
    attempt: Number = 0
    """Number that differs in each repetition of the sender's request in this term (`candidate`)."""


class VoteReply(WireStruct, frozen=True, tag=6):
    """Answer to RequestVote. A granted vote is durable before it is sent."""

    term: Term
    granted: bool
    attempt: Number = 0
    """If granted, the `attempt` of the request; otherwise 0."""


class Append(WireStruct, frozen=True, tag=0):
    """AppendEntries: entry batches that follow (prev_index, prev_term). Without entries it is a heartbeat, a probe or
    an update of `commit_index` or `durable_index`."""

    term: Term
    prev_index: Index
    prev_term: Term
    commit_index: Index
    round: Round
    batches: Annotated[tuple[EntryBatch, ...], Meta(max_length=MAX_BATCHES)]
    durable_index: Index = BEFORE_FIRST
    """Index up to which the leader's disk has the log, but at most the end of this Append. It allows the receiver to
    commit by itself (`follower`); 0 if the receiver must wait for `commit_index`."""


class AppendReply(WireStruct, frozen=True, tag=1):
    """Confirms that the sender's log matches the Append. The module's docstring explains what `round` and `match_index`
    confirm."""

    term: Term
    round: Round
    """Newest round among the accepted Appends and snapshot offers of this term."""
    match_index: Index
    """Last index up to which the log is on the sender's disk and equal to the leader's log."""


class AppendRejected(WireStruct, frozen=True, tag=2):
    """Reports that the sender's log does not contain (prev_index, prev_term). The hint is the latest entry at which the
    sender's log may match the leader's log."""

    term: Term
    round: Round
    """Round of the rejected Append. A rejection also confirms that the sender follows this leader."""
    prev_index: Index
    hint_index: Index
    """Last entry of the sender's log that is not after prev_index and whose term is not above prev_term."""
    hint_term: Term
    """Term of the entry at hint_index. The leader's entries of later terms, up to prev_index, are not in the sender's
    log."""


class OfferSnapshot(WireStruct, frozen=True, tag=11):
    """Offers a snapshot of the state at (index, snapshot_term), because the leader's log no longer contains the entries
    that the receiver needs."""

    term: Term
    round: Round
    index: Index
    snapshot_term: Term


class TimeoutNow(WireStruct, frozen=True, tag=7):
    """Asks the receiver to start an election at once, without pre-vote, to take over the leadership (Ongaro's thesis,
    section 3.10)."""

    term: Term


class ReadIndex(WireStruct, frozen=True, tag=8):
    """Asks the leader for an index that covers every write acknowledged so far. A follower sends one request for all
    reads of its turn."""

    term: Term
    read_batch: Number
    """Number that this member never reuses, not even after a restart, so that an old answer is not taken for the answer
    to a new read."""


class ReadIndexReply(WireStruct, frozen=True, tag=9):
    """Confirms that the leader was still the leader after it received `read_batch`: reads at `index` or later are
    linearizable."""

    term: Term
    read_batch: Number
    index: Index


class NewerTerm(WireStruct, frozen=True, tag=10):
    """Tells a member that its term is over. Answer to requests with an old term."""

    term: Term


class RecoveringReply(WireStruct, frozen=True, tag=12):
    """A reply of a member that is not intact (`recovery`)."""

    integrity: Integrity
    """Integrity of the sender; never INTACT."""
    incarnation: Number
    """Incarnation of the sender, greater than 0."""
    reply: Reply

    @property
    def term(self) -> Term:
        return self.reply.term


class SetIntegrity(WireStruct, frozen=True, tag=13):
    """The leader tells a member that it has lost data, or that it has restored the lost data (`recovery`)."""

    term: Term
    integrity: Integrity
    incarnation: Number
    """Incarnation of the receiver; or `ANY_INCARNATION`. With this field, a member that has restarted and lost more
    data ignores an INTACT that was meant for its earlier process."""


Reply = AppendReply | AppendRejected | PreVoteReply | VoteReply | ReadIndex
"""Messages that count for a majority. A ReadIndex counts because it confirms the leader (`reads`)."""

Message = (
    AppendReply
    | Append
    | AppendRejected
    | RequestPreVote
    | PreVoteReply
    | RequestVote
    | VoteReply
    | TimeoutNow
    | ReadIndex
    | ReadIndexReply
    | NewerTerm
    | OfferSnapshot
    | RecoveringReply
    | SetIntegrity
)

type Outgoing = tuple[MemberId, Message]
"""Receiver and message."""
