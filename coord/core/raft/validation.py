"""Check a peer's message against this member's state before it is handled.

The transport guarantees which member sent a message, but not that the member works correctly: its disk may have lost
its votes and log, or another program may run in its place. `check` raises `MalformedMessage` for each message that no
correct member can send in the current state. Such a message has no effect, and the driver closes the connection.
Messages that pass satisfy the assertions of the roles and of the log, so no message can stop the process.

A false statement that could be true (a vote, an acknowledgement within our log) passes: Raft tolerates members that
fail, not members that lie.
"""

from bisect import bisect_left
from typing import TYPE_CHECKING, Final

from coord.core.raft.candidate import Candidate
from coord.core.raft.follower import Follower
from coord.core.raft.leader import Leader
from coord.core.raft.messages import (
    Append,
    AppendRejected,
    AppendReply,
    MalformedMessage,
    Message,
    OfferSnapshot,
    ReadIndexReply,
    SetIntegrity,
    TimeoutNow,
    VoteReply,
)
from coord.core.raft.progress import ProgressState
from coord.core.raft.types import BEFORE_FIRST, EntryBatch, Index, LogId, MemberId

if TYPE_CHECKING:
    from coord.core.raft.server import Raft

MAX_TERM_JUMP: Final = 1 << 24
"""Highest difference between the term of a message and this member's term.

A correct member that was down for long must still be accepted: 16 million elections take 32 years at one per minute, or
half a year at one per second. The limit also protects the last term, after which no election is possible: a faulty peer
needs 2³⁹ messages, or 6 TB, to reach that term.
"""


def check(raft: Raft, sender: MemberId, message: Message) -> None:
    """Raise `MalformedMessage` if no correct member can have sent this message."""
    if message.term != raft.term:
        if message.term < raft.term:
            return  # the only possible effect is an answer with our term
        if message.term - raft.term > MAX_TERM_JUMP:
            raise MalformedMessage(
                f"term {message.term} is more than {MAX_TERM_JUMP} after our term {raft.term}; if most members are in "
                "that term, replace this one with `coord member replace`"
            )
    match message:
        case AppendReply():
            if isinstance(raft.role, Leader) and message.term == raft.term:
                _check_reply(raft, raft.role, message)
        case Append():
            _check_leader(raft, sender, message)
            _check_append(raft, message)
        case AppendRejected():
            if isinstance(raft.role, Leader) and message.term == raft.term:
                _check_rejection(raft, raft.role, sender, message)
        case OfferSnapshot():
            _check_leader(raft, sender, message)
            _check_log_id(raft, LogId(message.index, message.snapshot_term))
        case ReadIndexReply() | TimeoutNow() | SetIntegrity():
            _check_leader(raft, sender, message)
        case VoteReply():
            role = raft.role
            if (
                message.granted
                and message.term == raft.term
                and isinstance(role, Candidate)
                and not role.has_asked(raft)
            ):
                raise MalformedMessage(f"a vote for term {message.term}, for which we have not asked yet")
        case _:
            pass  # no other field can contradict our state


def _check_leader(raft: Raft, sender: MemberId, message: Message) -> None:
    """Check that no other member leads this term (Election Safety; Raft paper, section 5.2)."""
    leader = raft.leader
    if leader != sender and leader is not None and message.term == raft.term:
        raise MalformedMessage(f"it claims to lead term {raft.term}, in which member {leader} is the leader")


def _check_reply(raft: Raft, leader: Leader, message: AppendReply) -> None:
    _check_round(leader, message)
    if not raft.log.is_boundary(message.match_index):
        raise MalformedMessage(
            f"it acknowledges index {message.match_index}, where no entry batch of our log ends "
            f"(last: {raft.log.last_index})"
        )


