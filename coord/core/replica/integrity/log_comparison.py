"""Compares the logs of the members, to find a member whose disk holds other entries than the committed entries.

Each second the leader names a position up to which the log is committed. Each member's disk looks up the log's hash at
that position (`coord.server.storage.wal`), which covers all entries before it, and the member sends the hash to the
leader. The leader tells each member whose hash differs from the majority's hash. Such a member restores its data from
the other members.
"""

from typing import Final

from coord.core.raft import Index, MemberId
from coord.core.raft.types import BEGINNING, LogId
from coord.core.replica.context import ReplicaContext
from coord.core.replica.disk_requests import LogHashRead, ReadLogHash
from coord.core.replica.integrity.digests import report_outvoted
from coord.core.replica.integrity.restart import MemberDiverged
from coord.core.replica.messages import CompareLog, LogHashed, StateDiffers
from coord.core.replica.subsystem import Subsystem

INTERVAL: Final = 1.0
"""Seconds between two comparisons."""


class LogComparison(Subsystem):
    """One member's part in the comparison. Its methods raise `MemberDiverged` if this member's log differs.

    It needs no deadline, because a leader's heartbeats cause enough ticks.
    """

    def __init__(self, context: ReplicaContext) -> None:
        self._raft = context.raft
        self._machine = context.machine
        self._outbox = context.outbox
        self._compare_at = context.clock.now + INTERVAL
        self._target = BEGINNING
        """Position that this member compares now, if it is the leader."""
        self._next_target = BEGINNING
        """Position of the next comparison. It is a second old by then, so that most disks have it."""
        self._hashes: dict[MemberId, bytes] = {}
        """Hashes at `_target` that this member has received as the leader."""
        self._requested: LogId | None = None
        """Position that the next tick asks the disk for. A newer request replaces it, which limits the disk's work."""
        self._hashed = Index(0)
        """Index of the last hash that this member has sent."""
        self.message_handlers = {CompareLog: self._on_request, LogHashed: self._on_hash, StateDiffers: self._on_differs}
        self.input_handlers = {LogHashRead: self._on_read}

    def tick(self, now: float) -> None:
        if self._raft.is_leader and now >= self._compare_at:
            self._compare_at = now + INTERVAL
            self._begin()
        if self._requested is not None:
            self._outbox.disk_work.append(ReadLogHash(self._requested))
            self._requested = None

    def _begin(self) -> None:
        raft, applied = self._raft, Index(self._machine.applied_index)
        self._target, self._next_target = self._next_target, LogId(applied, raft.log.term_at(applied))
        assert self._target.index <= raft.commit_index, "only committed entries are the same on all members"
        if self._target != BEGINNING:
            self._hashes = {}
            self._requested = self._target
            for member in raft.configuration.members:
                if member != raft.member:
                    self._outbox.send(member, CompareLog(self._target))

    def _on_request(self, sender: MemberId, request: CompareLog) -> None:
        self._requested = request.log_id

    def _on_read(self, read: LogHashRead) -> None:
        answer = LogHashed(read.log_id.index, read.log_hash)
        self._hashed = answer.index
        if self._raft.is_leader:
            self._on_hash(self._raft.member, answer)
        elif self._raft.leader is not None:
            self._outbox.send(self._raft.leader, answer)

    def _on_hash(self, member: MemberId, answer: LogHashed) -> None:
        """As the leader, compare a member's hash with the hashes of the other members."""
        if answer.index != self._target.index or not self._raft.is_leader:
            return
        self._hashes[member] = answer.hash
        # Members restore their data from the leader, so no member is told before the leader's own log is compared.
        if self._raft.member in self._hashes:
            report_outvoted(self._raft, self._hashes, answer.index, self._outbox)

    def _on_differs(self, sender: MemberId, message: StateDiffers) -> None:
        if sender == self._raft.leader and message.index == self._hashed:
            raise MemberDiverged(message.index)
