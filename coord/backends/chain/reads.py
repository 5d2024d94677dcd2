"""Reads of chain znodes, in the main process of a server and in each reader.

A read is always answered from the current tree. If a znode is dirty, the answer waits on its connection until the
change that it shows is stable. Waiting first and reading afterwards would starve the readers of a znode that is written
all the time.
"""

from functools import partial
from math import inf

from coord.frontend.connection import Connection, Local, Steps
from coord.frontend.connections import Connections
from coord.frontend.reads import paths_read
from coord.tree.machine import Machine
from coord_protocol.paths import is_valid_path, parent_of
from coord_protocol.requests import OpCode


class ChainReads:
    def __init__(self, machine: Machine, connections: Connections) -> None:
        self._machine = machine
        self._connections = connections
        self._gates = connections.gates
        self.lease_until = -inf
        """Time until which this server may answer reads without a quorum round."""
        self.is_disk_stalled = False
        """Whether this server's disk does not respond. The leader then stops sending entries, so a quorum round would
        not end."""

    @property
    def stable(self) -> int:
        """Highest index that is known to be stable."""
        return self._gates.stable

    def set_stable(self, index: int) -> None:
        """Record that an index is stable, and send the replies that have waited for it."""
        if index > self._gates.stable:
            self._connections.open_gates(index)

    def is_clean(self, now: float) -> bool:
        """Return whether this server has a lease, and no znode is dirty. A read then needs no other check."""
        return now < self.lease_until and self._machine.chain_index <= self._gates.stable

    def gated(self, answer: Local, op: int) -> Local:
        """Return `answer` with a reply that waits while it shows a dirty znode.

        Every read that is not answered at once needs this, also a plain read: its znode may join a chain subtree before
        the answer.
        """
        return partial(self._answer, answer, op)

    def hold_if_dirty(self, connection: Connection, path: str | None) -> None:
        """Hold back the next output of a connection until the present state of a znode is stable. If `path` is None,
        the state of all chain znodes must be stable."""
        index = self._machine.chain_index
        if index > self._gates.stable and path is not None:
            index = min(index, self._last_change(path))
        self._gates.close(connection, index)

    def _last_change(self, path: str) -> int:
        """Return an index after which no command has changed what a read of this znode shows."""
        znodes = self._machine.znodes
        if path not in znodes and not is_valid_path(path):
            return 0
        while path not in znodes:  # a delete has changed the pzxid of the nearest ancestor that is left
            path = parent_of(path)
        znode = znodes[path]
        return max(znode.mzxid, znode.pzxid, self._machine.acl_index)

    def _answer(self, answer: Local, op: int, connection: Connection, xid: int, frame: bytes) -> bytes | Steps:
        reply = answer(connection, xid, frame)
        if not isinstance(reply, bytes):
            return self._answer_in_steps(reply, op, connection, frame)
        self._hold_reply(connection, op, frame)
        return reply

    def _answer_in_steps(self, steps: Steps, op: int, connection: Connection, frame: bytes) -> Steps:
        reply = yield from steps
        self._hold_reply(connection, op, frame)  # only now: the reply shows the state at the last step
        return reply

    def _hold_reply(self, connection: Connection, op: int, frame: bytes) -> None:
        policies = self._machine.tree.policies
        if policies is None or self._machine.chain_index <= self._gates.stable:
            return
        paths = paths_read(op, frame)
        if any(map(policies.is_in_chain, paths)):
            is_of_one_znode = len(paths) == 1 and op != OpCode.GET_ALL_CHILDREN_NUMBER
            self.hold_if_dirty(connection, paths[0] if is_of_one_znode else None)
