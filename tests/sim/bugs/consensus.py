"""Bugs of Raft: votes, log, commit and linearizable reads."""

from collections import deque
from functools import partial
from typing import Any

import pytest

from coord.core.frontend.reply import Reply
from coord.core.frontend.request import Request
from coord.core.frontend.turn.read_index import ReadIndexWaiters
from coord.core.raft import Raft
from coord.core.raft.candidate import Candidate
from coord.core.raft.follower import Follower
from coord.core.raft.leader import Leader
from coord.core.raft.log import Log
from coord.core.raft.messages import VoteReply
from coord.core.raft.quorum import agreed
from coord.core.raft.reads import ForwardedReads, ReadRounds
from coord.core.raft.types import Index, Round
from coord.core.replica.handlers.freshness import FreshnessRequests, check_leader
from coord.core.state.subtrees.policies import Policies
from tests.sim import scenarios
from tests.sim.bugs.registry import Stop, bug
from tests.sim.workloads.recent_reads import AGE_IS_A_BOUND

# -- promises


@bug(scenarios.HEALTHY, "durable promises")
def vote_before_the_disk(patch: pytest.MonkeyPatch) -> None:
    """A member sends its vote before it is durable, so after a restart it can vote twice in a term."""

    def grant_vote(self: Follower, raft: Raft, candidate: Any, attempt: int, now: float) -> None:
        self.deadline = now + raft.draw_election_timeout()
        raft.send(candidate, VoteReply(raft.term, granted=True, attempt=attempt))

    patch.setattr(Follower, "grant_vote", grant_vote)


@bug(scenarios.HEALTHY, "durable promises")
def ack_before_the_disk(patch: pytest.MonkeyPatch) -> None:
    """Entries count as durable as soon as they are in memory. Acknowledged writes are lost in a power failure."""
    append = Log.append

    def forward(self: Log, run: Any) -> None:
        append(self, run)
        self.durable_index = self.last_index

    patch.setattr(Log, "append", forward)


@bug(scenarios.HEALTHY, "durable promises")
def candidate_asks_before_its_own_vote_is_durable(patch: pytest.MonkeyPatch) -> None:
    """After a restart, the candidate can vote for another member in the same term."""
    patch.setattr(Candidate, "start", Candidate.ask)


@bug(scenarios.HEALTHY, "a leader is elected")
def vote_is_remembered_only_in_memory(patch: pytest.MonkeyPatch) -> None:
    """The vote is not written to disk, so a restarted member can vote twice in a term."""

    def set_hard_state(self: Raft, term: Any, voted_for: Any) -> None:
        self.term, self.voted_for = term, voted_for
        self._hard_state_changed = voted_for is None

    patch.setattr(Raft, "_set_hard_state", set_hard_state)


@bug(scenarios.SPLIT_VOTES, "Election Safety")
def refusal_counts_as_a_vote(patch: pytest.MonkeyPatch) -> None:
    """A candidate becomes leader although a majority has refused. Two leaders in a term are possible."""

    def on_vote_reply(self: Candidate, raft: Raft, sender: Any, message: VoteReply, now: float) -> None:
        if not self.pre:
            self._count_vote(raft, sender, now)

    patch.setattr(Candidate, "on_vote_reply", on_vote_reply)


@bug(scenarios.LATE_VOTES, "Election Safety", is_slow=True)
def vote_of_an_earlier_term_counts(patch: pytest.MonkeyPatch) -> None:
    """A late answer to an earlier election counts in the current one."""
    settle = Raft._handle_other_term

    def settle_all_but_votes(self: Raft, sender: Any, message: Any, now: float) -> bool:
        return isinstance(message, VoteReply) or settle(self, sender, message, now)

    patch.setattr(Raft, "_handle_other_term", settle_all_but_votes)


# -- the log


@bug(scenarios.SLOW_REPLICATION, "current-term commits", is_slow=True)
def old_term_is_committed_by_counting(patch: pytest.MonkeyPatch) -> None:
    """Figure 8 of the Raft paper: entries of earlier terms must not be committed by counting replicas."""

    def advance(self: Leader, raft: Raft) -> None:
        raft.commit(agreed([raft.log.durable_index, *(peer.match_index for peer in self.progress.values())]))

    patch.setattr(Leader, "_advance_commit", advance)


@bug(scenarios.LEADER_CUTS, "Leader Completeness", is_slow=True)
def vote_for_a_log_that_is_behind(patch: pytest.MonkeyPatch) -> None:
    """Raft paper, section 5.4.1: the new leader lacks committed entries and deletes them on the others."""
    patch.setattr(Log, "is_up_to_date", lambda self, last_index, last_term: True)


@bug(scenarios.SHORT_TERMS, "Leader Completeness", is_slow=True)
def longer_log_wins_against_later_term(patch: pytest.MonkeyPatch) -> None:
    """Its last entries may be from a term whose leader never committed them."""
    patch.setattr(Log, "is_up_to_date", lambda self, last_index, last_term: last_index >= self.last_index)


