"""Bugs that let memory, disk space, messages or turns grow beyond their limits, or that leave a request unanswered."""

import pytest

from coord.core.frontend.flow import output
from coord.core.frontend.turn.budget import Budget
from coord.core.frontend.turn.command_queue import CommandQueue
from coord.core.frontend.turn.read_index import ReadIndexWaiters
from coord.core.raft.log import Log
from coord.core.replica.leadership.proposer import Proposer
from coord.core.replica.snapshots.writer import SnapshotWriter
from coord.core.state.snapshots import FrozenState
from tests.sim.bugs.registry import bug
from tests.sim.generator.limits import scaled
from tests.sim.generator.swarm import with_limits
from tests.sim.scenarios import SNAPSHOTS, Scenario, scenario

_BULK = scenario("bulk bulk", 3.0, members=1, think=0.02, outstanding_bytes=8000, **SNAPSHOTS)
LONG_VALUES = Scenario(with_limits(_BULK.profile, scaled(128)), ())
BUSY = scenario("queue queue probe", 1.5, members=1, think=0.02)


@bug(LONG_VALUES, "memory is bounded", is_slow=True)
def leader_keeps_all_blocks(patch: pytest.MonkeyPatch) -> None:
    """The leader keeps each block in a list that no counter of the server includes."""
    accept = Proposer.accept

    def keeping(self: Proposer, block: bytes) -> None:
        vars(self).setdefault("kept", []).append(block)
        accept(self, block)

    patch.setattr(Proposer, "accept", keeping)


@bug(LONG_VALUES, "disk space is bounded")
def entries_are_also_stored_as_values(patch: pytest.MonkeyPatch) -> None:
    """Each write of the log stores several values that are never deleted."""
    take_values = Log.take_values

    def with_copies(self: Log, *arguments: float) -> dict[bytes, bytes] | None:
        copies = {b"x%d-%d" % (batch.first, copy): batch.data for batch in self.batches[-1:] for copy in range(8)}
        self.keep(copies, is_urgent=False)
        return take_values(self, *arguments)

    patch.setattr(Log, "take_values", with_copies)


@bug(LONG_VALUES.but(members=3), "the length of a message is bounded", is_slow=True)
def block_is_forwarded_many_times_in_one_frame(patch: pytest.MonkeyPatch) -> None:
    """A follower repeats each block a hundred times. The leader would drop the repetitions, but refuses the frame."""
    seal = CommandQueue.seal
    patch.setattr(CommandQueue, "seal", lambda self, now: seal(self, now) * 100)


@bug(BUSY.but(limits={"core.state.outcomes.STEP_BYTES": 1}), "the work of a turn is bounded")
def batch_is_applied_without_a_pause(patch: pytest.MonkeyPatch) -> None:
    """A turn applies a whole entry batch, however long that takes."""
    patch.setattr(Budget, "is_overspent", False)


@bug(BUSY.but(limits={"core.frontend.flow.output.MAX_CHUNKS": 1}), "the work of a turn is bounded")
def all_connections_are_served_in_one_turn(patch: pytest.MonkeyPatch) -> None:
    """A turn writes to each connection that has output."""
    take_replies = output.ClientOutput.take_replies

    def take_all(self: output.ClientOutput) -> object:
        with pytest.MonkeyPatch.context() as unlimited:
            unlimited.setattr(output, "MAX_CHUNKS", 1000)
            return take_replies(self)

    patch.setattr(output.ClientOutput, "take_replies", take_all)


@bug(BUSY.but(**SNAPSHOTS), "the work of a turn is bounded")
def snapshot_is_encoded_in_one_turn(patch: pytest.MonkeyPatch) -> None:
    """A turn encodes all pieces of a snapshot."""
    write_next_piece = SnapshotWriter._write_next_piece

    def all_pieces(self: SnapshotWriter, frozen: FrozenState) -> None:
        while self._frozen is not None:
            write_next_piece(self, frozen)

    patch.setattr(SnapshotWriter, "_write_next_piece", all_pieces)


@bug(scenario("probe", 1.0, members=1), "every request is answered or its connection closed")
def sync_is_never_answered(patch: pytest.MonkeyPatch) -> None:
    """A server answers pings, so that its client stays, but never releases a `sync`."""
    patch.setattr(ReadIndexWaiters, "confirm", lambda self, request, index: None)
