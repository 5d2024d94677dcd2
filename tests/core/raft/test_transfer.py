"""Leadership transfer (Ongaro's thesis, section 3.10)."""

from math import inf

import pytest

from coord.core.raft import CannotPropose, MemberId, Raft
from coord.core.raft.messages import AppendReply, MalformedMessage, TimeoutNow
from coord.core.raft.ready import DiskStalled, TransferAborted, TransferStarted
from coord.core.raft.types import Index, Round, Term
from tests.core.raft.texts import follower, leader, member, save, save_and_take_messages, take_messages

ONE, TWO, THREE = MemberId(1), MemberId(2), MemberId(3)


def acked(raft: Raft, peer: MemberId, match: int, now: float = 0.0) -> None:
    raft.step(peer, AppendReply(raft.term, Round(1), Index(match)), now)


def test_leader_transfers_to_up_to_date_target_at_once() -> None:
    """The leader sends TimeoutNow at once if the target's log is up-to-date (step 3)."""
    raft = leader()
    acked(raft, THREE, 1)
    take_messages(raft)

    raft.transfer_leadership(0.1)
    ready = raft.take_ready()

    assert ready.events == [TransferStarted(Term(1), THREE)]
    assert ready.messages == [(THREE, TimeoutNow(Term(1)))]


def test_leader_replicates_to_target_first() -> None:
    """A target that lacks entries cannot win an election (step 2)."""
    raft = leader()
    raft.propose(b"x", 1, 0.0)
    save_and_take_messages(raft)

    raft.transfer_leadership(0.0, to=TWO)
    assert take_messages(raft) == []
    acked(raft, TWO, 1)
    assert "2: timeout-now t1" not in take_messages(raft)
    acked(raft, TWO, 2)

    assert "2: timeout-now t1" in take_messages(raft)


def test_leader_refuses_proposals_during_transfer() -> None:
    """Otherwise the target would never be up-to-date (step 1)."""
    raft = leader()

    raft.transfer_leadership(0.0)

    assert raft.is_leader
    assert not raft.can_propose
    with pytest.raises(CannotPropose) as caught:
        raft.propose(b"x", 1, 0.0)
    assert caught.value.leader is None


def test_leader_repeats_timeout_now_with_each_heartbeat() -> None:
    """It may get lost."""
    raft = leader()
    acked(raft, TWO, 1)
    raft.transfer_leadership(0.0, to=TWO)
    assert "2: timeout-now t1" in take_messages(raft)
    assert take_messages(raft) == []

    raft.advance_time(raft.next_deadline())

    assert "2: timeout-now t1" in take_messages(raft)


def test_leader_aborts_transfer_after_election_timeout() -> None:
    """A target that is down must not stop the cluster."""
    raft = leader()
    raft.transfer_leadership(0.0, to=TWO)
    raft.take_ready()
    now = 0.0
    events = []
    while now < 0.6:
        now = raft.next_deadline()
        acked(raft, THREE, 1, now)
        raft.advance_time(now)
        events += raft.take_ready().events

    assert events == [TransferAborted(Term(1), TWO)]
    assert raft.can_propose


def test_leader_names_the_successor_to_which_it_turns_if_the_target_lacks_entries() -> None:
    raft = leader()
    raft.transfer_leadership(0.0, to=TWO, alternatives=[THREE])
    events = list(raft.take_ready().events)
    messages = []
    while not any(isinstance(message, TimeoutNow) for _, message in messages):
        now = raft.next_deadline()
        assert now < raft.config.election_timeout
        acked(raft, THREE, 1, now)
        raft.advance_time(now)
        ready = raft.take_ready()
        events += ready.events
        messages += ready.messages

    assert (THREE, TimeoutNow(Term(1))) in messages
    assert events == [TransferStarted(Term(1), TWO), TransferStarted(Term(1), THREE)]


