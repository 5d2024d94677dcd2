"""The driver's `Disk` in virtual time: it accepts writes, makes them durable in order, and answers later.

In production, one thread writes the log and another thread writes snapshots. `VirtualDisk` and `SnapshotThread` stand
for these two threads, and their work overlaps in virtual time.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from coord.core.raft import Persist
from coord.core.replica.disk_requests import (
    BeginSnapshot,
    CutLog,
    DiskRequest,
    EndSnapshot,
    HistoryAnswer,
    ProofRead,
    ReadProof,
    SnapshotAnswer,
    WriteHistory,
    WritePiece,
    WriteReceived,
)
from coord.core.replica.inputs import Persisted
from coord.server.storage.errors import DiskFailed
from coord.server.storage.hash_chain import LogSummary
from coord.server.storage.history_files import HISTORY_NAME
from coord.server.storage.snapshot_files import SNAPSHOTS_NAME
from coord.server.storage.store import Store
from coord.testing.sim.observer import ProcessObserver
from coord.testing.sim.servers.disk import VirtualFiles
from coord.testing.sim.servers.turns import TurnLoop

SNAPSHOT_POINTS: Final[dict[type, str]] = {
    BeginSnapshot: "snapshot piece",
    WritePiece: "snapshot piece",
    WriteReceived: "snapshot piece",
    EndSnapshot: "snapshot naming",
}
"""Name of the kill point after each kind of disk request. At that point, the store has made the calls for it,
and the calls have not reached the disk."""

UNSYNCED_SHARE: Final = 0.05
"""Duration of a read or write without a sync, as a fraction of the duration of a sync."""

type RunGuarded = Callable[[Callable[[], None]], None]
"""Runs a step outside of a turn, and ends the process if the step raises `Killed` or `DiskFailed`."""


def _mean_delay(loop: TurnLoop, files: VirtualFiles) -> float:
    """Return the average seconds that a write with its sync takes at present."""
    return loop.environment.hardware.disk if files.faults.delay is None else files.faults.delay


def _draw_delay(loop: TurnLoop, files: VirtualFiles) -> float:
    """Return the seconds that the next write with its sync takes."""
    return _mean_delay(loop, files) * (0.5 + loop.environment.rng.random())


class VirtualDisk:
    """Disk that writes one batch to the log at a time. Writes that arrive in the meantime form the next batch."""

    def __init__(
        self,
        loop: TurnLoop,
        store: Store,
        files: VirtualFiles,
        run_guarded: RunGuarded,
        observer: ProcessObserver | None,
    ) -> None:
        self.store = store
        self.files = files
        self._loop = loop
        self._timeline = loop.environment.timeline
        self._run_guarded = run_guarded
        self._observer = observer
        self._queue: list[Persist | BeginSnapshot] = []
        """Log writes and snapshot starts, in order. A snapshot needs the log's hashes at the time when it starts."""

        self._in_progress: list[Persist] = []
        """Writes of the batch that the disk is working on; empty while the disk is idle."""

        self._snapshots = SnapshotThread(loop, store, files, run_guarded, observer)

    def submit(self, persist: Persist | None) -> None:
        self._loop.kill_point("submit")
        if persist is None:
            return
        self._queue.append(persist)
        if not self._in_progress:
            self._begin()

    def work(self, items: Sequence[DiskRequest]) -> None:
        """Execute the work on the log at once, and pass the work on snapshot files to the snapshot thread."""
        loop = self._loop
        if self._observer is not None:
            self._observer.on_disk_requests(items)
        for item in items:
            if isinstance(item, CutLog):
                self.store.cut_log(item.before)
                self._timeline.after(_mean_delay(loop, self.files), self._finish_cut)
                loop.kill_point("cut")
                continue
            if isinstance(item, ReadProof):
                loop.deliver(ProofRead(item, self.store.prove(item)))
                continue

            self._snapshots.submit(item)
            if isinstance(item, BeginSnapshot):
                self._queue.append(item)
                if len(self._queue) == 1:  # no write is queued before the snapshot, so its hashes are known
                    self._pass_summaries()

    def _finish_cut(self) -> None:
        """Let the deletions of old log files reach the disk. During a write, they wait for that write's sync."""
        if not self._loop.has_ended and not self._in_progress:
            self.files.settle()

    def _pass_summaries(self) -> None:
        """Pass the log's hashes to the snapshots at the head of the queue, before later writes change the log."""
        while self._queue and isinstance(self._queue[0], BeginSnapshot):
            begin = self._queue.pop(0)
            assert isinstance(begin, BeginSnapshot)
            summary = self.store.summary_at(begin.log_id)
            assert summary is not None, "the log has all entries of a snapshot before the snapshot begins"
            self._snapshots.add_summary(summary)

    def adopt_cluster(self, cluster_id: int) -> None:
        """Store the cluster id, without waiting for the disk.

        The id reaches the disk with the next write. After an earlier crash, the disk may have a part of it, or nothing.
        """
        self.store.adopt_cluster(cluster_id)

    def close(self) -> None:
        """Complete all writes that were submitted, and mark the log as complete."""
        self.files.settle()
        if self._observer is not None:
            self._observer.on_durable(self._in_progress)

        rest = [item for item in self._queue if isinstance(item, Persist)]
        if rest:
            self._write(rest)
        self.store.close()
        self.files.settle()
        if self._observer is not None:
            self._observer.on_durable(rest)

    def _write(self, persists: list[Persist]) -> None:
        if self._observer is not None:
            self._observer.on_write(persists)
        self.store.write(persists)

    def _begin(self) -> None:
        """Start to write the queued writes, up to the start of the next snapshot, as one batch."""
        while self._queue and isinstance(self._queue[0], Persist):
            persist = self._queue.pop(0)
            assert isinstance(persist, Persist)
            self._in_progress.append(persist)
        try:
            self._write(self._in_progress)
        except DiskFailed:
            self.files.settle()  # the disk has answered with an error, so no calls are pending any more
            raise
        self._pass_summaries()
        self._loop.kill_point("writing")
        self._timeline.after(_draw_delay(self._loop, self.files), self._finish)

    def _finish(self) -> None:
        if self._loop.has_ended:
            return
        self.files.settle()
        done = self._in_progress
        self._in_progress = []
        self._loop.environment.trace.record(self._timeline.now, "durable", self._loop.member, done[-1].token)
        if self._observer is not None:
            self._observer.on_durable(done)
        self._loop.deliver(Persisted(done[-1].token))
        if self._queue:
            self._run_guarded(self._begin)


