"""Requests that need more of a member than its tree and its log: Raft, the disk, CRDT subtrees."""

from functools import partial
from typing import Final

from msgspec.structs import replace

from coord.backends.crdt.backend import CrdtBackend
from coord.frontend.connection import Connection, Local
from coord.frontend.operators import for_operators
from coord.frontend.requests import Frontend, Requests
from coord.frontend.writes import (
    is_crdt_write,
)
from coord.raft import Raft
from coord.raft.types import LogId
from coord.replica.background import Background
from coord.replica.operations.backups import BackupRequests
from coord.replica.operations.freshness import FreshnessRequests
from coord.replica.operations.members import MemberRequests
from coord.replica.operations.proofs import ProofRequests
from coord.replica.snapshots.writer import SnapshotWriter
from coord.tree.policies import Plan
from coord.tree.znode import Znode
from coord_protocol.extensions import SnapshotResponse
from coord_protocol.requests import OpCode

_AFTER_ALL: Final = 1 << 62
"""A zxid that no client has seen."""


class ReplicaRequests(Requests):
    def __init__(self, frontend: Frontend, raft: Raft, snapshots: SnapshotWriter, background: Background) -> None:
        super().__init__(frontend)
        config, machine, replies = frontend.config, frontend.machine, self.replies
        self._snapshots = snapshots
        self.crdt = CrdtBackend(
            config, raft, machine, background.deltas, frontend.reads, replies, background.disk_space
        )
        self.members = MemberRequests(config, raft, machine, frontend.command_queue, replies)
        self.freshness = FreshnessRequests(raft, machine, frontend.connections, replies, frontend.read_waiters)
        backups = BackupRequests(raft, machine, snapshots, replies)
        self.proofs = ProofRequests(machine, replies)
        write_crdt = partial(self._serve_outside_log, self.crdt.write)
        self._special |= {
            OpCode.SNAPSHOT: for_operators(self._snapshot),
            OpCode.RECONFIG: self.members.reconfig,
            OpCode.CHANGE_MEMBERS: for_operators(self.members.change),
            OpCode.TRANSFER_LEADERSHIP: for_operators(self.members.transfer),
            OpCode.READ_SNAPSHOT: for_operators(backups.read_snapshot),
            OpCode.READ_LOG: for_operators(backups.read_log),
            OpCode.HISTORY: self.proofs.prove,
            OpCode.CRDT: partial(write_crdt, OpCode.CRDT),
            OpCode.FRESHNESS: self.freshness.check,
        }
        self.read_only = self._new_read_only(config, self._read_crdt, write_crdt)

    def saved(self) -> None:
        """Resume the requests that wait for this server's disk."""
        self.crdt.on_saved()

    def _serve_crdt(self, connection: Connection, op: int, xid: int, frame: bytes) -> bool:
        if not is_crdt_write(self._machine.tree, op, frame):
            return self._serve_write(connection, self._writes[op], xid, frame)
        self._connections.touch(connection)
        self._serve_outside_log(self.crdt.write, op, connection, xid, frame)
        return True

    def _plan_crdt_read(self, plan: Plan, connection: Connection, op: int, xid: int, frame: bytes) -> Local | bool:
        if not self.crdt.can_read():
            self.replies.send_away(connection, xid)
            return False
        if connection.pending and any(map(self.crdt.is_large, plan.paths)):
            return self._block(connection)  # only short answers wait behind a write
        return self.crdt.read(op)

    def _read_crdt(self, op: int, connection: Connection, xid: int, frame: bytes) -> None:
        if self.crdt.can_read():
            self.replies.answer_in_turn(connection, xid, self.crdt.read(op), frame)
        else:
            self.replies.send_away(connection, xid)

    def _find(self, path: str) -> Znode | None:
        """Return the znode that a client's watch was set on.

        The zxids of CRDT znodes do not tell whether the client has seen their last change. So it gets an
        event, and reads them again.
        """
        policies = self._machine.tree.policies
        if policies is None or not policies.is_crdt(path):
            return self._machine.znodes.get(path)
        znode = self.crdt.find(path)
        return znode and replace(znode, mzxid=_AFTER_ALL, pzxid=_AFTER_ALL)

    def _snapshot(self, connection: Connection, xid: int, frame: bytes) -> None:
        slot = self.replies.expect(connection, xid)

        def taken(log_id: LogId) -> None:
            self.replies.succeed(slot, SnapshotResponse(log_id.index, self._snapshots.size).encode())

        self._snapshots.request(taken)
