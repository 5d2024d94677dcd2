"""Virtual disk of the driver: accepts writes, makes them durable in order, and answers later.

As in production, it has two threads: one for the log and one for snapshots, which are written in parallel.
"""

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING

from coord.raft import Persist
from coord.replica.inputs import Persisted
from coord.replica.snapshots.disk_work import (
    BeginSnapshot,
    CutLog,
    EndSnapshot,
    LogHashRead,
    ProofRead,
    ReadLogHash,
    ReadProof,
    SnapshotAnswer,
    SnapshotWork,
    WritePiece,
    WriteReceived,
)
from coord.sim.servers.disk import VirtualFiles
from coord.storage.errors import DiskFailed
from coord.storage.history import LogSummary
from coord.storage.snapshot_files import SNAPSHOTS_NAME
from coord.storage.store import Store

if TYPE_CHECKING:
    from coord.sim.servers.process import Process

SNAPSHOT_POINTS: dict[type, str] = {
    BeginSnapshot: "snapshot piece",
    WritePiece: "snapshot piece",
    WriteReceived: "snapshot piece",
    EndSnapshot: "snapshot naming",
}
"""Points at which a process can be killed during snapshot work. Its calls were made, but have not reached the disk."""

UNSYNCED = 0.05
"""Duration of a read or write without a sync, as a fraction of the duration of a sync."""


class Killed(BaseException):
    """Ends the process at the current point."""


class VirtualDisk:
    """Disk that writes one batch at a time. Writes that are submitted in the meantime form the next batch."""

    def __init__(self, process: "Process", store: Store, files: VirtualFiles) -> None:
        self.store = store
        self._process = process
        self.files = files
        self._queue: list[Persist | BeginSnapshot] = []
        """Log writes and snapshot starts, in order. A snapshot needs the log's hashes at the time when it starts."""

        self._under_way: list[Persist] = []
        self._snapshots = SnapshotWriter(process, store, files.subdirectory(SNAPSHOTS_NAME))

    def submit(self, persist: Persist | None) -> None:
        self._process.reach("submit")
        if persist is None:
            return
        self._queue.append(persist)
        if not self._under_way and not self._is_inline:
            self._begin()

    def flush(self) -> bool:
        if self._under_way or not self._queue:
            return False
        self._begin()
        return self._is_inline  # such a write takes no virtual time, so its answer is already delivered

    @property
    def _is_inline(self) -> bool:
        server = self._process.server
        machinery = server.world.machinery
        return machinery.disk_is_inline and server.disk_delay == machinery.disk

    def work(self, items: Sequence[SnapshotWork]) -> None:
        process = self._process
        process.meter.on_snapshot_work(items)
        for item in items:
            process.server.world.observer.on_snapshot_work(process.server, item)
            if isinstance(item, CutLog):
                self.store.cut_log(item.before)
                process.server.world.timeline.after(process.server.disk_delay, self._finish_cut)
                process.reach("cut")
                continue
            if isinstance(item, ReadLogHash):
                log_hash = self.store.comparable_hash_at(item.log_id)
                if log_hash is not None:
                    process.deliver(LogHashRead(item.log_id, log_hash))
                continue
            if isinstance(item, ReadProof):
                process.deliver(ProofRead(item, self.store.prove(item)))
                continue
            self._snapshots.give(item)
            if isinstance(item, BeginSnapshot):
                self._queue.append(item)
                if len(self._queue) == 1:
                    self._tell_summaries()

    def _finish_cut(self) -> None:
        """Let the deletions of a cut reach the disk. If a write is under way, they reach it with that write."""
        if not self._process.is_over and not self._under_way:
            self.files.settle()

    def _tell_summaries(self) -> None:
        """Pass the log's hashes to all snapshots that start here, before more is written."""
        while self._queue and isinstance(self._queue[0], BeginSnapshot):
            begin = self._queue.pop(0)
            assert isinstance(begin, BeginSnapshot)
            summary = self.store.summary_at(begin.log_id)
            assert summary is not None, "the entry batches of a state are written before it"
            self._snapshots.begin(summary)

    def adopt_cluster(self, cluster_id: int) -> None:
        """Store the cluster id. No caller waits for it: it reaches the disk with the next write, or partly or not at
        all in a crash."""
        self.store.adopt_cluster(cluster_id)

    def close(self) -> None:
        """Wait for everything that was submitted, and mark the log as complete."""
        server = self._process.server
        observer = server.world.observer
        self.files.settle()
        observer.on_durable(server, self._under_way)
        rest = [item for item in self._queue if isinstance(item, Persist)]
        if rest:
            observer.on_write(server, rest)
            self.store.write(rest)
        self.store.close()
        self.files.settle()
        observer.on_durable(server, rest)

    def _begin(self) -> None:
        while self._queue and isinstance(self._queue[0], Persist):
            persist = self._queue.pop(0)
            assert isinstance(persist, Persist)
            self._under_way.append(persist)
        server = self._process.server
        world = server.world
        world.observer.on_write(server, self._under_way)
        try:
            self.store.write(self._under_way)
        except DiskFailed:
            self.files.settle()  # the disk has answered with an error, so no calls are pending any more
            raise
        self._tell_summaries()
        self._process.reach("writing")
        if self._is_inline:
            self._finish()
            if self._queue:  # writes that were submitted after the start of a snapshot, while the disk was slow
                self._begin()
        else:
            delay = server.disk_delay * (0.5 + world.rng.random())
            world.timeline.after(delay, self._finish_late)

    def _finish_late(self) -> None:
        process = self._process
        if process.is_over:
            return
        self._finish()
        if self._queue:
            process.attempt(self._begin)

    def _finish(self) -> None:
        self.files.settle()
        done, self._under_way = self._under_way, []
        world = self._process.server.world
        world.trace.note(world.timeline.now, "durable", self._process.member, done[-1].token)
        world.observer.on_durable(self._process.server, done)
        self._process.deliver(Persisted(done[-1].token))


