"""No message can stop a member, replace committed entries, or use up the terms."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coord.core.raft import EntryBatch, MalformedMessage, MemberId, Message, Raft
from coord.core.raft.membership import encode_configuration
from coord.core.raft.messages import (
    Append,
    AppendRejected,
    AppendReply,
    NewerTerm,
    OfferSnapshot,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    RequestPreVote,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from coord.core.raft.types import MAX_NUMBER, Index, LogId, Round, Term
from coord.core.raft.validation import MAX_TERM_JUMP
from tests.core.raft.members import build_configuration
from tests.core.raft.texts import append, elect, follower, leader, member, save
from tests.server.peers.frames import transmitted

LOG = "1/1 1/2-4 2/5 2/6-7"
TERM = 2

TERMS = st.integers(0, 5) | st.sampled_from([TERM + MAX_TERM_JUMP, TERM + MAX_TERM_JUMP + 1, MAX_NUMBER])
INDEXES = st.integers(0, 11) | st.just(MAX_NUMBER)
FLAGS = st.booleans()


@st.composite
def appends(draw: st.DrawFn) -> Append:
    """Draw an Append; most of them follow an entry that the members have."""
    prev = draw(st.sampled_from([(0, 0), (1, 1), (4, 1), (5, 2), (7, 2)]) | st.tuples(INDEXES, TERMS))
    last, last_term, runs = *prev, []
    for _ in range(draw(st.integers(0, 4))):
        last_term = max(1, last_term + draw(st.sampled_from([0, 0, 0, 1])))
        is_configuration = draw(st.integers(0, 9)) == 0
        data = encode_configuration(build_configuration(1, 2)) if is_configuration else b"run"
        count = 1 if is_configuration else draw(st.integers(1, 3))
        runs.append(EntryBatch(Index(last + 1), count, Term(last_term), data, is_configuration))
        last = runs[-1].last
    term = draw(st.just(max(TERM, last_term)) | TERMS)
    return Append(Term(term), Index(prev[0]), Term(prev[1]), Index(draw(INDEXES)), Round(draw(INDEXES)), tuple(runs))


def is_well_formed(message: Message) -> bool:
    try:
        return transmitted(message) == message
    except MalformedMessage:
        return False


MESSAGES: st.SearchStrategy[Message] = st.one_of(
    appends(),
    st.builds(AppendReply, TERMS, INDEXES, INDEXES),
    st.builds(AppendRejected, TERMS, INDEXES, INDEXES, INDEXES, TERMS),
    st.builds(RequestPreVote, TERMS, INDEXES, TERMS),
    st.builds(PreVoteReply, TERMS, FLAGS),
    st.builds(RequestVote, TERMS, INDEXES, TERMS, FLAGS),
    st.builds(VoteReply, TERMS, FLAGS),
    st.builds(TimeoutNow, TERMS),
    st.builds(ReadIndex, TERMS, INDEXES),
    st.builds(ReadIndexReply, TERMS, INDEXES, INDEXES),
    st.builds(NewerTerm, TERMS),
    st.builds(OfferSnapshot, TERMS, INDEXES, INDEXES, TERMS),
).filter(is_well_formed)


def waiting() -> Raft:
    return member(LOG, me=2)


def following() -> Raft:
    raft = follower(LOG, leader=1, me=2)
    raft.step(MemberId(1), append("2/7", term=2, commit=4, round_=2), 0.0)
    raft.read_index(1, 0.0)
    save(raft)
    return raft


def partitioned() -> Raft:
    """Return a follower whose log begins after a snapshot."""
    return follower("2/5 2/6-7", leader=1, me=2, start="1/4")


def asking() -> Raft:
    raft = member(LOG, me=2)
    raft.become_candidate(0.0, pre=True)
    return raft


def standing() -> Raft:
    """Return a candidate whose own vote is not durable yet."""
    raft = member(LOG, me=2)
    raft.become_candidate(0.0, pre=False)
    return raft


def leading() -> Raft:
    raft = leader(LOG)
    raft.step(MemberId(2), AppendReply(raft.term, Round(1), raft.last_index), 0.0)
    raft.read_index(1, 0.0)
    save(raft)
    return raft


def leading_from_snapshot() -> Raft:
    """Return a leader that offers member 3 a snapshot, and transfers its leadership to member 2."""
    raft = leading()
    raft.snapshot_saved(LogId(Index(7), Term(2)))
    raft.compact(Index(4))
    raft.role.on_compacted(raft)
    raft.transfer_leadership(0.0, MemberId(2))
    return raft


def just_elected() -> Raft:
    raft = member(LOG)
    elect(raft)
    return raft


ROLES = [waiting, following, partitioned, asking, standing, leading, leading_from_snapshot, just_elected]


def committed(raft: Raft) -> list[EntryBatch]:
    return [run for run in raft.log.batches if run.last <= raft.commit_index]


@pytest.mark.ci
@pytest.mark.parametrize("role", ROLES)
@given(talk=st.lists(st.tuples(st.sampled_from([1, 2, 3, 9]), MESSAGES, st.booleans()), max_size=8))
@settings(max_examples=40)
def test_member_handles_or_rejects_any_message(role: Any, talk: list[tuple[int, Message, bool]]) -> None:
    """In each role. `talk`: sender, message, and whether the turn ends after it; the disk confirms its writes in each
    turn."""
    raft = role()
    now = 0.0
    for sender, message, ends_turn in talk:
        if sender == raft.member:
            continue
        before = raft.term, raft.voted_for, raft.role, raft.commit_index, raft.last_index, committed(raft)
        try:
            raft.step(MemberId(sender), message, now)
        except MalformedMessage:
            after = raft.term, raft.voted_for, raft.role, raft.commit_index, raft.last_index, committed(raft)
            assert after == before
        assert raft.term <= before[0] + MAX_TERM_JUMP + 1, "its own candidacy is one more"
        assert [run for run in committed(raft) if run.first <= before[3]] == before[5]
        assert raft.log.is_boundary(raft.commit_index)
        if ends_turn:
            now += 0.1
            save(raft, now)
            raft.advance_time(now)
    save(raft, now)


@pytest.mark.parametrize(
    ("role", "sender", "message", "reason"),
    [
        (following, 3, NewerTerm(Term(MAX_NUMBER)), "more than 16777216 after our term 2"),
        (following, 3, append("2/7", term=2), "claims to lead term 2, in which member 1 is the leader"),
        (following, 3, ReadIndexReply(Term(2), 1, Index(7)), "claims to lead term 2"),
        (following, 1, append("1/3", term=2), "index 3 of term 1 is inside an entry batch"),
        (following, 1, append("1/1", "1/2-3 1/4", term=2), "entry batch of term 1 at 2 differs from ours"),
        (following, 1, append("2/7", term=2, commit=6), "commits index 6, which is inside an entry batch"),
        (following, 1, OfferSnapshot(Term(2), Round(2), Index(4), Term(2)), "entry 4 of term 2 contradicts"),
        (partitioned, 3, append("1/3", "1/4 1/6", term=3), "entry 6 of term 1 contradicts"),
        (standing, 1, VoteReply(Term(3), granted=True), "for which we have not asked yet"),
        (
            leading,
            3,
            AppendReply(Term(3), Round(1), Index(99)),
            "acknowledges index 99, where no entry batch of our log ends",
        ),
        (leading, 3, AppendReply(Term(3), Round(1), Index(3)), "acknowledges index 3"),
        (leading, 3, AppendReply(Term(3), Round(99), Index(1)), "confirms round 99, and the newest is"),
        (leading, 3, AppendRejected(Term(3), Round(1), Index(99), Index(0), Term(0)), "rejects index 99"),
        (leading, 3, AppendRejected(Term(3), Round(1), Index(7), Index(7), Term(3)), "claims to hold it"),
    ],
)
def test_rejection_names_reason(role: Any, sender: int, message: Message, reason: str) -> None:
    with pytest.raises(MalformedMessage, match=reason):
        role().step(MemberId(sender), message, 0.0)


def test_member_accepts_term_after_millions_of_elections() -> None:
    raft = following()

    raft.step(MemberId(3), append("2/7", term=2 + MAX_TERM_JUMP), 0.0)

    assert (raft.term, raft.leader) == (2 + MAX_TERM_JUMP, 3)