@bug(scenarios.SLOW_REPLICATION, "members send only valid messages")
def logs_match_if_they_are_long_enough(patch: pytest.MonkeyPatch) -> None:
    """Raft paper, section 5.3: the term of the previous entry is not compared, so logs with other entries match."""
    patch.setattr(Log, "has", lambda self, index, term: self.start.index <= index <= self.last_index)


@bug(scenarios.REORDERED, Stop("AssertionError", "the leader contradicts entries that it has sent"))
def append_truncates_without_conflict(patch: pytest.MonkeyPatch) -> None:
    """A late Append deletes newer entries that the follower has already acknowledged."""
    patch.setattr(Log, "missing", lambda self, runs: runs)


@bug(scenarios.LEADER_CUTS, "State Machine Safety")
def follower_commits_what_it_did_not_compare(patch: pytest.MonkeyPatch) -> None:
    """Entries of an earlier leader, which were never committed, are applied."""
    on_append = Follower.on_append

    def on_append_and_commit(self: Follower, raft: Raft, message: Any, now: float) -> None:
        on_append(self, raft, message, now)
        raft.commit(min(message.commit_index, raft.last_index))

    patch.setattr(Follower, "on_append", on_append_and_commit)


@bug(scenarios.HEALTHY, "durable commits")
def leader_commits_alone(patch: pytest.MonkeyPatch) -> None:
    """The leader does not wait for a majority. Acknowledged writes are lost with it."""

    def advance(self: Leader, raft: Raft) -> None:
        if raft.log.durable_index >= self.term_start:
            raft.commit(raft.log.durable_index)

    patch.setattr(Leader, "_advance_commit", advance)


@bug(scenarios.UNEVEN_DISKS, "durable commits")
def leader_counts_itself_before_its_disk(patch: pytest.MonkeyPatch) -> None:
    """The leader counts entries that its own disk has not confirmed. This affects clusters of any size."""

    def advance(self: Leader, raft: Raft) -> None:
        index = agreed([raft.log.last_index, *(peer.match_index for peer in self.progress.values())])
        if index >= self.term_start:
            raft.commit(index)

    patch.setattr(Leader, "_advance_commit", advance)


@bug(scenarios.HEALTHY, "durable commits")
def reply_before_the_commit(patch: pytest.MonkeyPatch) -> None:
    """Writes are applied and answered when they are proposed."""
    propose = Leader.propose

    def propose_and_commit(self: Leader, raft: Raft, data: bytes, count: int) -> Any:
        index = propose(self, raft, data, count)
        raft.commit(raft.log.last_index)
        return index

    patch.setattr(Leader, "propose", propose_and_commit)


@bug(scenarios.LEADER_CUTS, "State Machine Safety", "members send only valid messages")
def follower_acknowledges_entries_that_the_leader_lacks(patch: pytest.MonkeyPatch) -> None:
    """The acknowledgement includes entries that differ from those of the leader."""
    on_append = Follower.on_append

    def on_append_and_boast(self: Follower, raft: Raft, message: Any, now: float) -> None:
        on_append(self, raft, message, now)
        if self.rejected is None:
            self.match_index = raft.last_index

    patch.setattr(Follower, "on_append", on_append_and_boast)


@bug(scenarios.SLOW_LEADER_IS_CUT, "durable promises", is_slow=True)
def answer_of_the_disk_confirms_truncated_entries(patch: pytest.MonkeyPatch) -> None:
    """A pending write is confirmed after the log was truncated and has grown again."""
    truncate = Log.truncate

    def truncate_and_remember(self: Log, first: Any) -> None:
        handed = deque(self._unconfirmed)
        truncate(self, first)
        self._unconfirmed = handed

    patch.setattr(Log, "truncate", truncate_and_remember)


# -- reads


@bug(scenarios.FIVE_MEMBERS, "a majority confirms the leader after a read begins", is_slow=True)
def read_needs_no_round(patch: pytest.MonkeyPatch) -> None:
    """etcd #741: a leader answers reads without checking that it is still the leader."""
    take = ReadRounds.take_confirmed
    patch.setattr(ReadRounds, "take_confirmed", lambda self, round_: take(self, Round(1 << 60)))


@bug(scenarios.LEADER_CUTS, "a leader answers reads only from its own term on")
def read_does_not_wait_for_the_no_op(patch: pytest.MonkeyPatch) -> None:
    """etcd #7331: a new leader's commit index is behind entries that were already acknowledged."""
    finish = Leader.finish_turn

    def finish_turn(self: Leader, raft: Raft) -> None:
        if self.reads.waiting:
            self.round = Round(self.round + 1)
            self.reads.start(self.round, raft.commit_index)
        finish(self, raft)

    patch.setattr(Leader, "finish_turn", finish_turn)


@bug(scenarios.HEALTHY, "a sync shows everything known before it")
def every_member_answers_linearizable_reads(patch: pytest.MonkeyPatch) -> None:
    """Followers and former leaders answer linearizable reads with their own commit index."""
    for role in (Follower, Leader):
        patch.setattr(role, "on_read_request", lambda self, raft, request: raft.answer_read(request, raft.commit_index))