class SnapshotWriter:
    """Executes one item of snapshot work at a time."""

    def __init__(self, process: "Process", store: Store, files: VirtualFiles) -> None:
        self._process = process
        self._store = store
        self._files = files
        """The directory of the snapshots."""

        self._queue: deque[SnapshotWork] = deque()
        self._summaries: deque[LogSummary] = deque()
        """Hashes of the log, for the snapshots in the queue that have not started."""

        self._is_busy = False

    def give(self, item: SnapshotWork) -> None:
        self._queue.append(item)
        self._go_on()

    def begin(self, summary: LogSummary) -> None:
        """Pass the hashes that the next waiting snapshot needs, so that it can start."""
        self._summaries.append(summary)
        self._go_on()

    def _go_on(self) -> None:
        if self._queue and not self._is_busy and (self._summaries or not isinstance(self._queue[0], BeginSnapshot)):
            self._begin()

    def _begin(self) -> None:
        item = self._queue.popleft()
        summary = self._summaries.popleft() if isinstance(item, BeginSnapshot) else None
        self._is_busy = True
        try:
            answer = self._store.carry_out(item, summary)
        except DiskFailed:
            self._files.settle()  # as in `VirtualDisk._begin`
            raise
        point = SNAPSHOT_POINTS.get(type(item))
        if point is not None:
            self._process.reach(point)
        server = self._process.server
        world = server.world
        seconds = server.disk_delay * (0.5 + world.rng.random())
        world.timeline.after(seconds if isinstance(item, EndSnapshot) else seconds * UNSYNCED, self._finish, answer)

    def _finish(self, answer: SnapshotAnswer | None) -> None:
        process = self._process
        if process.is_over:
            return
        self._files.settle()
        self._is_busy = False
        if answer is not None:
            world = process.server.world
            world.trace.note(world.timeline.now, "snapshot", process.member, len(self._queue))
            world.observer.on_snapshot_answer(process.server, answer)
            process.deliver(answer)
        process.attempt(self._go_on)
