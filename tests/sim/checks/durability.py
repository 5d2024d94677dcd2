"""Model of the data that one member's disk has confirmed, and that recovery must find.

The model is built from the completed writes. A disk holds an entry batch if the batch is in its log, or if a confirmed
snapshot covers it. While a write that removes data is in progress, the removed data may or may not be on the disk.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from math import inf

from coord.core.raft import Persist
from coord.core.raft.stored import Stored
from coord.core.raft.types import BEGINNING, EntryBatch, HardState, Index, Integrity, LogId, MemberId
from coord.testing.sim.violation import Violation


@dataclass(slots=True)
class Durable:
    member: MemberId
    hard_state: HardState = field(default_factory=lambda: Stored.nothing().hard_state)
    batches: list[EntryBatch] = field(default_factory=list)
    """The log. Entry batches are kept here when its start is compacted."""

    start: LogId = BEGINNING
    """Position that the log follows. Older snapshots cannot be used for recovery."""

    snapshots: list[LogId] = field(default_factory=list)
    """Confirmed snapshots that are kept, oldest first."""

    integrity: Integrity = Integrity.INTACT

    doubtful_from: float = inf
    """While a truncation or restart is in progress: entries from this index on may already be gone."""

    @property
    def snapshot(self) -> LogId:
        """Newest snapshot, or BEGINNING."""
        return self.snapshots[-1] if self.snapshots else BEGINNING

    @property
    def end(self) -> Index:
        """Index of the last entry."""
        return self.batches[-1].last if self.batches else self.start.index

    @property
    def stored(self) -> Stored:
        """State that recovery would find if no write is in progress."""
        return Stored(self.hard_state, self.batches, self.start, self.snapshot, integrity=self.integrity)

    def copy(self) -> Durable:
        """Return a copy of the model, for a copy of the disk."""
        return replace(self, batches=list(self.batches), snapshots=list(self.snapshots), doubtful_from=inf)

    # Writes.

    def begin(self, persist: Persist) -> None:
        """Record that a write has started."""
        if persist.truncate_from is not None:
            self.doubtful_from = min(self.doubtful_from, persist.truncate_from)
        if persist.restart_at is not None:
            if persist.restart_at not in self.snapshots:
                raise Violation(
                    "a log begins anew only at a durable snapshot",
                    f"member {self.member} restarts its log at {persist.restart_at}, and has {self.snapshots}",
                )
            self.doubtful_from = 0

    def confirm(self, persist: Persist) -> None:
        """Record that a write is complete."""
        self.doubtful_from = inf
        if persist.hard_state is not None:
            self.hard_state = persist.hard_state
        if persist.restart_at is not None:
            self.batches, self.start = [], persist.restart_at
        if persist.truncate_from is not None:
            while self.batches and self.batches[-1].first >= persist.truncate_from:
                self.batches.pop()
        self.batches += persist.batches
        if persist.integrity is not None:
            self.integrity = persist.integrity

    def confirm_snapshot(self, log_id: LogId, keeps_from: LogId) -> None:
        """Record that the snapshot at `log_id` has its final name, and that snapshots older than `keeps_from` are
        deleted."""
        kept = {one.index: one for one in (*self.snapshots, log_id) if one.index >= keeps_from.index}
        self.snapshots = [kept[index] for index in sorted(kept)]

    def drop_snapshot(self, newest: Index) -> bool:
        """Return whether the member can recover without the snapshot at `newest`, from an older one and the log after
        it.

        If so, the model treats the snapshot as lost.
        """
        rest = [log_id for log_id in self.snapshots if log_id.index != newest]
        if not rest or rest[-1].index < self.start.index or not self.doubtful_from:
            return False
        self.snapshots = rest
        return True

    # Recovery.

    def check_recovery(self, found: Stored) -> None:
        """Check that recovery has found everything that was confirmed."""
        member, batches = self.member, {batch.first: batch for batch in found.batches}
        for batch in self.batches:
            if (
                batch.first < self.doubtful_from
                and batches.get(batch.first) != batch
                and batch.last > found.snapshot.index
            ):
                raise Violation(
                    "recovery loses nothing durable",
                    f"member {member} had {_ends(self.stored)}, recovered a snapshot of {found.snapshot}"
                    f" and {_ends(found)}",
                )
        if found.snapshot.index < self.snapshot.index:
            raise Violation(
                "a snapshot is replaced only by a newer one",
                f"member {member} had a snapshot of {self.snapshot}, recovered one of {found.snapshot}",
            )
        ours, theirs = self.hard_state, found.hard_state
        if theirs.term < ours.term or (theirs.term == ours.term and ours.voted_for not in (None, theirs.voted_for)):
            raise Violation("term and vote survive", f"member {member} had {ours} on disk, recovered {theirs}")

    def recovered(self, found: Stored) -> Durable:
        """Return the model for the restarted process."""
        older = [log_id for log_id in self.snapshots if log_id.index < found.snapshot.index]
        newest = [found.snapshot] if found.snapshot != BEGINNING else []
        batches = list(found.batches)
        return Durable(self.member, found.hard_state, batches, found.start, older + newest, found.integrity)


class Disks(Mapping[MemberId, Stored]):
    """View of what each member would recover. It is checked in every turn, and most turns need only one member."""

    def __init__(self, models: Mapping[MemberId, Durable]) -> None:
        self._models = models

    def __getitem__(self, member: MemberId) -> Stored:
        return self._models[member].stored

    def __iter__(self) -> Iterator[MemberId]:
        return iter(self._models)

    def __len__(self) -> int:
        return len(self._models)


def check_safe(member: MemberId, found: Stored, safe: Stored) -> None:
    """Check that the recovered data would survive another power failure, after which the disk holds `safe`.

    Only log entries that were compacted may reappear.
    """
    batches = [batch for batch in safe.batches if batch.first > found.start.index]
    if (safe.hard_state, safe.snapshot, batches) != (found.hard_state, found.snapshot, found.batches):
        raise Violation(
            "recovered data is durable",
            f"member {member} recovered {found.hard_state}, a snapshot of {found.snapshot} and {_ends(found)};"
            f" its disk holds only {safe.hard_state}, a snapshot of {safe.snapshot} and {_ends(safe)}",
        )


def _ends(stored: Stored) -> str:
    last = f" to {stored.batches[-1].last} of term {stored.batches[-1].term}" if stored.batches else ", empty"
    return f"a log from {stored.start.index}{last}"
