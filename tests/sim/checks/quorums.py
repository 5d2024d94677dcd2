"""Checks that each decision of a leader is justified by the messages that the other members have sent to it.

    commit      an intact majority, or all voters, have acknowledged the entry
    read        a majority has followed the leader after a follower sent the read
    read index  covers every entry that any member had committed when a follower sent the read
    recovery    a member gets its vote back after it has acknowledged all entries that were committed before its report
    barrier     and after it has acknowledged a committed entry that the leader appended after the report

A wrong decision harms a client only if further faults follow at once, which is rare. These checks need no such faults.
A message counts when it is sent, so a correct leader never knows more than the checker.
"""

from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from coord.core.raft.leader import Leader
from coord.core.raft.membership import Configuration
from coord.core.raft.messages import AppendReply, Message, ReadIndex, ReadIndexReply, RecoveringReply, SetIntegrity
from coord.core.raft.server import Raft
from coord.core.raft.types import Integrity, MemberId, Term
from coord.testing.sim.violation import Violation

BARRIER_RULE: Final = "a recovery ends only after its barrier"


@dataclass(slots=True)
class _Sent:
    """Summary of the messages from one member to another in one term."""

    last: int = 0
    """Number of the last message. The messages of all members are numbered together."""

    acknowledged: int = 0
    acknowledged_intact: int = 0
    """Highest acknowledged index, and its value at the last acknowledgement of the intact member."""

    reads: dict[int, int] = field(default_factory=dict)
    """Number of the message by read batch."""

    committed: dict[int, int] = field(default_factory=dict)
    """Highest commit index of all members when each read batch was sent."""

    missing: dict[int, int] = field(default_factory=dict)
    """Index that each recovering incarnation must acknowledge; 0 if it has."""

    barriers: dict[int, int] = field(default_factory=dict)
    """Lowest index that can be the barrier of each recovering incarnation."""


class Quorums:
    def __init__(self) -> None:
        self._count = 0
        self._sent: dict[tuple[MemberId, Term], dict[MemberId, _Sent]] = defaultdict(lambda: defaultdict(_Sent))
        """Messages by receiver and term, then by sender."""

    def on_message(
        self, sender: MemberId, receiver: MemberId, message: Message, committed: int, leader: Raft | None
    ) -> None:
        """Record a message, and check it if it ends a recovery. `committed`: highest commit index of all members.
        `leader`: the member that has won the message's term, if any."""
        sent = self._sent[receiver, message.term][sender]
        self._count += 1
        sent.last = self._count
        if isinstance(message, RecoveringReply):
            is_leading = leader is not None and leader.is_leader and leader.term == message.term
            sent.barriers.setdefault(message.incarnation, leader.last_index + 1 if is_leading else 0)
        match message:
            case AppendReply(match_index=index):
                sent.acknowledged = sent.acknowledged_intact = max(sent.acknowledged, index)
                # A second loss can erase the record of the first loss. The member then replies as if it were intact.
                sent.missing = {each: 0 if index >= goal else goal for each, goal in sent.missing.items()}
            case ReadIndex(_, read_batch) | RecoveringReply(reply=ReadIndex(_, read_batch)):
                sent.reads[read_batch] = self._count
                sent.committed[read_batch] = committed
            case RecoveringReply(_, incarnation, reply):
                missing = sent.missing.setdefault(incarnation, committed)
                if isinstance(reply, AppendReply):
                    sent.acknowledged = max(sent.acknowledged, reply.match_index)
                    if reply.match_index >= missing:
                        sent.missing[incarnation] = 0
            case SetIntegrity(term, Integrity.INTACT, incarnation):
                if missing := self._sent[sender, term][receiver].missing.get(incarnation, 0):
                    raise Violation(
                        "a member votes again only with all committed entries",
                        f"leader {sender} declares member {receiver} intact, which has not acknowledged {missing}",
                    )
                received = self._sent[sender, term][receiver]
                barrier = received.barriers.get(incarnation, 0)
                if min(committed, received.acknowledged) < barrier:
                    raise Violation(
                        BARRIER_RULE,
                        f"leader {sender} declares member {receiver} intact before the barrier {barrier}: {committed}"
                        f" is committed, and the member has acknowledged {received.acknowledged}",
                    )
            case _:
                pass

    def check_commit(
        self, leader: MemberId, term: Term, index: int, configurations: Collection[Configuration], *, is_intact: bool
    ) -> None:
        """Check a new commit index. `configurations`: the configurations that the leader has used in this turn.
        `is_intact`: whether the leader was intact before this commit."""
        peers = self._sent[leader, term].items()
        intact = {member for member, sent in peers if sent.acknowledged_intact >= index}
        if is_intact:
            intact.add(leader)
        holders = {leader, *[member for member, sent in peers if sent.acknowledged >= index]}
        if not any(_is_quorum(one, intact, holders) for one in configurations):
            raise Violation(
                "a commit needs an intact majority or all voters",
                f"leader {leader} commits {index} with members {sorted(holders)}, of which {sorted(intact)} are intact",
            )

    def check_read_index(self, leader: MemberId, asker: MemberId, reply: ReadIndexReply) -> None:
        """Check the index with which a leader answers a follower's read batch."""
        committed = self._sent[leader, reply.term][asker].committed[reply.read_batch]
        if reply.index < committed:
            raise Violation(
                "a read index covers the commits of all members",
                f"leader {leader} answers member {asker} with {reply.index}, but {committed} was committed before",
            )

    def check_read(
        self, leader: MemberId, term: Term, asker: MemberId, read_batch: int, configurations: Collection[Configuration]
    ) -> None:
        """Check the answer to a follower's read batch."""
        peers = self._sent[leader, term]
        asked = peers[asker].reads[read_batch]
        following = {leader, *[member for member, sent in peers.items() if sent.last >= asked]}
        if not any(_is_quorum(one, following, following) for one in configurations):
            raise Violation(
                "a majority confirms the leader after a read begins",
                f"leader {leader} answers member {asker}, confirmed only by members {sorted(following)}",
            )


def check_leader_is_restored(raft: Raft) -> None:
    """Check a leader that has become intact in this turn. Its barrier is the first entry of its term."""
    assert isinstance(raft.role, Leader)
    if min(raft.commit_index, raft.log.durable_index) < raft.role.term_start:
        raise Violation(BARRIER_RULE, f"leader {raft.member} counts as intact before its entry {raft.role.term_start}")


def _is_quorum(configuration: Configuration, intact: set[MemberId], members: set[MemberId]) -> bool:
    """Return whether each set of voters has a majority in `intact`, or is completely in `members`."""
    return all(
        2 * len(intact.intersection(voters)) > len(voters) or members.issuperset(voters)
        for voters in (configuration.voters, configuration.outgoing)
    )
