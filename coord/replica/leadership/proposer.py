"""Collect blocks of commands into entry batches and put timestamps on them. Run the leader's periodic tasks.

A proposer is created when the leader has applied the no-op entry of its term. From then on its state machine contains
everything that earlier leaders committed, so it knows the lease clock and the last command of every member. The
proposer is dropped, with all its state, when leadership ends.

The lease clock advances with the local monotonic clock, but by at most `max_clock_step` between two calls of
`advance_time`. A leader process that was stopped, or a leader that was partitioned, therefore never advances the clock
by more than `max_clock_step` at once. So leases do not expire because of time in which clients could not renew them.

The blocks of a turn are proposed at the end of that turn, without waiting for earlier entry batches. A wait would add
up to a round trip to each write. Group commit happens at each member's disk instead (`coord.storage.disk`).
"""

from collections.abc import Collection
from math import inf

from coord.config import MAX_BATCH_BYTES, ReplicaConfig
from coord.raft import Raft
from coord.replica.leadership.expiry import Expiry
from coord.replica.leadership.membership_changes import ChangeGuard, MembershipChanges
from coord.replica.leadership.state_limit import StateLimit
from coord.replica.leadership.upgrades import Upgrades
from coord.replica.snapshots.writer import SnapshotWriter
from coord.tree import commands
from coord.tree.machine import Machine


class Proposer:
    """The leader's queue of commands, and its lease clock. A proposer exists for one term."""

    def __init__(
        self, config: ReplicaConfig, raft: Raft, machine: Machine, snapshots: SnapshotWriter, now: float
    ) -> None:
        self._max_step = config.max_clock_step
        self._raft = raft
        assert raft.is_leader, "only a leader proposes"
        self._machine = machine
        self._changes = MembershipChanges(config, raft, machine, snapshots)
        self._upgrades = Upgrades(raft, machine)
        self._state_limit = StateLimit(machine, config.max_state_bytes)
        self._expiry = Expiry(machine, now, config.prune_interval)
        self._clock = machine.clock_ms / 1000
        """Lease clock in seconds."""
        self._advanced_at = now
        """Time of the last call of `advance_time`, by the local clock."""
        self._blocks: list[tuple[bytes, int]] = []
        """Accepted blocks that are not proposed yet, each with its number of commands."""
        self.is_disk_full = False
        """Whether to refuse commands that need space (`coord.replica.integrity.disk_space`)."""
        self._last_taken = {member: (origin.incarnation, origin.last_seq) for member, origin in machine.origins.items()}
        """Incarnation and sequence number of the last accepted command, by member."""
        self._is_lease_due = False
        """Whether a lease has expired by the lease clock, so that an entry must be proposed even without commands."""
        self._clock_in_flight = machine.clock_ms
        """Lease clock of the newest proposal, in milliseconds. A lease that expires before that time needs no further
        entry."""

    def advance_time(self, now: float) -> None:
        """Advance the lease clock by the time since the last call, but by at most `max_clock_step`."""
        if now > self._advanced_at:
            self._clock += min(now - self._advanced_at, self._max_step)
        self._advanced_at = now

    def commands_due(self, now: float, guard: ChangeGuard) -> list[bytes]:
        """Run the periodic tasks, and return the commands that they need."""
        self._is_lease_due = self._lease_deadline(now) <= now
        found = (
            self._changes.tick(now, guard),
            self._upgrades.tick(),
            self._state_limit.tick(),
            self._expiry.tick(now, int(self._clock * 1000)),
        )
        return [command for command in found if command is not None]

    def next_deadline(self, now: float) -> float:
        """Return the time of the next turn in which this leader has something to propose without any input."""
        return min(self._lease_deadline(now), self._expiry.next_deadline())

    def _lease_deadline(self, now: float) -> float:
        """Return the time at which an entry is needed so that a lease ends on time."""
        ends_ms = self._machine.leases.next_deadline_ms
        if ends_ms is None or self._machine.clock_ms <= ends_ms < self._clock_in_flight:
            return inf  # nothing can expire, or an entry that is already proposed will end it
        return now + max(0.0, (ends_ms + 1) / 1000 - self._clock)

    def forget_removed_members(self, members: Collection[int]) -> None:
        """Forget all members that are not in `members`. If a removed member returns with an empty directory, its
        sequence numbers start at 1 again."""
        self._last_taken = {member: last for member, last in self._last_taken.items() if member in members}

    def accept(self, block: bytes) -> None:
        """Accept a block if it continues the sequence of its member. Drop repeated blocks and blocks after a gap."""
        member, incarnation, first, count = commands.block_head(block)
        assert count, "a block has at least one command"
        known_incarnation, last = self._last_taken.get(member, (0, 0))
        if incarnation > known_incarnation:
            last = 0
        if incarnation < known_incarnation or first != last + 1:
            return
        self._last_taken[member] = (incarnation, first + count - 1)
        if self.is_disk_full:
            block = commands.without_growth(block)
        self._blocks.append((block, count))

    def propose(self, now: float, wall_ms: int) -> None:
        """Propose all accepted blocks, in entry batches of bounded size. Without blocks, propose an empty batch if a
        lease is due. The blocks wait during a leadership transfer."""
        if not (self._blocks or self._is_lease_due) or not self._raft.can_propose:
            return
        self._is_lease_due = False
        self._clock_in_flight = clock_ms = int(self._clock * 1000)
        if not self._blocks:
            self._raft.propose(commands.batch_data(clock_ms, wall_ms, []), 1, now)
            return
        batch: list[bytes] = []
        size = count = 0
        for block, commands_in_it in self._blocks:
            if batch and size + len(block) > MAX_BATCH_BYTES:
                self._raft.propose(commands.batch_data(clock_ms, wall_ms, batch), count, now)
                batch, size, count = [], 0, 0
            batch.append(block)
            size += len(block)
            count += commands_in_it
        assert count >= len(batch), "an entry batch has an index for each command"
        self._raft.propose(commands.batch_data(clock_ms, wall_ms, batch), count, now)
        self._blocks = []
