"""Comparison of the members' states: finds members whose memory, or whose software, has changed data.

Every few minutes the leader names a log index that is not applied yet. Each member computes a digest of its state at
that index, in steps of a millisecond, and sends it to the leader. Members whose digest differs from that of the
majority are told. They start again, without their data, and restore the state from the others.
"""

from math import inf
from typing import Final

from coord.raft import Index, MemberId, Raft
from coord.replica.integrity.digests import decide
from coord.replica.messages import CompareState, PeerMessage, StateDigested
from coord.tree.machine import Machine
from coord.tree.snapshots import Frozen

ROWS: Final = 500
"""Number of leases and znodes that are added to the digest in one turn: a millisecond of work."""

PAUSE: Final = 0.005
"""Seconds between two such turns."""


class StateComparison:
    def __init__(self, raft: Raft, machine: Machine, now: float, interval: float) -> None:
        """`interval`: seconds between two comparisons."""
        self._raft = raft
        self._machine = machine
        self._interval = interval
        self._compare_at = now + interval
        """Time at which this leader starts the next comparison."""
        self._target = Index(0)
        """Index at which the state is compared: the end of the first entry batch that ends at the requested index or
        later."""
        self._is_waiting = False
        """Whether that batch is not applied yet."""
        self._frozen: Frozen | None = None
        self.is_freezing = False
        """Whether the state is being copied. No entry batch may be applied meanwhile."""
        self.digested = Index(0)
        """Index for which this member has sent a digest."""
        self._digests: dict[MemberId, bytes] = {}
        """Digests of the state at `_target` that this leader has received."""
        self._step_at = inf
        self._messages: list[tuple[MemberId, PeerMessage]] = []

    def next_deadline(self) -> float:
        return min(self._step_at, self._compare_at if self._raft.is_leader else inf)

    def tick(self, now: float) -> list[tuple[MemberId, PeerMessage]]:
        """Do the next step. Return messages for other members. Raises `StateDiverged`."""
        if self._frozen is not None and now >= self._step_at:
            self._step_at = now if self.is_freezing else now + PAUSE
            self._go_on(self._frozen)
        elif self._raft.is_leader and now >= self._compare_at:
            self._compare_at = now + self._interval
            self._begin()
        messages, self._messages = self._messages, []
        return messages

    def _begin(self) -> None:
        """Ask all members to compare the state after the next entry batch."""
        assert self._raft.is_leader, "the leader names the index"
        index = Index(self._raft.last_index + 1)
        self.on_request(index)
        others = [member for member in self._raft.configuration.members if member != self._raft.member]
        self._messages += [(member, CompareState(index)) for member in others]

    def on_request(self, index: Index) -> None:
        """Handle the leader's request to compare the state at `index`."""
        if index > self._machine.applied_index and self._frozen is None:
            self._target, self._is_waiting = index, True
            self._digests = {}

    def on_applied(self, index: Index, now: float) -> bool:
        """Begin the digest if this is the index to compare. Return whether no more entries may be applied now."""
        if not self._is_waiting or index < self._target:
            return False
        assert self._frozen is None, "one state is compared at a time"
        self._target, self._is_waiting = index, False
        self._frozen = Frozen(self._machine)
        self.is_freezing = True
        self._step_at = now
        return True

    def _go_on(self, frozen: Frozen) -> None:
        if self.is_freezing:
            frozen.copy_some()
            self.is_freezing = not frozen.is_whole
            return
        digest = frozen.digest_some(ROWS)
        if digest is None:
            return
        self.cancel()
        self.digested = self._target
        answer = StateDigested(self._target, digest)
        if self._raft.is_leader:
            self.on_digest(self._raft.member, answer)
        elif self._raft.leader is not None:
            self._messages.append((self._raft.leader, answer))

    def on_digest(self, member: MemberId, answer: StateDigested) -> None:
        """Compare the digest with those of the others. Raises `StateDiverged` if it is this leader that differs."""
        if answer.index != self._target or not self._raft.is_leader:
            return
        self._digests[member] = answer.digest
        self._messages += decide(self._raft, self._digests, answer.index)

    def cancel(self) -> None:
        """Forget the state that is being compared: a snapshot has replaced it."""
        self._frozen, self.is_freezing, self._is_waiting, self._step_at = None, False, False, inf