class SnapshotThread:
    """Executes one disk request at a time."""

    def __init__(
        self,
        loop: TurnLoop,
        store: Store,
        files: VirtualFiles,
        run_guarded: RunGuarded,
        observer: ProcessObserver | None,
    ) -> None:
        """`files` is the data directory."""
        self._loop = loop
        self._store = store
        self._files = files
        self._directories = [files.subdirectory(SNAPSHOTS_NAME), files.subdirectory(HISTORY_NAME)]
        self._run_guarded = run_guarded
        self._observer = observer
        self._queue: deque[DiskRequest] = deque()
        self._summaries: deque[LogSummary] = deque()
        """Hashes of the log, for the snapshots in the queue that have not started."""

        self._is_busy = False

    def submit(self, item: DiskRequest) -> None:
        self._queue.append(item)
        self._begin_if_ready()

    def add_summary(self, summary: LogSummary) -> None:
        """Pass the hashes that the next waiting snapshot needs, so that it can start."""
        self._summaries.append(summary)
        self._begin_if_ready()

    def _begin_if_ready(self) -> None:
        """Begin the next item if the thread is idle. The start of a snapshot also waits for the log's hashes."""
        if self._is_busy or not self._queue:
            return
        waits_for_summary = isinstance(self._queue[0], BeginSnapshot) and not self._summaries
        if not waits_for_summary:
            self._begin()

    def _begin(self) -> None:
        item = self._queue.popleft()
        summary = self._summaries.popleft() if isinstance(item, BeginSnapshot) else None
        self._is_busy = True
        try:
            answer = self._store.carry_out(item, summary)
        except DiskFailed:
            self._settle()  # the disk has answered with an error, so no calls are pending any more
            raise

        point = SNAPSHOT_POINTS.get(type(item))
        if point is not None:
            self._loop.kill_point(point)

        # The calls reach the disk, and the answer is delivered, only after the simulated duration.
        seconds = _draw_delay(self._loop, self._files)
        if not isinstance(item, EndSnapshot | WriteHistory):
            seconds *= UNSYNCED_SHARE
        self._loop.environment.timeline.after(seconds, self._finish, answer)

    def _settle(self) -> None:
        for directory in self._directories:
            directory.settle()

    def _finish(self, answer: SnapshotAnswer | HistoryAnswer | None) -> None:
        loop = self._loop
        if loop.has_ended:
            return
        self._settle()
        self._is_busy = False
        if answer is not None:
            environment = loop.environment
            environment.trace.record(environment.timeline.now, "snapshot", loop.member, len(self._queue))
            if self._observer is not None and not isinstance(answer, HistoryAnswer):
                self._observer.on_snapshot_answer(answer)
            loop.deliver(answer)
        self._run_guarded(self._begin_if_ready)
