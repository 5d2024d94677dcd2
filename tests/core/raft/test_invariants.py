"""Each invariant, violated on purpose: InvariantChecker reports it by name."""

import pytest

from coord.core.raft import MemberId, Raft, Stored
from coord.core.raft.messages import AppendReply, OfferSnapshot, RecoveringReply, RequestVote, VoteReply
from coord.core.raft.types import BEFORE_FIRST, Index, Integrity, Round, Term
from tests.core.raft.texts import disk, elect, follower, leader, member, place, run, runs, save
from tests.sim.checks.consensus import InvariantChecker

ONE, TWO, THREE = MemberId(1), MemberId(2), MemberId(3)
EMPTY = {number: disk() for number in (ONE, TWO, THREE)}


def everywhere(log: str, term: int = 0) -> dict[MemberId, Stored]:
    return {number: disk(log, term) for number in (ONE, TWO, THREE)}


def watching(*members: Raft) -> InvariantChecker:
    witness = InvariantChecker()
    for raft in members:
        witness.started(raft)
        if raft.is_leader:
            vote = VoteReply(raft.term, granted=True)
            for voter in {ONE, TWO, THREE} - {raft.member}:
                witness.sent(voter, raft.member, vote, disk(term=raft.term, vote=raft.member))
    return witness


def test_election_safety() -> None:
    """At most one leader per term (Raft paper, figure 3)."""
    first, second = leader(), member(me=2)
    witness = watching(first, second)
    elect(second)
    witness.check(first, EMPTY)

    with pytest.raises(AssertionError, match="1 and 2 both led term 1"):
        witness.check(second, EMPTY)


def test_leader_without_majority_of_votes() -> None:
    """A candidate needs the votes of a majority (Raft paper, section 5.2)."""
    raft = member()
    witness = watching(raft)
    elect(raft)

    with pytest.raises(AssertionError, match="1 leads, and only"):
        witness.check(raft, EMPTY)


def test_leader_append_only() -> None:
    """A leader never overwrites or deletes its entries (Raft paper, figure 3)."""
    raft = leader()
    raft.propose(b"x", 1, 0.0)
    witness = watching(raft)
    witness.check(raft, EMPTY)

    raft.log.truncate(Index(2))

    with pytest.raises(AssertionError, match="leader 1 changed its log"):
        witness.check(raft, EMPTY)


def test_log_matching_of_the_same_index_and_term() -> None:
    """Logs that contain an entry with the same index and term are equal there (Raft paper, figure 3)."""
    first, second = follower("1/1"), follower("1/1", me=3)
    second.log.batches[0] = run("1/1-2")
    witness = watching(first, second)
    witness.check(first, EMPTY)

    with pytest.raises(AssertionError, match="different entry batches at 1 in term 1"):
        witness.check(second, EMPTY)


def test_log_matching_of_everything_before() -> None:
    """Such logs are also equal in all entries before it (Raft paper, figure 3)."""
    first, second = follower("1/1 3/2"), follower("2/1 3/2", me=3)
    witness = watching(first, second)
    witness.check(first, EMPTY)

    with pytest.raises(AssertionError, match="different entries before 2"):
        witness.check(second, EMPTY)


def committed(raft: Raft, index: int) -> Raft:
    raft.commit(Index(index))
    return raft


def test_leader_completeness() -> None:
    """Committed entries are in the log of every later leader (Raft paper, figure 3)."""
    first = committed(leader(), 1)
    second = member("", term=1, me=2)
    elect(second)
    witness = watching(first, second)
    witness.check(
        first,
        everywhere("") | {number: Stored(disk("", 1).hard_state, first.log.batches) for number in (ONE, TWO)},
    )

    with pytest.raises(AssertionError, match="leader 2 of term 2 lacks 1 of term 1"):
        witness.check(second, EMPTY)


def test_state_machine_safety() -> None:
    """No member applies other entries than the others, or skips an entry, or applies an entry before it is committed
    (Raft paper, figure 3)."""
    first = committed(leader(), 1)
    other = committed(follower("1/1"), 1)
    witness = watching(first, other)
    disks = {number: Stored(disk("", 1).hard_state, first.log.batches) for number in (ONE, TWO, THREE)}
    witness.check(first, disks)

    with pytest.raises(AssertionError, match="member 2 applies another entry batch at 1"):
        witness.applied(other, list(runs("1/1")))
    with pytest.raises(AssertionError, match="member 2 skips to 2"):
        witness.applied(other, list(runs("1/2")))


def test_commit_index_never_decreases() -> None:
    """Committed entries stay committed."""
    raft = committed(leader(), 1)
    disks = {number: Stored(disk("", 1).hard_state, raft.log.batches) for number in (ONE, TWO, THREE)}
    witness = watching(raft)
    witness.check(raft, disks)

    raft.commit_index = BEFORE_FIRST

    with pytest.raises(AssertionError, match="decreased its commit index"):
        witness.check(raft, disks)


def test_committed_entries_are_durable_on_majority() -> None:
    """The disks are checked, not what the leader believes."""
    raft = committed(leader(), 1)
    witness = watching(raft)

    with pytest.raises(AssertionError, match=r"1 is durable on \[1\] only"):
        witness.check(raft, EMPTY | {ONE: Stored(disk("", 1).hard_state, raft.log.batches)})


