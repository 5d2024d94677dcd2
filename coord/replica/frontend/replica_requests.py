"""Requests that need more of a member than its tree and its log: Raft, the disk, merged and chained subtrees."""

from functools import partial
from typing import Final

from msgspec.structs import replace

from coord.raft import Raft
from coord.raft.types import LogId
from coord.replica.background import Background
from coord.replica.chained.requests import ChainedRequests
from coord.replica.frontend.backup_requests import BackupRequests
from coord.replica.frontend.connection import (
    MAX_QUEUED_BYTES,
    Connection,
    Local,
)
from coord.replica.frontend.freshness import FreshnessRequests
from coord.replica.frontend.member_requests import MemberRequests
from coord.replica.frontend.operators import for_operators
from coord.replica.frontend.proof_requests import ProofRequests
from coord.replica.frontend.requests import Frontend, Requests
from coord.replica.frontend.writes import (
    paths_written,
)
from coord.replica.merged.reads import MergedReads
from coord.replica.merged.writes import MergedWrites
from coord.replica.snapshots.writer import SnapshotWriter
from coord.tree.policies import Plan, PlanKind, Policies
from coord.tree.znode import Znode
from coord_protocol.extensions import SnapshotResponse
from coord_protocol.requests import OpCode

# Constants for the hot path: access to a member of an Enum takes 0.1 µs.
_MERGED: Final = PlanKind.MERGED
_COUNT: Final = int(OpCode.GET_ALL_CHILDREN_NUMBER)

_AFTER_ALL: Final = 1 << 62
"""A zxid that no client has seen."""


class ReplicaRequests(Requests):
    def __init__(self, frontend: Frontend, raft: Raft, snapshots: SnapshotWriter, background: Background) -> None:
        super().__init__(frontend)
        config, machine, replies = frontend.config, frontend.machine, self.replies
        self._snapshots = snapshots
        self._merged_reads = MergedReads(frontend.reads, background.pending)
        self.merged = MergedWrites(raft, machine, background.pending, replies, background.disk_space)
        self._chained = ChainedRequests(machine, background.chained, replies, frontend.reads)
        self._is_clean = self._chained.is_current
        self.members = MemberRequests(config, raft, machine, frontend.command_queue, replies)
        self.freshness = FreshnessRequests(raft, machine, frontend.connections, replies, frontend.read_waiters)
        backups = BackupRequests(raft, machine, snapshots, replies)
        self.proofs = ProofRequests(machine, replies)
        write_merged = partial(self._serve_outside_log, self.merged.serve)
        self._special |= {
            OpCode.SNAPSHOT: for_operators(self._snapshot),
            OpCode.RECONFIG: self.members.reconfig,
            OpCode.CHANGE_MEMBERS: for_operators(self.members.change),
            OpCode.TRANSFER_LEADERSHIP: for_operators(self.members.transfer),
            OpCode.READ_SNAPSHOT: for_operators(backups.read_snapshot),
            OpCode.READ_LOG: for_operators(backups.read_log),
            OpCode.HISTORY: self.proofs.prove,
            OpCode.MERGED: partial(write_merged, OpCode.MERGED),
            OpCode.FRESHNESS: self.freshness.check,
        }
        self.read_only = self._new_read_only(config, self._read_merged, write_merged)

    def saved(self) -> None:
        """Resume the requests that wait for this server's disk."""
        self.merged.release()
        self._chained.saved()

    def _serve_apart(self, policies: Policies, connection: Connection, op: int, xid: int, frame: bytes) -> bool:
        paths = paths_written(op, frame)
        is_merged = policies.are_merged(paths)
        if not is_merged and not policies.are_chained(paths):
            if policies.chained and self._chained.refuses_policy(op, connection, xid, frame, paths):
                return False
            return self._serve_write(connection, self._writes[op], xid, frame)
        self._connections.touch(connection)
        self._serve_outside_log(self.merged.serve if is_merged else self._chained.serve, op, connection, xid, frame)
        return True

    def _new_plan(self, policies: Policies, op: int, frame: bytes) -> Plan:
        plan = super()._new_plan(policies, op, frame)
        if plan.kind is PlanKind.CHAINED and op == OpCode.GET_DATA and not frame[-1]:
            return plan._replace(answer=self._chained.reads.answer_to(plan.paths[0]))
        return plan

    def _read_apart(self, plan: Plan, connection: Connection, op: int, xid: int, frame: bytes) -> Local | bool:
        if plan.kind is _MERGED:
            return self._merged_reads.handlers[op]
        local = plan.answer or self._chained.reads.handlers[op]
        may_be_clean = not connection.pending and op != _COUNT  # a count depends on the whole subtree
        if may_be_clean and self._chained.is_current(plan.paths, self._connections.now):
            return local
        if connection.queued_bytes > MAX_QUEUED_BYTES:
            return self._block(connection)
        self._chained.read_later(connection, xid, local, frame)
        return False

    def _read_merged(self, op: int, connection: Connection, xid: int, frame: bytes) -> None:
        self.replies.answer_in_turn(connection, xid, self._merged_reads.handlers[op], frame)

    def _find(self, path: str) -> Znode | None:
        """Return the znode that a client's watch was set on.

        The zxids of merged and chained znodes do not tell whether the client has seen their last change. So it gets an
        event, and reads them again.
        """
        policies = self._machine.tree.policies
        if policies is None or not policies.is_apart(path):
            return self._machine.znodes.get(path)
        znode = (self._merged_reads if policies.are_merged([path]) else self._chained.reads).find(path)
        return znode and replace(znode, mzxid=_AFTER_ALL, pzxid=_AFTER_ALL)

    def _snapshot(self, connection: Connection, xid: int, frame: bytes) -> None:
        slot = self.replies.expect(connection, xid)

        def taken(log_id: LogId) -> None:
            self.replies.succeed(slot, SnapshotResponse(log_id.index, self._snapshots.size).encode())

        self._snapshots.request(taken)