def test_leader_names_each_successor_once_while_all_decline() -> None:
    raft = leader()
    acked(raft, TWO, 1)
    acked(raft, THREE, 1)
    raft.transfer_leadership(0.0, to=TWO, alternatives=[THREE])
    events = []
    asked = []
    while (now := raft.next_deadline()) < raft.config.election_timeout:
        ready = raft.take_ready()
        events += ready.events
        asked += [peer for peer, message in ready.messages if isinstance(message, TimeoutNow)]
        raft.advance_time(now)
        for peer in (TWO, THREE):
            raft.step(peer, AppendReply(raft.term, raft.role.round, Index(1)), now)

    assert asked[:3] == [TWO, THREE, TWO]
    assert events == [TransferStarted(Term(1), TWO), TransferStarted(Term(1), THREE)]


def test_leader_chooses_reachable_target_with_longest_log() -> None:
    """A member with a lost connection may have had the longest log before."""
    raft = leader(voters=(1, 2, 3, 4, 5))
    raft.propose(b"x", 1, 0.0)
    save(raft)
    for peer, match in ((TWO, 1), (THREE, 2), (MemberId(4), 1), (MemberId(5), 2)):
        acked(raft, peer, match)
    raft.peer_lost(THREE, 0.0)
    take_messages(raft)

    raft.transfer_leadership(0.0)

    assert raft.take_ready().events == [TransferStarted(Term(1), MemberId(5))]


def test_target_starts_election_at_once() -> None:
    """There is no pre-vote and no wait. The `transfer` flag lets members vote although they hear from a leader."""
    raft = follower("1/1")

    raft.step(ONE, TimeoutNow(Term(1)), 0.1)

    assert raft.term == 2
    assert save_and_take_messages(raft) == ["1: vote? t2 1/1 transfer", "3: vote? t2 1/1 transfer"]


def test_member_rejects_timeout_now_of_non_leader() -> None:
    """Another member that sends TimeoutNow in the leader's term is faulty, and its message is rejected (Raft paper,
    section 5.2)."""
    raft = follower("1/1")

    with pytest.raises(MalformedMessage):
        raft.step(THREE, TimeoutNow(Term(1)), 0.1)

    assert raft.leader == ONE
    assert raft.term == 1


def test_member_ignores_timeout_now_of_old_term() -> None:
    """Raft paper, section 5.1."""
    raft = follower("2/1")

    raft.step(ONE, TimeoutNow(Term(1)), 0.1)

    assert raft.term == 2
    assert raft.leader == ONE


def test_follower_and_single_member_ignore_transfer_request() -> None:
    """A server that is stopping calls this in any role."""
    lagging = follower("1/1")
    lagging.transfer_leadership(0.0)
    assert take_messages(lagging) == []

    alone = member(voters=(1,))
    save(alone)
    alone.transfer_leadership(0.0)
    assert alone.can_propose


def test_follower_refuses_proposal_and_names_leader() -> None:
    """Ongaro's thesis, section 6.2."""
    raft = follower("1/1")

    with pytest.raises(CannotPropose, match="try member 1") as caught:
        raft.propose(b"x", 1, 0.0)

    assert caught.value.leader == ONE


def silent_disk(peers_take: float) -> Raft:
    """Return a leader that appends an entry at each heartbeat, and whose disk has been silent for up to 2 s.

    `peers_take`: seconds after which the peers acknowledge an entry.
    """
    raft = leader()
    ends = [(-inf, raft.last_index)]
    while raft.now < 2.0 and raft.can_propose:
        ends.append((raft.now, raft.propose(b"x", 1, raft.now)))
        raft.take_ready()
        raft.advance_time(raft.next_deadline())
        acked = max(index for at, index in ends if at + peers_take <= raft.now)
        for peer in (TWO, THREE):
            raft.step(peer, AppendReply(Term(1), raft.role.round, acked), raft.now)
    return raft


def test_leader_with_silent_disk_transfers_leadership() -> None:
    """The majority commits without it, and its unwritten entries would fill its memory."""
    raft = silent_disk(peers_take=0.01)
    ready = raft.take_ready()

    assert 0.9 < raft.now < 1.2
    assert [type(event) for event in ready.events] == [DiskStalled, TransferStarted]


@pytest.mark.parametrize("peers_take", [1.6, 60.0])
def test_leader_keeps_leading_if_the_other_disks_are_hardly_faster(peers_take: float) -> None:
    """Another leader would have the same problem."""
    assert silent_disk(peers_take).can_propose