def _check_rejection(raft: Raft, leader: Leader, sender: MemberId, message: AppendRejected) -> None:
    """Check that the leader can have sent the rejected Append, and that the hint lets it step back."""
    _check_round(leader, message)
    log = raft.log
    prev_index = message.prev_index
    if prev_index > log.last_index:
        raise MalformedMessage(f"it rejects index {prev_index}, and our log ends at {log.last_index}")

    peer = leader.progress.get(sender)
    if peer is None or message.round < max(peer.since, peer.probe_round) or prev_index <= peer.match_index:
        return  # a late answer, which is ignored
    if peer.state is ProgressState.BEHIND:
        raise MalformedMessage(f"it rejects index {prev_index}, and was offered a snapshot only")
    if log.find_conflict_by_term(message.hint_index, message.hint_term) == prev_index:
        raise MalformedMessage(f"it rejects index {prev_index} and claims to hold it")


def _check_round(leader: Leader, message: AppendReply | AppendRejected) -> None:
    if message.round > leader.round:
        raise MalformedMessage(f"it confirms round {message.round}, and the newest is {leader.round}")


def _check_append(raft: Raft, message: Append) -> None:
    """Check the entries: the leader's log and this member's log may diverge only at boundaries between entry batches,
    and only after the last committed entry (Raft paper, sections 5.3 and 5.4)."""
    log = raft.log
    batches = message.batches
    prev_index = message.prev_index
    commit_indexes = message.commit_index, message.durable_index
    continues_log = prev_index == log.last_index and message.prev_term == log.last_term
    if continues_log and max(commit_indexes) <= prev_index and all(map(log.is_boundary, commit_indexes)):
        return  # the steady state: see "Speed" in the package's docstring

    # Check the position that the entries follow.
    if prev_index < log.start.index:
        # The follower continues after its commit index, up to which both logs are equal.
        prev_index = raft.commit_index
        batches = tuple([batch for batch in batches if batch.first > prev_index])
        if batches and (batches[0].first != prev_index + 1 or batches[0].term < log.term_at(prev_index)):
            raise _contradiction(batches[0].first, batches[0].term)
    else:
        _check_log_id(raft, LogId(prev_index, message.prev_term))
        if not log.has(prev_index, message.prev_term):
            return  # it will be rejected

    # Check the entries that our log already has.
    role = raft.role
    match_index = role.match_index if isinstance(role, Follower) and message.term == raft.term else BEFORE_FIRST
    if batches and batches[0].first <= log.last_index:
        _check_overlap(raft, batches, match_index)

    # Each index that the follower could commit must end an entry batch, in this message or in our log.
    last_matching = max(match_index, batches[-1].last if batches else prev_index)
    for index in commit_indexes:
        if raft.commit_index < index < last_matching:
            if batches and prev_index < index < batches[-1].last:
                is_boundary = any(batch.last == index for batch in batches)
            else:
                is_boundary = log.is_boundary(index)
            if not is_boundary:
                raise MalformedMessage(f"it commits index {index}, which is inside an entry batch")


def _check_overlap(raft: Raft, batches: tuple[EntryBatch, ...], match_index: Index) -> None:
    """Check entry batches that overlap with our log. `match_index`: last index up to which the leader has confirmed our
    log."""
    log = raft.log
    position = bisect_left(log.batches, batches[0].first, key=_first_of)
    for batch, ours in zip(batches, log.batches[position : position + len(batches)], strict=False):
        if ours.first != batch.first or (ours.term == batch.term and ours.count != batch.count):
            raise MalformedMessage(f"its entry batch of term {batch.term} at {batch.first} differs from ours")
        if ours.term != batch.term:
            if batch.first <= max(raft.commit_index, match_index):
                raise _contradiction(batch.first, batch.term)
            return


def _check_log_id(raft: Raft, log_id: LogId) -> None:
    """Check that `log_id` can be a boundary in the log of a leader that has all committed entries."""
    log = raft.log
    index = log_id.index

    if index < log.start.index:
        return
    if log.has(index, log_id.term):
        if not log.ends_batch_at(log_id):
            raise MalformedMessage(f"index {index} of term {log_id.term} is inside an entry batch")
    elif index <= raft.commit_index or log_id.term < log.term_at(raft.commit_index):
        raise _contradiction(index, log_id.term)


def _contradiction(index: int, term: int) -> MalformedMessage:
    return MalformedMessage(
        f"its entry {index} of term {term} contradicts our committed entries; one of the two members has lost "
        "data: run `coord status`, then replace the one whose log differs from the others"
    )


def _first_of(batch: EntryBatch) -> Index:
    return batch.first
