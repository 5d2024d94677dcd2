"""Comparison of the members' logs: finds a member whose disk holds other entries than those that were committed.

Each second the leader names a position up to which the log is committed. Each member's disk looks up the hash chain
there (`coord.storage.wal`), which includes all entries before it, and the member sends it to the leader. Members whose
hash differs from that of the majority are told, and restore their data from the others.
"""

from typing import Final

from coord.raft import Index, MemberId, Raft
from coord.raft.types import BEGINNING, LogId
from coord.replica.integrity.digests import decide
from coord.replica.messages import CompareLog, LogHashed, PeerMessage
from coord.replica.snapshots.disk_work import LogHashRead, ReadLogHash
from coord.tree.machine import Machine

INTERVAL: Final = 1.0


class LogComparison:
    def __init__(self, raft: Raft, machine: Machine, now: float) -> None:
        self._raft = raft
        self._machine = machine
        self._compare_at = now + INTERVAL
        self._target = BEGINNING
        """Position that this leader compares now."""
        self._next_target = BEGINNING
        """Position of the next comparison. It is a second old by then, so that most disks have it."""
        self._hashes: dict[MemberId, bytes] = {}
        """Hashes at `_target` that this leader has received."""
        self.hashed = Index(0)
        """Index for which this member has sent a hash."""
        self._messages: list[tuple[MemberId, PeerMessage]] = []
        self.work: list[ReadLogHash] = []
        """For the disk."""

    def tick(self, now: float) -> list[tuple[MemberId, PeerMessage]]:
        """Start a comparison if it is time. Return messages for other members. Called at least with each heartbeat."""
        if self._raft.is_leader and now >= self._compare_at:
            self._compare_at = now + INTERVAL
            self._begin()
        messages, self._messages = self._messages, []
        return messages

    def _begin(self) -> None:
        raft, applied = self._raft, Index(self._machine.applied_index)
        self._target, self._next_target = self._next_target, LogId(applied, raft.log.term_at(applied))
        assert self._target.index <= raft.commit_index, "only committed entries are the same on all members"
        if self._target != BEGINNING:
            self._hashes = {}
            self.on_request(self._target)
            others = [member for member in raft.configuration.members if member != raft.member]
            self._messages += [(member, CompareLog(self._target)) for member in others]

    def on_request(self, log_id: LogId) -> None:
        """Handle the leader's request. It replaces an earlier one that the disk has not got yet."""
        self.work = [ReadLogHash(log_id)]

    def on_read(self, read: LogHashRead) -> None:
        """Handle the disk's answer."""
        answer = LogHashed(read.log_id.index, read.log_hash)
        self.hashed = answer.index
        if self._raft.is_leader:
            self.on_hash(self._raft.member, answer)
        elif self._raft.leader is not None:
            self._messages.append((self._raft.leader, answer))

    def on_hash(self, member: MemberId, answer: LogHashed) -> None:
        """Compare the hash with those of the others. Raises `StateDiverged` if it is this leader that differs."""
        if answer.index != self._target.index or not self._raft.is_leader:
            return
        self._hashes[member] = answer.hash
        if self._raft.member not in self._hashes:
            return  # members restore their data from this leader, so only its own log can be the reference
        self._messages += decide(self._raft, self._hashes, answer.index)
