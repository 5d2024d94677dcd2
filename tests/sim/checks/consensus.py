"""Invariants of Raft as executable checks: figure 3 of the Raft paper, and the promises that they depend on.

    Election Safety         at most one leader per term, and only in one process lifetime of that member; elected by a
                            majority
    Leader Append-Only      a leader never deletes or changes entries in its log
    Log Matching            logs that contain the same entry batch contain the same ones before it
    Leader Completeness     committed entries are in the logs of all leaders of later terms
    State Machine Safety    members apply the same entry batches in the same order
    one vote per term       unless the member knows that it has lost data
    durable promises        votes and acknowledgements are on the sender's disk before they are sent
    durable commits         committed entries are on the disks of a majority
    current-term commits    a member counts replicas only for entries of the current term
    commits of followers    a follower commits before its leader only if the two are a majority: both are intact voters
                            of a configuration that is not joint, and both disks have the entries
    members follow the log  a member uses the newest configuration in its log
    one change at a time    majorities of a configuration overlap with those of the one before it. When a change starts,
                            the previous configuration is committed, and so is an entry of the leader's own term
    valid snapshots         snapshots and the starts of logs are at committed log positions only

An `InvariantChecker` observes a whole cluster from outside, across all crashes: the caller reports events (`started`,
`sent`, `took`, `installed`) and lets it inspect a member in each turn after `take_ready`, before others can learn what
the member did (`check`). It raises `Violation` if anything contradicts what it saw before. The cost of a check is
roughly proportional to the changes since the last one.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from itertools import pairwise
from operator import attrgetter

from coord.core.raft.leader import Leader
from coord.core.raft.membership import (
    UNKNOWN_MEMBERSHIP,
    Configuration,
    Membership,
    decode_configuration,
    encode_configuration,
)
from coord.core.raft.messages import (
    Append,
    AppendReply,
    Message,
    OfferSnapshot,
    RecoveringReply,
    RequestVote,
    VoteReply,
)
from coord.core.raft.quorum import is_majority
from coord.core.raft.server import Raft
from coord.core.raft.stored import Stored
from coord.core.raft.types import BEGINNING, EntryBatch, Index, Integrity, LogId, MemberId, Term
from coord.testing.sim.violation import Violation


@dataclass(slots=True)
class _Seen:
    """One process lifetime of one member, as seen by the last check."""

    raft: Raft
    term: Term
    commit_index: Index
    applied_index: Index
    configuration: Configuration
    """Newest configuration in the member's log at the last check."""
    led: Term | None = None
    """Term that the member led at the last check; None if it was not the leader."""
    last: EntryBatch | None = None
    """Last entry batch of the member's log that was checked."""
    log_ids: tuple[LogId, ...] = ()
    """Starts of the member's log and positions of its snapshots, in memory and on disk, at the last check."""


