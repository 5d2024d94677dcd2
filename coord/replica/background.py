"""Tasks of a replica that are not urgent: they are done when one is due, and at least with each heartbeat. So
turns with few requests, which are the most frequent, stay cheap."""

from collections.abc import Callable
from typing import Final

from coord.backends.crdt.deltas import DeltaStore
from coord.backends.crdt.exchange import Exchange
from coord.config import ReplicaConfig
from coord.raft import MemberId, Raft
from coord.replica.events import DiskFull, Event
from coord.replica.integrity.disk_space import DiskSpace
from coord.replica.integrity.log_comparison import LogComparison
from coord.replica.integrity.state_comparison import StateComparison
from coord.replica.leadership.proposer import Proposer
from coord.replica.messages import (
    CompareLog,
    CompareState,
    Deltas,
    LogHashed,
    NoRoom,
    PeerMessage,
    ReplicaMessage,
    StateDiffers,
    StateDigested,
)
from coord.replica.restart import StateDiverged
from coord.replica.snapshots.disk_work import ReadLogHash
from coord.replica.snapshots.installer import SnapshotInstaller
from coord.tree.machine import Machine

PAUSE: Final = 0.005
"""Shortest time between two turns that do the tasks, in seconds. Leases end later by up to this time."""

LONG_PAUSE: Final = 0.04
"""Seconds after which a turn does the tasks although none of them is known to be due."""


class Background:
    def __init__(
        self,
        config: ReplicaConfig,
        raft: Raft,
        machine: Machine,
        installation: SnapshotInstaller,
        now: float,
        on_event: Callable[[Event], None],
        deltas: DeltaStore,
    ) -> None:
        self._raft = raft
        self._installation = installation
        self._on_event = on_event
        self.disk_space = DiskSpace(raft)
        self.comparison = StateComparison(raft, machine, now, config.compare_interval)
        self.log_comparison = LogComparison(raft, machine, now)
        self.deltas = deltas
        deltas.on_change = self._wake
        self.exchange = Exchange(raft, machine, deltas)
        self.due_at = now
        """Time from which a turn calls `run`."""
        self.next_deadline = now
        """Time at which there must be a turn that calls `run`, even without input."""
        self._rests_until = now
        """Earliest time of the next run; a lower bound for `due_at` and `next_deadline`."""

    def run(self, now: float, proposer: Proposer | None) -> tuple[list[bytes], list[tuple[MemberId, PeerMessage]]]:
        """Do the tasks. Return commands to propose, and messages for other members. Raises `StateDiverged`."""
        assert now >= self.due_at, "there is a pause between two runs"
        raft, disk_space, comparison = self._raft, self.disk_space, self.comparison
        self._installation.tick(now)
        messages = comparison.tick(now) + self.log_comparison.tick(now)
        if raft.leader is not None and disk_space.take_report(now):
            messages.append((raft.leader, NoRoom()))
        commands, exchanged = self.exchange.tick(now)
        messages += exchanged
        deadline = min(comparison.next_deadline(), disk_space.next_deadline(), self.exchange.next_deadline(now))
        if proposer is not None:
            full = disk_space.without_room(now)
            if bool(full) is not proposer.is_disk_full:
                proposer.is_disk_full = bool(full)
                self._on_event(DiskFull(full))
            if full and disk_space.take_warning(now):
                messages += [(member, NoRoom()) for member in raft.configuration.members if member != raft.member]
            commands += proposer.commands_due(now)
            if raft.can_propose:
                deadline = min(deadline, proposer.next_deadline(now))
        self._rests_until = now if comparison.is_freezing else now + PAUSE
        self.next_deadline = max(deadline, self._rests_until)
        self.due_at = now if comparison.is_freezing else min(self.next_deadline, now + LONG_PAUSE)
        return commands, messages

    def on_message(self, sender: MemberId, message: ReplicaMessage, now: float) -> None:
        """Handle a message about disks, comparisons or CRDT deltas. Raises `StateDiverged`."""
        comparison, log_comparison = self.comparison, self.log_comparison
        self.due_at = self._rests_until
        match message:
            case NoRoom():
                self.disk_space.on_report(sender, now)
            case CompareState(index):
                comparison.on_request(index)
            case StateDigested():
                comparison.on_digest(sender, message)
            case CompareLog(log_id):
                log_comparison.on_request(log_id)
            case LogHashed():
                log_comparison.on_hash(sender, message)
            case Deltas():
                self.exchange.on_message(sender, message)
                self._wake()
            case StateDiffers(index):
                if sender == self._raft.leader and index in (comparison.digested, log_comparison.hashed):
                    raise StateDiverged(index)
            case _:
                raise AssertionError(f"{type(message).__name__} is not for the background tasks")

    def take_work(self) -> list[ReadLogHash]:
        work, self.log_comparison.work = self.log_comparison.work, []
        return work

    def _wake(self) -> None:
        """Do the tasks after the shortest pause."""
        self.due_at = self.next_deadline = self._rests_until

    def hurry(self, now: float) -> None:
        """Do the tasks in the next turn, without a pause."""
        self.due_at = self.next_deadline = self._rests_until = now