@bug(scenarios.FIVE_MEMBERS, "a majority confirms the leader after a read begins")
def read_reuses_the_round_under_way(patch: pytest.MonkeyPatch) -> None:
    """etcd #20418: a heartbeat round that started before the request does not confirm leadership for it."""
    finish = Leader.finish_turn

    def finish_turn(self: Leader, raft: Raft) -> None:
        reads = self.reads
        if reads.waiting and raft.commit_index >= self.term_start:
            reads.under_way.append((self.round, raft.commit_index, reads.waiting))
            reads.waiting = []
        finish(self, raft)

    patch.setattr(Leader, "finish_turn", finish_turn)


@bug(scenarios.HEALTHY, "a sync shows everything known before it", is_slow=True)
def answer_to_an_earlier_batch_serves_all_reads(patch: pytest.MonkeyPatch) -> None:
    """A read is answered with a read index from before it was requested."""

    def take_answered(self: ForwardedReads, read_batch: int) -> list[int]:
        requests = [request for _, requests in self.asked for request in requests]
        self.asked.clear()
        return requests

    patch.setattr(ForwardedReads, "take_answered", take_answered)


@bug(scenarios.POWER_FAILURE, "no batch of reads has the number of an older one")
def batch_numbers_of_reads_start_again_with_the_process(patch: pytest.MonkeyPatch) -> None:
    """A late answer to the previous process serves a read of the current one."""

    def new_read_batch(self: Raft) -> int:
        self._read_batches += 1
        return self._read_batches

    patch.setattr(Raft, "new_read_batch", new_read_batch)


@bug(scenarios.HEALTHY, "a sync shows everything known before it", is_slow=True)
def sync_does_not_wait_until_the_index_is_applied(patch: pytest.MonkeyPatch) -> None:
    """The answer may then be missing writes that the leader had already committed."""
    release = ReadIndexWaiters.release
    patch.setattr(ReadIndexWaiters, "release", lambda self, applied, budget: release(self, 1 << 62, budget))


@bug(scenarios.HEALTHY, "a sync shows everything known before it")
def synced_read_joins_the_round_under_way(patch: pytest.MonkeyPatch) -> None:
    """A member answers a linearizable read with the read index of an earlier request."""
    add = ReadIndexWaiters.add

    def join(self: ReadIndexWaiters, waiter: Any) -> None:
        if self._asked:
            self._asked[-1][1].append(waiter)
        else:
            add(self, waiter)

    patch.setattr(ReadIndexWaiters, "add", join)


@bug(scenarios.LEADER_IS_CUT_FOR_LONG, "a sync shows everything known before it")
def isolated_leader_answers_reads(patch: pytest.MonkeyPatch) -> None:
    """The leader waits for no round, and does not step down, so its clients miss the writes of the next leader."""
    patch.setattr(Leader, "_confirmed_round", lambda self: self.round)
    patch.setattr("coord.core.raft.leader._active_at", lambda peer: float("inf"))


@bug(scenarios.DEPOSED_LEADER, "a read at the leader is linearizable")
def leader_read_trusts_the_role(patch: pytest.MonkeyPatch) -> None:
    """A leader that has applied all its entries answers a leader read without a quorum round."""

    def check(self: FreshnessRequests, request: Request, reply: Reply) -> None:
        leader = check_leader(self._raft, self._machine)
        encode = partial(self._encode_age, 0)
        if leader.sent_durable_index > self._machine.applied_index:
            reply.answer_when_current(encode)
        else:
            reply.answer(encode)

    patch.setattr(FreshnessRequests, "_check", check)


@bug(scenarios.DELAYED_APPENDS, AGE_IS_A_BOUND)
def age_counts_from_the_arrival_of_a_message(patch: pytest.MonkeyPatch) -> None:
    """The message may have waited in the network, or for a paused process."""
    on_probed = FreshnessRequests._on_probed

    def count_from_now(self: FreshnessRequests, started_at: float, index: Index) -> None:
        on_probed(self, started_at, index)
        self._current_at = self._clock.now

    patch.setattr(FreshnessRequests, "_on_probed", count_from_now)


@bug(scenarios.DISTANT_REGISTERS, "linearizability", is_slow=True)
def policy_of_a_subtree_has_no_effect(patch: pytest.MonkeyPatch) -> None:
    """Members answer reads from their own state, although clients rely on linearizable reads."""
    patch.setattr(Policies, "kind_of", lambda self, path: None)


# -- progress


@bug(scenarios.LEADER_FAILS_ON_SLOW_DISKS, "a quorum makes progress", is_slow=True)
def late_vote_is_dropped(patch: pytest.MonkeyPatch) -> None:
    """If a sync takes longer than a candidate waits, each election fails."""
    patch.setattr(Raft, "ask_for_votes_again", lambda self, now, attempt: None)