def test_old_terms_are_not_committed_by_counting() -> None:
    """Raft paper, section 5.4.2."""
    raft = member("1/1")
    elect(raft)
    save(raft)
    committed(raft, 1)
    witness = watching(raft)

    with pytest.raises(AssertionError, match="figure 8"):
        witness.check(raft, everywhere("1/1"))


def test_vote_before_it_is_durable() -> None:
    """State must be durable before the answer is sent (Raft paper, figure 2)."""
    witness = watching(member(me=2))

    with pytest.raises(AssertionError, match="vote of 2 in term 1 is not durable"):
        witness.sent(TWO, ONE, VoteReply(Term(1), granted=True), disk())
    witness.sent(TWO, ONE, VoteReply(Term(1), granted=True), disk(term=1, vote=1))


def test_two_votes_in_a_term() -> None:
    """Also across restarts of the voter (Raft paper, section 5.2)."""
    witness = watching(member(me=2))
    witness.sent(TWO, ONE, VoteReply(Term(1), granted=True), disk(term=1, vote=1))

    with pytest.raises(AssertionError, match="member 2 voted for 1 and 3 in term 1"):
        witness.sent(TWO, THREE, VoteReply(Term(1), granted=True), disk(term=1, vote=3))


def test_candidate_with_log_that_is_not_durable() -> None:
    """Only the durable part of a candidate's log counts."""
    witness = watching(member(me=2))
    request = RequestVote(Term(2), Index(2), Term(1), transfer=False)

    with pytest.raises(AssertionError, match="member 2 claims a log"):
        witness.sent(TWO, ONE, request, disk("1/1", term=2, vote=2))


def test_acknowledgement_before_entry_is_durable() -> None:
    """An acknowledgement promises that the entry is on the disk (Raft paper, section 5.3)."""
    witness = watching(follower("1/1 1/2"))

    with pytest.raises(AssertionError, match="acknowledges 2 too early"):
        witness.sent(TWO, ONE, AppendReply(Term(1), Round(1), Index(2)), disk("1/1"))
    with pytest.raises(AssertionError, match="2 is another entry batch"):
        witness.sent(TWO, ONE, AppendReply(Term(1), Round(1), Index(2)), disk("1/1 2/2"))
    witness.sent(TWO, ONE, AppendReply(Term(1), Round(1), Index(2)), disk("1/1 1/2"))


def with_committed_no_op() -> tuple[Raft, InvariantChecker]:
    """Return a leader that has committed 1/1, and the checker that observed it."""
    raft = committed(leader(), 1)
    witness = watching(raft)
    witness.check(raft, {number: Stored(disk("", 1).hard_state, raft.log.batches) for number in (ONE, TWO, THREE)})
    return raft, witness


def test_log_start_that_is_not_committed() -> None:
    """Such a snapshot would contain entries that may still be replaced."""
    _, witness = with_committed_no_op()

    with pytest.raises(AssertionError, match="at 5: not committed"):
        witness.started(member(start="1/5", me=2))
    with pytest.raises(AssertionError, match="is not what is committed"):
        witness.started(member(start="2/1", me=2))
    witness.started(member(start="1/1", me=2))


def test_entries_removed_without_snapshot() -> None:
    """After a crash the entries would be missing, and peers that need them could not get them."""
    raft, witness = with_committed_no_op()

    raft.log.compact(Index(1))

    with pytest.raises(AssertionError, match="member 1 removed entries that are in no snapshot"):
        witness.check(raft, everywhere("1/1"))


def test_invalid_snapshot_installations() -> None:
    """A state that goes back would apply entries twice (State Machine Safety)."""
    raft, witness = with_committed_no_op()
    behind, ahead = member(me=2), member(start="1/1", me=3)
    witness.started(behind)
    witness.started(ahead)

    with pytest.raises(AssertionError, match="leader 1 installs"):
        witness.installed(raft, place("1/1"))
    with pytest.raises(AssertionError, match="member 2 installed what its log contradicts"):
        witness.installed(behind, place("1/1"))
    with pytest.raises(AssertionError, match="member 3 goes back to a snapshot at 1"):
        witness.installed(ahead, place("1/1"))


def test_offer_of_missing_snapshot() -> None:
    """The receiver would try to fetch it for ever."""
    _, witness = with_committed_no_op()
    offer = OfferSnapshot(Term(1), Round(1), Index(1), Term(1))

    with pytest.raises(AssertionError, match="member 1 offers a snapshot that it does not have"):
        witness.sent(ONE, TWO, offer, disk("1/1"))
    witness.sent(ONE, TWO, offer, disk(start="1/1"))


def test_member_that_learns_of_its_lost_data_may_vote_again_in_a_term() -> None:
    """A wiped member learns of the loss only after its start. Its second vote is marked, and counts for no majority."""
    witness = watching(member(me=2))
    witness.sent(TWO, ONE, VoteReply(Term(1), granted=True), disk(term=1, vote=1))
    witness.started(member(me=2))
    vote = VoteReply(Term(1), granted=True)

    witness.sent(TWO, THREE, RecoveringReply(Integrity.LOST, 2, vote), disk(term=1, vote=3))
