"""Asynchronous disk access for the main loop: takes work in order, and reports when it is durable.

The loop never touches the disk, because any write can take seconds, and would then delay heartbeats and reads. `submit`
queues a write. A worker thread writes the whole queue at once (group commit), and answers. A second thread works on
snapshots and on the history.

A disk error ends the process. `fail` is called once, from the thread that got the error. After that, `submit` and
`work` raise the error too, and that thread posts no more answers.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Lock, Thread
from typing import NamedTuple, TypeVar

from coord.core.durations import Durations
from coord.core.raft.ready import Persist
from coord.core.raft.types import LogId
from coord.core.replica.disk_requests import (
    BeginSnapshot,
    CutLog,
    DiskRequest,
    HistoryAnswer,
    LogHashRead,
    ProofRead,
    ReadLogHash,
    ReadProof,
    SnapshotAnswer,
)
from coord.core.replica.inputs import DiskSpaceChanged, Persisted
from coord.server.storage.history import LogSummary
from coord.server.storage.store import Store

T = TypeVar("T")


class _ClusterId(NamedTuple):
    """Request to store the cluster id, in order with the log's writes."""

    number: int


class _SummaryRequest(NamedTuple):
    """Request for the log's hashes at a log position, for a new snapshot. The log thread sends the answer to the
    snapshot thread."""

    log_id: LogId
    answer: "SimpleQueue[LogSummary]"


_OrderedWork = _ClusterId | _SummaryRequest | CutLog | ReadLogHash | ReadProof
_LogWork = Persist | _OrderedWork | None


class Disk:
    """Disk of a server. All methods must be called from the loop's thread."""

    def __init__(
        self,
        store: Store,
        post: Callable[[Persisted | DiskSpaceChanged | SnapshotAnswer | HistoryAnswer], None],
        fail: Callable[[Exception], None],
        durations: Durations,
    ) -> None:
        """`post` and `fail` are called from the workers, and must not block. `durations` receives the seconds that each
        write has taken, mostly in the sync."""
        self._store = store
        self._post = post
        self._fail = fail
        self.durations = durations
        self._queue: SimpleQueue[_LogWork] = SimpleQueue()
        self._snapshot_queue: SimpleQueue[tuple[DiskRequest, _SummaryRequest | None] | None] = SimpleQueue()
        self._had_room = True
        """Whether the disk had room according to the latest `DiskSpaceChanged`."""
        self._failure: Exception | None = None
        self._has_failed = Lock()
        """Locked permanently by the first thread that fails."""
        self._is_closing = False
        self._worker = Thread(target=self._work_on_log, name="disk", daemon=True)
        self._worker.start()
        self._snapshot_worker = Thread(target=self._work_on_snapshots, name="snapshots", daemon=True)
        self._snapshot_worker.start()

    def submit(self, persist: Persist | None) -> None:
        """Start a write to the log; do nothing if `persist` is None. The answer is `Persisted` with this token or a
        later token."""
        if persist is None:
            return
        if self._failure is not None:
            raise self._failure
        self._queue.put(persist)

    def work(self, items: Sequence[DiskRequest]) -> None:
        """Start disk requests (`coord.core.replica.disk_requests`). Raises an earlier disk error, like `submit`."""
        if items and self._failure is not None:
            raise self._failure
        for item in items:
            match item:
                case CutLog() | ReadLogHash() | ReadProof():
                    self._queue.put(item)
                case BeginSnapshot(log_id):
                    summary = _SummaryRequest(log_id, SimpleQueue())
                    self._queue.put(summary)
                    self._snapshot_queue.put((item, summary))
                case _:
                    self._snapshot_queue.put((item, None))

    def adopt_cluster(self, cluster_id: int) -> None:
        """Store the cluster id (`Store.adopt_cluster`), in order with submitted writes. There is no answer.

        A directory of another cluster is treated like a disk error.
        """
        self._queue.put(_ClusterId(cluster_id))

    def close(self) -> None:
        """Wait until all submitted writes are durable, and close the store. An unfinished snapshot is abandoned."""
        self._is_closing = True
        self._queue.put(None)
        self._worker.join()
        self._snapshot_queue.put(None)
        self._snapshot_worker.join()
        self._store.close()

    def _write(self, writes: list[Persist]) -> None:
        start = time.perf_counter()
        self._call_or_fail(self._store.write, writes)
        self.durations.add(time.perf_counter() - start)
        self._post(Persisted(writes[-1].token))
        self._report_room()

    def _report_room(self) -> None:
        if self._store.has_room is not self._had_room:
            self._had_room = self._store.has_room
            self._post(DiskSpaceChanged(self._had_room))

    def _call_or_fail(self, function: Callable[[T], None], argument: T) -> None:
        """Call a function. If it raises, report the error with `fail`, which ends the server."""
        try:
            function(argument)
        except Exception as error:
            if self._has_failed.acquire(blocking=False):
                self._failure = error
                self._fail(error)
            raise

    def _work_on_log(self) -> None:
        """Main function of the log's worker thread."""
        with suppress(Exception):  # `fail` has informed the loop
            while True:
                writes = self._take_all()
                persists: list[Persist] = []
                for item in writes:
                    if isinstance(item, Persist):
                        persists.append(item)
                    elif item is not None:
                        self._write_all(persists)
                        self._call_or_fail(self._do_ordered_work, item)
                self._write_all(persists)
                if None in writes:
                    return

    def _write_all(self, persists: list[Persist]) -> None:
        """Write the collected Persists and empty the list. They must be written before the next item of other work, and
        not together with later Persists: a later restart of the log would remove the log position that a
        `_SummaryRequest` asks for."""
        if persists:
            self._write(persists)
            persists.clear()

    def _do_ordered_work(self, item: _OrderedWork) -> None:
        """Do work that is ordered with the log's writes, but is not a write to the log."""
        match item:
            case _ClusterId(number):
                self._store.adopt_cluster(number)
            case _SummaryRequest(log_id, answer):
                summary = self._store.summary_at(log_id)
                assert summary is not None, f"the log has no boundary at {log_id}"
                answer.put(summary)
            case CutLog(before):
                self._store.cut_log(before)
                self._report_room()
            case ReadLogHash(log_id):
                log_hash = self._store.comparable_hash_at(log_id)
                if log_hash is not None:
                    self._post(LogHashRead(log_id, log_hash))
            case ReadProof():
                self._post(ProofRead(item, self._store.prove(item)))

    def _work_on_snapshots(self) -> None:
        """Main function of the snapshot thread."""
        with suppress(Exception):  # `fail` has informed the loop
            while (given := self._snapshot_queue.get()) is not None:
                if not self._is_closing:
                    self._call_or_fail(self._execute_request, given)

    def _execute_request(self, given: tuple[DiskRequest, _SummaryRequest | None]) -> None:
        """Execute one disk request. For `BeginSnapshot`, first wait until the log thread has sent the log's
        hashes."""
        item, summary = given
        value = None
        while summary is not None and value is None:
            try:
                value = summary.answer.get(timeout=1.0)
            except Empty:
                if self._is_closing or self._failure is not None:
                    return
        answer = self._store.carry_out(item, value)
        if answer is not None:
            self._post(answer)

    def _take_all(self) -> list[_LogWork]:
        """Return all queued items; wait if the queue is empty. The item None means that the disk is being closed."""
        writes = [self._queue.get()]
        try:
            while True:
                writes.append(self._queue.get_nowait())
        except Empty:
            return writes