class InvariantChecker:
    """Checks the invariants of one cluster against everything it has observed."""

    def __init__(self, beginning: LogId = BEGINNING) -> None:
        """`beginning`: position at which the log begins. Not BEGINNING if the cluster starts with a snapshot."""
        self._lives: dict[MemberId, _Seen] = {}
        self.leaders: dict[Term, Raft] = {}
        self._votes: dict[tuple[MemberId, Term], dict[MemberId, Integrity]] = {}
        """Candidates for which each member voted in each term, and the member's integrity at that time.

        A member has more than one candidate in a term only if it has lost data.
        """
        self._voted_before: dict[MemberId, Term] = {}
        """Last term in which an earlier process of each member has voted."""
        self._losses: dict[MemberId, Term] = {}
        """Highest term in which each member may have forgotten its vote."""
        self._made: dict[tuple[Index, Term], tuple[EntryBatch, EntryBatch | None]] = {}
        """Each entry batch by first index and term, with the batch before it."""
        self.committed_log: list[EntryBatch] = []
        """Committed entry batches, from the beginning."""
        self._beginning = beginning
        self._position: dict[Index, int] = {beginning.index: 0}
        """For each boundary: number of entry batches in `committed_log` that end at or before that index."""
        self._memberships = [UNKNOWN_MEMBERSHIP]
        """Committed configurations, after the initial one."""
        self._committed_in = Term(0)
        """Term in which the newest entry of `committed_log` was committed."""
        self._changed: set[tuple[Index, Term]] = set()
        """Index and term of the configurations that were seen before they were committed."""

    def started(self, raft: Raft) -> None:
        """Record that a member starts.

        `sent` checks whether the member has forgotten a promise. That is allowed only if it knows that it has lost
        data.
        """
        self._check_log_id(raft.member, raft.snapshot)
        terms = [term for member, term in self._votes if member == raft.member]
        self._voted_before[raft.member] = max(terms, default=Term(0))
        if raft.integrity:
            self._losses[raft.member] = self._voted_before[raft.member]
        self._lives[raft.member] = _Seen(
            raft, raft.term, raft.snapshot.index, raft.snapshot.index, raft.log.memberships[-1].configuration
        )

    def check(
        self, raft: Raft, disks: Mapping[MemberId, Stored], lost: Mapping[MemberId, Stored] = frozendict()
    ) -> None:
        """Check a member after a turn. `disks`: for each member, the state that it would recover if it crashed now.
        `lost`: for each member that recovers from a loss, the state that it had before."""
        seen = self._lives[raft.member]
        assert seen.raft is raft, "started() was not called for this Raft object"
        if raft.term < seen.term:
            raise Violation("durable promises", f"member {raft.member} went back from term {seen.term} to {raft.term}")
        if raft.commit_index < seen.commit_index:
            raise Violation("State Machine Safety", f"member {raft.member} decreased its commit index")
        disk = disks[raft.member]
        log_ids = raft.log.start, raft.snapshot, disk.start, disk.snapshot
        if log_ids != seen.log_ids:  # the committed log only grows, so a valid position stays valid
            seen.log_ids = log_ids
            for log_id in log_ids:
                self._check_log_id(raft.member, log_id)
        if raft.log.start.index > raft.snapshot.index:
            raise Violation("valid snapshots", f"member {raft.member} removed entries that are in no snapshot")
        if disk.snapshot.index < raft.snapshot.index:
            raise Violation("valid snapshots", f"member {raft.member} lost its snapshot")
        self._check_log_matching(seen, raft)
        self._check_leader(seen, raft)
        if raft.commit_index > seen.commit_index:
            self._check_committed(seen, raft, [*disks.items(), *lost.items()])
        self._check_leader_completeness(raft)
        self._check_memberships(raft)
        seen.configuration = raft.log.memberships[-1].configuration
        seen.term = raft.term
        seen.commit_index = raft.commit_index
        seen.led = raft.term if raft.is_leader else None

    def applied(self, raft: Raft, batches: list[EntryBatch]) -> None:
        """Check State Machine Safety when a member applies these entry batches, after `check`."""
        seen = self._lives[raft.member]
        for batch in batches:
            if batch.first != seen.applied_index + 1:
                raise Violation("State Machine Safety", f"member {raft.member} skips to {batch.first}")
            expected = self.committed_log[self._position[seen.applied_index]]
            if batch != expected:
                raise Violation(
                    "State Machine Safety",
                    f"member {raft.member} applies another entry batch at {batch.first} than others",
                )
            seen.applied_index = batch.last
        if seen.applied_index > raft.commit_index:
            raise Violation("State Machine Safety", f"member {raft.member} applies what is not committed")

    def installed(self, raft: Raft, log_id: LogId) -> None:
        """Check State Machine Safety when a member installs a snapshot: its state must not go back."""
        seen = self._lives[raft.member]
        self._check_log_id(raft.member, log_id)
        if raft.is_leader:
            raise Violation("Leader Append-Only", f"leader {raft.member} installs a snapshot")
        if log_id.index <= seen.applied_index:
            raise Violation("State Machine Safety", f"member {raft.member} goes back to a snapshot at {log_id.index}")
        if not raft.log.has(log_id.index, log_id.term):
            raise Violation("valid snapshots", f"member {raft.member} installed what its log contradicts")
        seen.applied_index = log_id.index

    def _check_log_id(self, member: MemberId, log_id: LogId) -> None:
        if log_id == BEGINNING:
            return
        term = self.term_at(log_id.index)
        if term is None:
            raise Violation(
                "valid snapshots", f"member {member} has a snapshot or a start at {log_id.index}: not committed"
            )
        if term != log_id.term:
            raise Violation("valid snapshots", f"{log_id} of member {member} is not what is committed")

    def sent(self, sender: MemberId, to: MemberId, message: Message, disk: Stored) -> None:
        """Check that everything that a message promises is on the sender's disk when the message is sent."""
        match message:
            case RecoveringReply(integrity, _, VoteReply(term, granted=True)):
                self._check_vote(sender, term, to, disk, integrity)
            case RecoveringReply(reply=reply):
                self.sent(sender, to, reply, disk)
            case VoteReply(term, granted=True):
                self._check_vote(sender, term, to, disk, Integrity.INTACT)
            case RequestVote(term):
                self._check_vote(sender, term, sender, disk, disk.integrity)
                ends = (
                    (disk.batches[-1].term, disk.batches[-1].last)
                    if disk.batches
                    else (disk.start.term, disk.start.index)
                )
                claim = (message.last_term, message.last_index)
                if ends != claim:
                    raise Violation("durable promises", f"member {sender} claims a log that is not on its disk")
            case Append(durable_index=index) if index > 0:
                self._check_ack(sender, index, disk)
                self._check_may_commit(self._lives[sender].raft, to)
            case AppendReply(match_index=index) if index > 0:
                self._check_ack(sender, index, disk)
            case OfferSnapshot(index=index, snapshot_term=term):
                self._check_log_id(sender, LogId(index, term))
                if disk.snapshot.index < index:
                    raise Violation("valid snapshots", f"member {sender} offers a snapshot that it does not have")
            case _:
                pass

    def _check_vote(self, voter: MemberId, term: Term, candidate: MemberId, disk: Stored, integrity: Integrity) -> None:
        durable = disk.hard_state
        if durable.term < term or (durable.term == term and durable.voted_for != candidate):
            raise Violation("durable promises", f"the vote of {voter} in term {term} is not durable")
        given = self._votes.setdefault((voter, term), {})
        given.setdefault(candidate, integrity)
        if integrity:  # the member may have learned of the loss only after its start
            self._losses[voter] = self._voted_before[voter]
        if term > self._losses.get(voter, 0) and len(given) > 1:
            candidates = " and ".join(map(str, sorted(given)))
            raise Violation("one vote per term", f"member {voter} voted for {candidates} in term {term}")

    def _check_may_commit(self, leader: Raft, follower: MemberId) -> None:
        """Check that a leader may let this follower commit by itself."""
        configuration = leader.log.memberships[-1].configuration
        pair = {leader.member, follower}
        if configuration.outgoing or follower not in configuration.voters or not _is_quorum(configuration, pair):
            raise Violation("commits of followers", f"leader {leader.member} lets {follower} commit in {configuration}")
        if leader.integrity and not pair.issuperset(configuration.voters):
            raise Violation("commits of followers", f"leader {leader.member} recovers, and lets {follower} commit")
        peer = leader.role.progress.get(follower) if isinstance(leader.role, Leader) else None
        if peer is not None and peer.recovery is not None:
            raise Violation("commits of followers", f"leader {leader.member} lets {follower} commit while it recovers")

    def _check_ack(self, member: MemberId, index: Index, disk: Stored) -> None:
        if index <= disk.start.index:
            if index not in self._position:
                raise Violation("durable promises", f"member {member} acknowledges {index}, inside an entry batch")
            return
        if not disk.batches:
            raise Violation("durable promises", f"member {member} acknowledges {index} with an empty disk")
        if index > disk.batches[-1].last:
            raise Violation("durable promises", f"member {member} acknowledges {index} too early")
        batch = _ending_at(disk.batches, index)
        if batch is None:
            raise Violation("durable promises", f"member {member} acknowledges {index}, inside an entry batch")
        log = self._lives[member].raft.log
        expected = _ending_at(log.batches, index) if index > log.start.index else self.committed_at(index)
        if batch != expected:
            raise Violation("durable promises", f"{index} is another entry batch")

    def _check_leader(self, seen: _Seen, raft: Raft) -> None:
        """Check Election Safety. Leader Append-Only is checked by `_check_log_matching`."""
        if not isinstance(raft.role, Leader):
            return
        assert raft.leader == raft.member
        first = self.leaders.setdefault(raft.term, raft)
        if first is not raft:
            raise Violation("Election Safety", f"{first.member} and {raft.member} both led term {raft.term}")
        if seen.led != raft.term:
            # A configuration that the leader appended itself was not in effect at its election.
            start = raft.role.term_start
            voters = next(one.configuration for one in reversed(raft.log.memberships) if one.index < start)
            votes = {
                member: given[raft.member]
                for member in voters.members
                if raft.member in (given := self._votes.get((member, raft.term), {}))
            }
            votes.setdefault(raft.member, Integrity.INTACT)  # a single voter asks no other member
            intact = [member for member, integrity in votes.items() if integrity is Integrity.INTACT]
            if not _is_quorum(voters, intact) and not set(votes) >= {*voters.voters, *voters.outgoing}:
                raise Violation("Election Safety", f"{raft.member} leads, and only {votes} voted for it")
            if start == 1 and not set(votes) >= set(voters.voters):
                raise Violation("founding needs all voters", f"only {votes} voted for {raft.member}")
        for progress in raft.role.progress.values():
            assert progress.match_index <= progress.sent_index <= raft.last_index

    def _check_log_matching(self, seen: _Seen, raft: Raft) -> None:
        """Check Log Matching by induction: an entry batch with a given index and term is always the same, and so is the
        batch before it."""
        batches, start = raft.log.batches, raft.log.start
        known = 0
        if batches and batches[-1] is seen.last:
            return  # the log has not changed, as in most turns
        if seen.last is not None and seen.last.last > start.index:
            known = bisect_right(batches, seen.last.last, key=lambda batch: batch.last)
            if not known or batches[known - 1] is not seen.last:
                if seen.led == raft.term and raft.is_leader:
                    raise Violation("Leader Append-Only", f"leader {raft.member} changed its log")
                known = 0
        before = batches[known - 1] if known else self.committed_at(start.index)
        for batch in batches[known:]:
            made, made_after = self._made.setdefault((batch.first, batch.term), (batch, before))
            if made != batch:
                raise Violation("Log Matching", f"different entry batches at {batch.first} in term {batch.term}")
            if made_after != before:
                raise Violation("Log Matching", f"different entries before {batch.first} in term {batch.term}")
            if batch.is_configuration and batch.first > raft.log.memberships[-1].index:
                raise Violation(
                    "members follow the log",
                    f"member {raft.member} does not use the configuration in its log at {batch.first}",
                )
            before = batch
        seen.last = before

    def _check_memberships(self, raft: Raft) -> None:
        """Check membership changes: one at a time, in steps whose majorities overlap (Raft paper, section 6), and only
        by a leader that has committed an entry of its own term (Ongaro, raft-dev mailing list, 2015)."""
        memberships = raft.log.memberships
        for before, after in pairwise(memberships):
            if not self._is_decided(before):
                raise Violation(
                    "one change at a time",
                    f"member {raft.member} appended configuration {after.index} before {before.index} was committed",
                )
            if before != UNKNOWN_MEMBERSHIP and not _is_step(before.configuration, after.configuration):
                raise Violation(
                    "one change at a time",
                    f"majorities of {before.configuration} and {after.configuration} need not overlap",
                )
        newest = memberships[-1]
        if newest.index <= raft.commit_index:
            if not self._is_decided(newest):
                raise Violation("members follow the log", f"member {raft.member} has other members at {newest.index}")
            return
        batch = _ending_at(raft.log.batches, newest.index)
        if batch is None:
            raise Violation(
                "members follow the log",
                f"member {raft.member} uses configuration {newest.index}, which is not in its log",
            )
        if batch.data != encode_configuration(newest.configuration):
            raise Violation("members follow the log", f"member {raft.member} has other members at {newest.index}")
        if (newest.index, batch.term) not in self._changed:
            self._changed.add((newest.index, batch.term))
            position = bisect_left(self.committed_log, batch.term, key=lambda one: one.term)
            if {one.term for one in self.committed_log[position : position + 1]} != {batch.term}:
                raise Violation(
                    "one change at a time",
                    f"configuration {newest.index} was appended before an entry of term {batch.term} was committed",
                )

    def _check_committed(self, seen: _Seen, raft: Raft, disks: Collection[tuple[MemberId, Stored]]) -> None:
        """Check that there is one log, and that a member extends it only with entries of the current term that are
        on the disks of a majority (Raft paper, section 5.4.2)."""
        end, log = self.end, raft.log
        if raft.commit_index <= end:
            term = self.term_at(raft.commit_index)
            if term is None:
                raise Violation(
                    "State Machine Safety", f"member {raft.member} commits {raft.commit_index}, inside an entry batch"
                )
            if not log.has(raft.commit_index, term):
                raise Violation(
                    "State Machine Safety",
                    f"member {raft.member} commits another entry batch at {raft.commit_index} than others",
                )
            return
        if not log.has(end, self.term_at(end) or Term(0)):
            raise Violation("State Machine Safety", f"member {raft.member} commits a log that lacks the entry {end}")
        fresh = log.between(end, raft.commit_index, raft.commit_index)
        holders = {member for member, disk in disks if _ending_at(disk.batches, raft.commit_index) == fresh[-1]}
        if raft.is_leader:
            # Check with the configuration before this turn: one that was added in this turn needs more members, or was
            # added because these entries are committed.
            configuration = seen.configuration
        elif raft.integrity:
            raise Violation("commits of followers", f"member {raft.member} commits first, although it has lost data")
        else:
            # The follower's log may already have the start of a later change, or not yet the end of a committed one.
            # `sent` has checked that the leader's configuration was not joint.
            in_effect = next(one for one in reversed(log.memberships) if one.index <= raft.commit_index)
            configuration = Configuration(in_effect.configuration.voters)
        if not _is_quorum(configuration, holders):
            raise Violation("durable commits", f"{fresh[-1].last} is durable on {sorted(holders)} only")
        if fresh[-1].term != raft.term:
            raise Violation("current-term commits", "an entry of an older term committed by counting (figure 8)")
        if fresh[0].first != end + 1:
            raise Violation("Leader Completeness", "the leader's log does not continue what is committed")
        self._committed_in = raft.term
        for batch in fresh:
            self.committed_log.append(batch)
            self._position[batch.last] = len(self.committed_log)
            if batch.is_configuration:
                self._memberships.append(Membership(batch.first, decode_configuration(batch.data)))

    @property
    def end(self) -> Index:
        """Highest committed index."""
        return self.committed_log[-1].last if self.committed_log else self._beginning.index

    def committed_at(self, index: Index) -> EntryBatch | None:
        """Return the committed entry batch that ends at `index`, or None."""
        position = self._position.get(index)
        return self.committed_log[position - 1] if position else None

    def term_at(self, index: Index) -> Term | None:
        """Return the term of the committed entry batch that ends at `index`, or None."""
        batch = self.committed_at(index)
        if batch is not None:
            return batch.term
        return self._beginning.term if index == self._beginning.index else None

    @property
    def newest_membership(self) -> Membership:
        """Newest committed configuration."""
        return self._memberships[-1]

    def membership_at(self, index: Index) -> Membership:
        """Return the newest committed configuration at or before `index`."""
        return self._memberships[bisect_right(self._memberships, index, key=attrgetter("index")) - 1]

    def _is_decided(self, membership: Membership) -> bool:
        """Return whether a configuration is committed. The initial one is: members have it without a log entry."""
        return membership.index <= self._beginning.index or self.membership_at(membership.index) == membership

    def _check_leader_completeness(self, raft: Raft) -> None:
        if raft.is_leader and self.committed_log and raft.term >= self._committed_in:
            last = self.committed_log[-1]
            if not raft.log.has(last.last, last.term):
                raise Violation(
                    "Leader Completeness",
                    f"leader {raft.member} of term {raft.term} lacks {last.last} of term {last.term}",
                )


def _ending_at(batches: list[EntryBatch], last: Index) -> EntryBatch | None:
    position = bisect_left(batches, last, key=lambda batch: batch.last)
    return batches[position] if position < len(batches) and batches[position].last == last else None


def _is_quorum(configuration: Configuration, members: Collection[MemberId]) -> bool:
    """Return whether `members` can decide. Does not call the code under test, `Configuration.majorities`."""
    return all(is_majority(voters, members) for voters in (configuration.voters, configuration.outgoing) if voters)


def _is_step(before: Configuration, after: Configuration) -> bool:
    """Return whether every majority of one configuration shares a member with every majority of the other."""
    if before.is_joint:
        return not after.is_joint and after.voters == before.voters
    return before.voters == (after.outgoing or after.voters)
