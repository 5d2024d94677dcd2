"""Checkpoints find a replica with a wrong state, and keep that state out of the snapshots.

1. From time to time, a writer marks one of its entries as a *checkpoint*.
2. Each replica encodes its state after that entry, and checks it by a replay (`_replay`). It stops if the check fails.
3. Each replica votes for its digest. The writer counts the votes, and publishes the verdict (`_votes`).
4. Each replica whose state differs from the verdict stops. A process that starts later checks the last verdict too.
5. If the writer has won and a snapshot is due, the writer saves its state from step 2 (`_snapshots`).

Commands wait only while the state is encoded in step 2.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final

import anyio

from coord_client._runtime.logs import log
from coord_client.recipes._common.signal import Signal
from coord_client.recipes.replicated._batches import NO_CHECKPOINT, Batch
from coord_client.recipes.replicated._formats import Encoded
from coord_client.recipes.replicated._machine import Machine, Program, Snapshot
from coord_client.recipes.replicated._replay import Replay
from coord_client.recipes.replicated._snapshots import ENTRY_OVERHEAD_BYTES, Snapshots
from coord_client.recipes.replicated._votes import Vote, Votes
from coord_protocol.errors import (
    CoordError,
    HistoryChanged,
    LockTimeout,
    ReplicaStopped,
    StateDiverged,
    UnsupportedState,
)

ENTRIES_BETWEEN: Final = 512
"""Entries between two checkpoints of a small state. A checkpoint costs as many requests as about seven entries.

A short log has a checkpoint whenever its length has doubled, so that an application's short tests find a wrong state.
"""

IDLE_ENTRIES_PER_SECOND: Final = 128
"""Entries that each second counts as, so that a state with few commands is checked too."""

ENTRIES_AFTER_SNAPSHOT: Final = 16
"""Small entries from a snapshot to the next checkpoint. Only a later verdict tests a new process's code."""

LOG_PER_STATE: Final = 8
"""Growth of the log between two checkpoints, as a multiple of the state's size. This limits their share of the time."""

IDLE_BYTES_PER_SECOND: Final = 32 * 1024
"""Growth that each second counts as."""

PATIENCE: Final = 5.0
"""Seconds that a writer waits for the votes on a small state."""

PATIENCE_PER_BYTE: Final = 1e-6
"""Further seconds for each byte of the state: about four times the duration of a check."""

KEPT_VOTES: Final = 16
"""Checkpoints by which a replica may be ahead of the verdicts, or behind them, and still compare its state."""


@dataclass(slots=True)
class Request:
    """A checkpoint that this replica has asked for."""

    forces_snapshot: bool
    is_saved: bool = False
    """Whether a snapshot has all entries up to the checkpoint. Valid only with `forces_snapshot`."""
    error: CoordError | None = None


@dataclass(frozen=True, slots=True)
class _Checkpoint:
    vote: Vote
    state: Encoded | UnsupportedState
    request: Request | None


