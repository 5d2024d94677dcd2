"""Leader leases (Ongaro's thesis, section 6.4.1): the promises of a member, and how a leader uses them.

The election timeout T is 0.5 s and the clock drift 0.2, so a lease lasts 0.4 s from the start of a heartbeat.
"""

from math import inf

import pytest

from coord.raft import Config, Configuration, EntryBatch, MemberId, Raft, ReadReady, Stored, Term
from coord.raft.configuration import encode_configuration
from coord.raft.leader import Leader
from coord.raft.messages import (
    Append,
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
from coord.raft.types import Index, Round

from .texts import append, disk, elect, half, save, save_and_take_messages, take_messages

ONE, TWO, THREE, FOUR, FIVE = (MemberId(number) for number in range(1, 6))
T = 0.5
T_MS = 500
TRIO = (ONE, TWO, THREE)
QUINTET = (ONE, TWO, THREE, FOUR, FIVE)
STARTED = -10.0
"""Start time of the members: so early that promises from before the start have expired."""


def member(
    log: str = "",
    *,
    me: MemberId = TWO,
    voters: tuple[MemberId, ...] = TRIO,
    lease_reads: bool = True,
    started: float = STARTED,
) -> Raft:
    config = Config(
        member=me, voters=voters, incarnation=1, election_timeout=T, lease_reads=lease_reads, max_clock_drift=0.2
    )
    return Raft(config, disk(log), started, half)


def follower(log: str = "1/1") -> Raft:
    """Return member 2, which heard from leader 1 at time 0 and has answered."""
    raft = member(log)
    raft.advance_time(0.0)
    raft.step(ONE, append(log, term=1), 0.0)
    save(raft)
    raft.take_ready()
    return raft


def leader(voters: tuple[MemberId, ...] = TRIO, *, lease_reads: bool = True) -> Raft:
    """Return member 1, elected at time 0 in term 1. Its no-op is sent and on its own disk. Round 1 started at 0."""
    raft = member(me=ONE, voters=voters, lease_reads=lease_reads)
    raft.now = 0.0
    elect(raft)
    save(raft)
    return raft


def acked(
    raft: Raft, peer: MemberId, now: float, *, match: int = 1, round_: int | None = None, lease_ms: int = T_MS
) -> None:
    """Deliver an answer to the leader's latest round, or to the given one."""
    assert isinstance(raft.role, Leader)
    round_ = raft.role.round if round_ is None else round_
    raft.step(peer, AppendReply(raft.term, Round(round_), Index(match), lease_ms), now)


def leaseholder(voters: tuple[MemberId, ...] = TRIO) -> Raft:
    """Return a leader whose no-op is committed, and to which all members have given a promise until 0.5."""
    raft = leader(voters)
    for peer in voters[1:]:
        acked(raft, peer, 0.0)
    raft.take_ready()
    return raft


def answers(raft: Raft, now: float, request: int = 7) -> list[ReadReady]:
    """Return the answers to a read in a turn at that time, without handling expired timers."""
    raft.now = now
    raft.read_index(request, now)
    return raft.take_ready().reads


# Leader.


def test_lease_holder_answers_read_without_messages() -> None:
    raft = leaseholder()
    raft.now = 0.01
    raft.read_index(7, 0.01)

    ready = raft.take_ready()

    assert ready.reads == [ReadReady(7, Index(1))]
    assert ready.messages == []


def test_lease_holder_answers_followers_and_learners_at_once() -> None:
    raft = leaseholder()
    raft.now = 0.01
    raft.step(TWO, ReadIndex(Term(1), 55), 0.01)
    raft.step(FOUR, ReadIndex(Term(1), 56), 0.01)

    ready = raft.take_ready()

    assert ready.messages == [
        (TWO, ReadIndexReply(Term(1), 55, Index(1))),
        (FOUR, ReadIndexReply(Term(1), 56, Index(1))),
    ]


def test_lease_ends_before_promise_by_clock_drift() -> None:
    """T * (1 - drift), from the start of the round."""
    raft = leaseholder()
    assert answers(raft, 0.399) != []

    raft.now = 0.4
    raft.read_index(8, 0.4)

    assert take_messages(raft) == ["2: append t1 1/1 [] c1 r2", "3: append t1 1/1 [] c1 r2"], "so it needs a round"


def test_lease_counts_from_start_of_round() -> None:
    """The promise starts when the message arrives at the peer, which may be long before the answer arrives."""
    raft = leader()
    acked(raft, TWO, 0.3)
    acked(raft, THREE, 0.3)

    assert answers(raft, 0.39) != []
    assert answers(raft, 0.41) == []


def test_answered_heartbeat_extends_lease() -> None:
    raft = leaseholder()
    raft.advance_time(0.3)
    raft.take_ready()
    acked(raft, TWO, 0.31, round_=2)
    raft.take_ready()

    assert answers(raft, 0.69) != []
    assert answers(raft, 0.71) == []


def test_late_answer_does_not_extend_lease() -> None:
    raft = leaseholder()
    for now in (0.1, 0.2):
        raft.advance_time(now)
        raft.take_ready()
    acked(raft, TWO, 0.25, round_=2)

    assert answers(raft, 0.49) != []
    assert answers(raft, 0.51) == []


def test_lease_needs_promises_of_majority() -> None:
    raft = leader(QUINTET)
    for peer in QUINTET[1:]:
        acked(raft, peer, 0.0, lease_ms=0)
    acked(raft, TWO, 0.0)
    assert answers(raft, 0.1) == []

    acked(raft, THREE, 0.1)

    assert answers(raft, 0.1, request=8) != []


def test_lease_uses_length_of_each_promise() -> None:
    """Members may have different election timeouts, or give no promise; then the leader needs a round."""
    raft = leader()
    acked(raft, TWO, 0.0, lease_ms=100)
    acked(raft, THREE, 0.0, lease_ms=0)

    assert answers(raft, 0.07) != []
    assert answers(raft, 0.09) == []


def test_leader_without_option_ignores_promises() -> None:
    raft = leader(lease_reads=False)
    acked(raft, TWO, 0.0)
    acked(raft, THREE, 0.0)

    assert answers(raft, 0.1) == []


def test_lease_needs_committed_entry_of_own_term() -> None:
    """An earlier leader may have committed entries that this leader has but does not know to be committed (Ongaro's
    thesis, section 6.4, step 1)."""
    raft = leader()
    acked(raft, TWO, 0.0, match=0)
    acked(raft, THREE, 0.0, match=0)
    assert answers(raft, 0.1) == []

    acked(raft, TWO, 0.1)

    assert raft.take_ready().reads == [ReadReady(7, Index(1))]


def test_lease_holder_answers_pending_reads_in_order() -> None:
    raft = leaseholder()
    raft.now = 0.45
    raft.read_index(55, 0.45)
    assert not raft.take_ready().reads
    raft.advance_time(0.45)
    raft.take_ready()
    acked(raft, THREE, 0.46, round_=3)
    raft.read_index(56, 0.46)

    assert [answer.request for answer in raft.take_ready().reads] == [55, 56]


def test_single_member_answers_reads_without_promises() -> None:
    raft = leader((ONE,))
    raft.take_ready()

    assert answers(raft, 9.0) != []


# Leadership transfer.


def test_leader_uses_no_lease_after_timeout_now() -> None:
    """TimeoutNow overrides promises, and may arrive long after the transfer was aborted (Ongaro's thesis, section
    3.10)."""
    raft = leaseholder()
    raft.now = 0.0
    raft.transfer_leadership(0.0, to=TWO)
    assert "2: timeout-now t1" in take_messages(raft)
    assert answers(raft, 0.01) == []
    now = 0.0
    while not raft.can_propose:
        now = raft.next_deadline()
        acked(raft, THREE, now)
        raft.advance_time(now)
        raft.take_ready()

    assert isinstance(raft.role, Leader)
    acked(raft, TWO, now, round_=raft.role.round)
    acked(raft, THREE, now, round_=raft.role.round)
    raft.take_ready()

    assert answers(raft, now + 0.01, request=8) == []


def test_leader_keeps_lease_until_timeout_now() -> None:
    """No TimeoutNow was sent yet."""
    raft = leaseholder()
    raft.propose(b"x", 1, 0.0)
    raft.transfer_leadership(0.0, to=TWO)
    assert "2: timeout-now t1" not in save_and_take_messages(raft)

    assert answers(raft, 0.01) != []


def test_timeout_now_releases_promise() -> None:
    raft = follower()
    raft.step(ONE, TimeoutNow(Term(1)), 0.1)

    assert save_and_take_messages(raft) == ["1: vote? t2 1/1 transfer", "3: vote? t2 1/1 transfer"]
    raft.advance_time(0.4)
    assert "3: pre-vote? t3 1/1" in take_messages(raft)
    assert not asks_in_vain(raft, 0.45, term=3), "nor when it did not win"


def test_member_with_promise_votes_in_leadership_transfer() -> None:
    raft = follower()

    raft.step(THREE, RequestVote(Term(2), Index(1), Term(1), transfer=True), 0.1)

    assert save_and_take_messages(raft) == ["3: vote yes t2"]


# Membership changes.


def configured(raft: Raft, configuration: Configuration) -> None:
    raft.change_members(configuration, raft.now)
    save(raft)


def test_lease_needs_majority_of_new_voters() -> None:
    """Both majorities are needed. Here the new one, of members 1, 4 and 5, has not answered."""
    raft = leaseholder()
    raft.now = 0.01
    configured(raft, Configuration((ONE, FOUR, FIVE)))
    assert answers(raft, 0.02) == []

    acked(raft, FOUR, 0.02)

    assert answers(raft, 0.02, request=8) != []


def test_lease_needs_majority_of_old_voters() -> None:
    """Both majorities are needed. Here the old one has not answered for too long."""
    raft = leaseholder()
    raft.advance_time(0.3)
    configured(raft, Configuration((ONE, FOUR, FIVE)))
    acked(raft, FOUR, 0.31)
    acked(raft, FIVE, 0.31)

    assert answers(raft, 0.39) != []
    assert answers(raft, 0.41) == []


def test_learner_promise_counts_when_it_becomes_voter() -> None:
    raft = leader((ONE, TWO))
    acked(raft, TWO, 0.0, lease_ms=0)
    save(raft)
    configured(raft, Configuration((ONE, TWO), learners=(THREE,)))
    acked(raft, THREE, 0.0, match=2)
    acked(raft, TWO, 0.0, match=2, lease_ms=0)
    raft.take_ready()
    assert answers(raft, 0.1) == []

    configured(raft, Configuration((ONE, TWO, THREE)))

    assert answers(raft, 0.1, request=8) == [], "the old majority has not promised anything"
    for peer in (TWO, THREE):
        acked(raft, peer, 0.1, match=3, lease_ms=T_MS if peer == THREE else 0)
    save(raft)
    assert not raft.configuration.is_joint
    assert answers(raft, 0.1, request=9) != []


# Promises of a member.


def asks_in_vain(raft: Raft, now: float, term: int = 2) -> bool:
    """Return whether the member refuses to grant a vote and a pre-vote to member 3, whose log is the longest."""
    before = raft.term
    raft.advance_time(now)
    raft.step(THREE, RequestPreVote(Term(term), Index(9), Term(1)), now)
    raft.step(THREE, RequestVote(Term(term), Index(9), Term(1), transfer=False), now)
    replies = [message for to, message in save(raft).messages + raft.take_ready().messages if to == THREE]
    assert {type(reply) for reply in replies} >= {PreVoteReply, VoteReply}
    granted = {reply.granted for reply in replies if isinstance(reply, PreVoteReply | VoteReply)}
    assert len(granted) == 1
    assert granted == {True} or raft.term == before
    return granted == {False}


def test_append_reply_contains_length_of_promise() -> None:
    raft = member("1/1")
    raft.step(ONE, append("1/1", round_=4), 0.0)

    assert [message for _, message in save(raft).messages] == [AppendReply(Term(1), Round(4), Index(1), T_MS)]


def test_member_without_option_gives_no_promise() -> None:
    raft = member("1/1", lease_reads=False)
    raft.step(ONE, append("1/1", round_=4), 0.0)

    assert [message for _, message in save(raft).messages] == [AppendReply(Term(1), Round(4), Index(1))]
    assert raft.promise.until == -inf


def test_promise_survives_lost_connection() -> None:
    """Without the option, a lost connection to the leader ends the wait for it."""
    raft = follower()
    raft.peer_lost(ONE, 0.01)

    assert asks_in_vain(raft, 0.499)
    assert not asks_in_vain(raft, 0.5)


def test_promise_survives_term_change() -> None:
    """The leader does not know of the new term yet."""
    raft = follower()
    raft.step(THREE, NewerTerm(Term(5)), 0.01)

    assert asks_in_vain(raft, 0.499, term=6)
    assert not asks_in_vain(raft, 0.5, term=6)


def test_promise_is_valid_in_next_term() -> None:
    raft = follower()
    raft.step(THREE, NewerTerm(Term(5)), 0.01)
    save(raft)

    for now, answer in ((0.499, "3: vote no t5"), (0.5, "3: vote yes t5")):
        raft.step(THREE, RequestVote(Term(5), Index(1), Term(1), transfer=False), now)
        assert save_and_take_messages(raft) == [answer]


@pytest.mark.parametrize("what", ["connection", "term"])
def test_member_with_promise_does_not_become_candidate(what: str) -> None:
    raft = follower()
    if what == "connection":
        raft.peer_lost(ONE, 0.01)
    else:
        raft.step(THREE, NewerTerm(Term(2)), 0.01)
    said: list[str] = []
    while not said:
        now = raft.next_deadline()
        raft.advance_time(now)
        said = take_messages(raft)

    assert said == [f"{peer}: pre-vote? t{raft.term + 1} 1/1" for peer in (1, 3)]
    assert 0.5 <= now < 0.55


def test_promise_counts_from_last_leader_message() -> None:
    raft = follower()
    raft.advance_time(0.3)
    raft.step(ONE, append("1/1", round_=2), 0.3)
    save(raft)
    raft.peer_lost(ONE, 0.3)

    assert asks_in_vain(raft, 0.799)
    assert not asks_in_vain(raft, 0.8)


@pytest.mark.parametrize(
    "message",
    [
        append("1/9", term=1, round_=2),
        OfferSnapshot(Term(1), Round(2), Index(9), Term(1)),
    ],
    ids=["rejected", "offer"],
)
def test_every_confirmed_round_renews_promise(message: Append | OfferSnapshot) -> None:
    raft = follower()
    raft.advance_time(0.3)
    raft.step(ONE, message, 0.3)
    save(raft)
    raft.peer_lost(ONE, 0.3)

    assert asks_in_vain(raft, 0.799)


def test_restarted_member_keeps_earlier_promise() -> None:
    raft = member("1/1", started=0.0)

    assert asks_in_vain(raft, 0.499)
    assert not asks_in_vain(raft, 0.5)


@pytest.mark.parametrize("voters", [(TWO,), TRIO])
def test_restarted_member_delays_its_candidacy(voters: tuple[MemberId, ...]) -> None:
    """Not even as the only voter: there may have been other voters before its restart."""
    raft = member("1/1", voters=voters, started=0.0)
    now = 0.0
    while not raft.take_ready().events:
        now = raft.next_deadline()
        raft.advance_time(now)

    assert 0.5 <= now < 0.55


def test_learner_keeps_promise_like_voter() -> None:
    """It may become a voter while the promise lasts, and members without a vote are asked for votes too (Ongaro's
    thesis, section 4.2.2)."""
    config = Config(member=FOUR, voters=(), incarnation=1, election_timeout=T, lease_reads=True)
    raft = Raft(config, Stored.nothing(), STARTED, half)
    data = encode_configuration(Configuration(TRIO, learners=(FOUR,)))
    raft.step(
        ONE,
        Append(Term(1), Index(0), Term(0), Index(1), Round(1), (EntryBatch(Index(1), 1, Term(1), data, True),)),
        0.0,
    )
    assert [message for _, message in save(raft).messages] == [AppendReply(Term(1), Round(1), Index(0), T_MS)]
    raft.peer_lost(ONE, 0.01)

    assert asks_in_vain(raft, 0.499)
    assert not asks_in_vain(raft, 0.5)
