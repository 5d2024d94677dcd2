"""Decides when reads of chain znodes are answered, and which output waits.

A read is always answered from the current tree. If a znode is dirty, the reply waits on its connection until the change
that it shows is stable. Waiting first and reading afterwards would starve the clients that read a znode which is
written all the time.
"""

from math import inf

from coord.core.frontend.operations import Operation
from coord.core.frontend.subtrees.backend import Backend, ReadPlan
from coord.core.frontend.subtrees.gates import NO_GATE, OutputBarrier
from coord.core.frontend.subtrees.router import LONG_READ_BYTES
from coord.core.frontend.subtrees.view import TreeView
from coord.core.frontend.turn.clock import TurnClock
from coord.core.state.machine import Machine
from coord_protocol.paths import is_valid_path, parent_of


class ChainBackend(Backend, OutputBarrier):
    """The read lease and the stable index of this server. `ChainMember` sets them."""

    has_own_data = False

    def __init__(self, machine: Machine, clock: TurnClock) -> None:
        self._machine = machine
        self._clock = clock
        self.view = TreeView(machine)
        self.stable_index = 0
        self.lease_until = -inf
        """Expiry of this server's read lease. Until then, it may answer reads without a quorum round."""
        self.is_disk_stalled = False
        """Whether this server's disk does not respond, and the leader has therefore stopped sending entries to this
        server. A quorum round would not end."""

    def mark_stable(self, index: int) -> None:
        """Record that an index is stable. At the end of the turn, the frontend sends the output that has waited."""
        self.stable_index = max(self.stable_index, index)

    def reads_like_plain_tree(self) -> bool:
        """Return whether this server has a read lease, and no znode is dirty. Without this shortcut, a pipelined read
        takes 55 % longer."""
        return self._clock.now < self.lease_until and self._machine.chain_index <= self.stable_index

    def plan_read(self) -> ReadPlan:
        if self._clock.now < self.lease_until:
            return ReadPlan.NOW
        return ReadPlan.ELSEWHERE if self.is_disk_stalled else ReadPlan.AFTER_QUORUM_ROUND

    # Gates

    def gate_for_write(self, zxid: int) -> int:
        return zxid if self._machine.indexes.touches_chain else NO_GATE

    def gate_for_event(self, path: str, zxid: int) -> int:
        if not self._is_in_chain(path):
            return NO_GATE
        # An entry that changes nothing can wake a consumer. The chain does not pass that entry on.
        return zxid if self._machine.indexes.touches_chain else min(zxid, self._machine.chain_index)

    def gate_for_read(self, operation: Operation, frame: bytes) -> int:
        if self._machine.chain_index <= self.stable_index:
            return NO_GATE
        if len(frame) > LONG_READ_BYTES:  # waiting for the chain is cheaper than a look at thousands of paths
            return self._machine.chain_index

        # A read of one znode waits for that znode's last change. Wider reads wait for the last chain write.
        paths = list(operation.paths(frame))
        if operation.shows_other_subtrees:
            return self._machine.chain_index if any(map(self._overlaps_chain, paths)) else NO_GATE
        if len(paths) == 1 and not operation.shows_descendants:
            return self.gate_for_znode(paths[0])
        return self._machine.chain_index if any(map(self._is_in_chain, paths)) else NO_GATE

    def gate_for_znode(self, path: str) -> int:
        if self._machine.chain_index <= self.stable_index or not self._is_in_chain(path):
            return NO_GATE
        return min(self._machine.chain_index, self._last_change(path))

    def _is_in_chain(self, path: str) -> bool:
        policies = self._machine.indexes.policies
        return policies is not None and policies.is_in_chain(path)

    def _overlaps_chain(self, path: str) -> bool:
        policies = self._machine.indexes.policies
        return policies is not None and policies.overlaps_chain(path)

    def _last_change(self, path: str) -> int:
        """Return an index after which no command has changed what a read of this znode shows."""
        znodes = self._machine.znodes
        if path not in znodes and not is_valid_path(path):
            return NO_GATE
        while path not in znodes:  # a delete has changed the pzxid of the nearest ancestor that is left
            path = parent_of(path)
        znode = znodes[path]
        return max(znode.mzxid, znode.pzxid, self._machine.acl_index)