class Checkpoints:
    """One replica's part in the checkpoints after the snapshot `base`."""

    def __init__(self, program: Program, base: Snapshot, votes: Votes, snapshots: Snapshots, changed: Signal) -> None:
        self._path = program.path
        self._replay = Replay(program, base)
        self._votes = votes
        self._snapshots = snapshots
        self._changed = changed
        self._position = base.position
        """Position of the last checkpoint."""
        self._cost = len(base.data)
        """Bytes that the last check had to process."""
        self._entries = self._log_bytes = 0
        """Growth of the log since the last checkpoint."""
        self._taken_at = anyio.current_time()
        self._unchecked: deque[_Checkpoint] = deque()
        self._has_work = Signal()
        self._own: deque[Vote] = deque(maxlen=KEPT_VOTES)
        self._verdicts: deque[Vote] = deque(maxlen=KEPT_VOTES)

    @property
    def has_request(self) -> bool:
        """Whether this replica has yet to count votes or to save a snapshot."""
        return any(checkpoint.request for checkpoint in self._unchecked)

    @property
    def _patience(self) -> float:
        return PATIENCE + PATIENCE_PER_BYTE * self._cost

    def propose(self, entry_bytes: int, *, is_forced: bool) -> int:
        """Return `Batch.follows` for this replica's next entry."""
        if is_forced:
            return self._position
        age = anyio.current_time() - self._taken_at
        is_decided = not self._own or any(verdict.batch == self._own[-1].batch for verdict in reversed(self._verdicts))
        if self._unchecked or (not is_decided and age < 2 * self._patience):
            return NO_CHECKPOINT
        growth = self._log_bytes + ENTRY_OVERHEAD_BYTES + entry_bytes + age * IDLE_BYTES_PER_SECOND
        entries = self._entries + 1 + age * IDLE_ENTRIES_PER_SECOND
        is_affordable = growth >= LOG_PER_STATE * (self._cost - ENTRY_OVERHEAD_BYTES)
        distance = ENTRIES_AFTER_SNAPSHOT if self._position == self._snapshots.position else ENTRIES_BETWEEN
        is_due = is_affordable and entries >= min(self._position, distance)
        return self._position if is_due or self._snapshots.is_due(entry_bytes) else NO_CHECKPOINT

    def count(self, position: int, batch: Batch, entry_bytes: int) -> bool:
        """Record an applied entry, and return whether it is a checkpoint. Of concurrent requests, the first counts."""
        self._replay.batches.append(batch)
        self._snapshots.count(entry_bytes)
        self._entries += 1
        self._log_bytes += ENTRY_OVERHEAD_BYTES + entry_bytes
        if batch.follows != self._position:
            return False
        self._position, self._entries, self._log_bytes = position, 0, 0
        return True

    async def check_start(self, machine: Machine, verdict: Vote) -> None:
        """Raise `StateDiverged` if a replica that catches up has another state than an earlier verdict."""
        if self._votes.version <= verdict.version and verdict.digest is not None:
            state = await self._encode(machine)
            self._compare(_vote_for(machine.position, verdict.batch, state), verdict)
            assert isinstance(state, Encoded)
            self._replay.accept(Snapshot(machine.position, state.data))

    async def take(self, machine: Machine, batch: Batch, request: Request | None) -> None:
        """Encode the state at a checkpoint. Apply no entry meanwhile. Raises `StateDiverged`."""
        state = await self._encode(machine)
        self._taken_at = anyio.current_time()
        self._own.append(_vote_for(machine.position, batch.id.hex(), state))
        self.compare()
        if len(self._unchecked) > 1 and self._unchecked[-1].request is None:
            self._unchecked.pop()  # this replica is too slow to check each checkpoint
        self._unchecked.append(_Checkpoint(self._own[-1], state, request))
        self._has_work.notify()

    def compare(self, *verdicts: Vote) -> None:
        """Raise `StateDiverged` if this replica had another state than these verdicts, or than earlier verdicts."""
        self._verdicts.extend(verdicts)
        by_batch = {verdict.batch: verdict for verdict in self._verdicts}
        for own in self._own:
            if own.batch in by_batch:
                self._compare(own, by_batch[own.batch])

    async def run(self) -> None:
        """Check and vote after each checkpoint. Raises `ReplicaStopped`."""
        while True:
            await self._has_work.wait_until(lambda: bool(self._unchecked))
            checkpoint = self._unchecked[0]
            request = checkpoint.request or Request(forces_snapshot=False)
            try:
                await self._check(checkpoint)
            except (ReplicaStopped, HistoryChanged):
                raise
            except LockTimeout:
                pass  # another replica saves a snapshot
            except CoordError as error:
                request.error = error
                self._snapshots.postpone()
                log.warning("%s: the log grows until a later snapshot succeeds: %s", self._path, error)
            self._unchecked.popleft()
            self._changed.notify()

    async def _check(self, checkpoint: _Checkpoint) -> None:
        vote, state, request = checkpoint.vote, checkpoint.state, checkpoint.request
        try:
            if isinstance(state, UnsupportedState):
                raise state
            await self._replay.check(vote.position, state)
        except UnsupportedState:
            # Each further replay is longer, so the checks must become rarer.
            self._cost = max(self._cost, len(self._replay.batches) * ENTRY_OVERHEAD_BYTES // LOG_PER_STATE)
            await self._votes.cast(vote._replace(digest=None))
            raise
        await self._votes.cast(vote)
        if self._snapshots.is_due():
            await self._snapshots.refresh()
        if request is None:
            return
        verdict = await self._votes.decide(self._patience)
        if verdict is None:
            return
        try:
            await self._votes.publish(verdict)
        finally:
            self.compare(verdict)
        if request.forces_snapshot or self._snapshots.is_due():
            await self._replay.check_snapshot(vote.position, state)
            snapshot = Snapshot(vote.position, state.data)
            await self._snapshots.save(snapshot, vote.batch, is_forced=request.forces_snapshot)
            request.is_saved = True

    async def _encode(self, machine: Machine) -> Encoded | UnsupportedState:
        try:
            state = await machine.encode(is_strict=False)
        except UnsupportedState as error:
            return error
        self._cost = len(state.data)
        return state

    def _compare(self, own: Vote, verdict: Vote) -> None:
        if verdict.digest is None:
            return  # no replica has written that data
        if field := "a value that cannot be stored" if own.digest is None else own.digest.difference(verdict.digest):
            raise StateDiverged(
                self._path,
                own.position,
                field,
                "the state that the other replicas have agreed on; run their release, or correct this program; to"
                " change the effect of earlier commands, stop all processes and start them with"
                f" `version={verdict.version + 1}`",
            )


def _vote_for(position: int, batch: str, state: Encoded | UnsupportedState) -> Vote:
    return Vote(position, batch, state.digest if isinstance(state, Encoded) else None)
