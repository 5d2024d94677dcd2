"""The changes of znodes that the committed log has made. Programs compare what their clients see with these changes.

A separate state machine applies the committed entry batches, and each write to its table of znodes is recorded. So the
changes depend neither on the servers' watches nor on the history that the servers keep for them.
"""

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from operator import attrgetter
from typing import Any, NamedTuple
from unittest.mock import ANY

from coord.core.raft.types import EntryBatch
from coord.core.state.log.commands import batch_data, decode_batch
from coord.core.state.machine import Machine
from coord.core.state.outcomes import MultiFailed, Outcome
from coord.core.state.znodes.watches import Watches
from coord.core.state.znodes.znode import Znode
from coord.testing.sim.violation import Violation
from coord_protocol.errors import Code
from coord_protocol.records import EventType
from tests.sim.faults.kinds import NEXT_FEATURE_LEVEL


class Change(NamedTuple):
    """A create, a write of data, a delete, or a write of an ACL, which has the type NONE."""

    zxid: int
    type: EventType
    path: str
    znode: Znode
    """The znode directly after the change; for a delete, the znode before the change."""


class Stamp(NamedTuple):
    """The cluster's time in the entry batch that begins at `zxid`."""

    zxid: int
    ms: int


class _RecordedZnodes(dict[str, Znode]):
    """A table of znodes that records its changes."""

    def __init__(self, znodes: dict[str, Znode]) -> None:
        super().__init__(znodes)
        self.recorded: list[tuple[EventType, str, Znode]] = []

    def __setitem__(self, path: str, znode: Znode) -> None:
        old = self.get(path)
        if old is None:
            self.recorded.append((EventType.CREATED, path, znode))
        elif (old.mzxid, old.version) != (znode.mzxid, znode.version):
            self.recorded.append((EventType.DATA_CHANGED, path, znode))
        elif old.aversion != znode.aversion:
            self.recorded.append((EventType.NONE, path, znode))
        super().__setitem__(path, znode)

    def pop(self, path: str, *default: Any) -> Any:
        self.recorded.append((EventType.DELETED, path, self[path]))
        return super().pop(path, *default)


class Committed:
    """All committed changes of one cluster. They are derived only when a program asks for them."""

    def __init__(self, batches: Sequence[EntryBatch], machine: Machine | None = None) -> None:
        """`batches` grows during the run. `machine` is the initial state of a restored cluster, and is changed."""
        self._batches = batches
        self._applied = 0
        """Number of entry batches that `_machine` has applied."""
        self._machine = machine or Machine(Watches(), NEXT_FEATURE_LEVEL)
        self._znodes = self._machine.znodes = _RecordedZnodes(self._machine.znodes)
        self._machine.tree.replace_znodes(self._znodes)
        self._machine.indexes.finish_loading()
        self._changes: list[Change] = []
        self._stamps = [Stamp(0, 0)]
        self._jump = 0
        """Index in `_stamps` of the latest jump of the cluster's time."""
        self.beginning: int = self._machine.applied_index
        """Zxid of the cluster's initial state."""
        self.initial: Mapping[str, Znode] = dict(self._znodes)
        """Znodes of the cluster's initial state."""

    def changes(self) -> Sequence[Change]:
        """Return all changes until now, in their order."""
        for batch in self._batches[self._applied :]:
            self._applied += 1
            if batch.data and not batch.is_configuration:
                head = decode_batch(batch)
                self._add_stamp(batch, head.time_ms, is_jump=head.is_jump)
                # First the head alone, which ends sessions and leases. These changes stay if the first command fails.
                data = batch_data(head.clock_ms, head.time_ms, [], is_jump=head.is_jump)
                self._machine.apply(EntryBatch(batch.first, 0, batch.term, data), ANY, _ignore)
                self._on_outcome(batch.first, None)
            self._machine.apply(batch, ANY, self._on_outcome)  # `ANY` equals the origin of each command
            self._on_outcome(batch.first, None)
        return self._changes

    def _add_stamp(self, batch: EntryBatch, ms: int, *, is_jump: bool) -> None:
        if is_jump:
            self._jump = len(self._stamps)
        elif ms < self._stamps[-1].ms:
            raise Violation("times decrease only at a jump", f"{batch.first} has {ms}, after {self._stamps[-1]}")
        self._stamps.append(Stamp(batch.first, ms))

    def stamps(self) -> Sequence[Stamp]:
        """Return the times from the latest jump on. Without a jump, the first item has only zeros."""
        self.changes()
        return self._stamps[self._jump :]

    def time_of(self, zxid: int) -> int:
        """Return the cluster's time at the zxid of a change."""
        return self._stamps[bisect_right(self._stamps, zxid, key=attrgetter("zxid")) - 1].ms

    def _on_outcome(self, zxid: int, outcome: Outcome) -> None:
        if not isinstance(outcome, Code | MultiFailed):  # a refused multi has written znodes, and then restored them
            self._changes += [Change(zxid, *change) for change in self._znodes.recorded]
        self._znodes.recorded.clear()


def _ignore(zxid: int, outcome: Outcome) -> None:
    """Do nothing: the head of an entry batch has no commands."""
