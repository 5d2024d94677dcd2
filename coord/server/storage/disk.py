"""Asynchronous disk access for the main loop: takes work in order, and reports when it is durable.

The loop never touches the disk, because any write can take seconds, and would then delay heartbeats and reads. `submit`
queues a write. A worker thread writes the whole queue at once (group commit), and answers. A second thread works on
snapshots and on the history.

A disk error ends the process. `fail` is called once, from the thread that got the error. After that, `submit` and
`work` raise the error too, and that thread posts no more answers.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Lock, Thread
from typing import NamedTuple

from coord.core.durations import Durations
from coord.core.raft.ready import Persist
from coord.core.raft.types import LogId
from coord.core.replica.disk_requests import (
    BeginSnapshot,
    CutLog,
    DiskRequest,
    HistoryAnswer,
    ProofRead,
    ReadProof,
    SnapshotAnswer,
)
from coord.core.replica.inputs import DiskSpaceChanged, Persisted
from coord.server.storage.hash_chain import LogSummary
from coord.server.storage.store import Store

ROOM_CHECK_INTERVAL = 1.0  # seconds; another program can fill the disk while the log hardly grows


class _ClusterId(NamedTuple):
    """Request to store the cluster id, in order with the log's writes."""

    number: int


class _SummaryRequest(NamedTuple):
    """Request for the log's hashes at a log position, for a new snapshot. The log thread sends the answer to the
    snapshot thread."""

    log_id: LogId
    answer: SimpleQueue[LogSummary]


class _RemoveSegments(NamedTuple):
    """Request from the log thread to the snapshot thread. Each removal needs a sync, which must not delay the log."""

    names: list[str]


class _CheckRoom(NamedTuple):
    """Request to the log thread to check the free space: at regular intervals, and after segments were removed."""


_SnapshotWork = tuple[DiskRequest | _RemoveSegments, _SummaryRequest | None]
_OrderedWork = _ClusterId | _SummaryRequest | _CheckRoom | CutLog | ReadProof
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
        self._log_queue: SimpleQueue[_LogWork] = SimpleQueue()
        self._snapshot_queue: SimpleQueue[_SnapshotWork | None] = SimpleQueue()
        self._check_room_at = time.monotonic() + ROOM_CHECK_INTERVAL
        self._had_room = True
        """Whether the disk had room according to the latest `DiskSpaceChanged`."""
        self._reported_segment = store.segment_number
        """Number of the log's last segment at that time."""
        self._failure: Exception | None = None
        self._first_failure_lock = Lock()
        """Locked permanently by the first thread that fails."""
        self._is_closing = False

        self._log_worker = Thread(target=self._work_on_log, name="disk", daemon=True)
        self._log_worker.start()
        self._snapshot_worker = Thread(target=self._work_on_snapshots, name="snapshots", daemon=True)
        self._snapshot_worker.start()

    def submit(self, persist: Persist | None) -> None:
        """Start a write to the log; do nothing if `persist` is None. The answer is `Persisted` with this token or a
        later token."""
        if persist is None:
            return
        if self._failure is not None:
            raise self._failure
        self._log_queue.put(persist)

    def work(self, items: Sequence[DiskRequest]) -> None:
        """Start disk requests (`coord.core.replica.disk_requests`). Raises an earlier disk error, like `submit`."""
        if items and self._failure is not None:
            raise self._failure
        for item in items:
            match item:
                case CutLog() | ReadProof():
                    self._log_queue.put(item)
                case BeginSnapshot(log_id):
                    # The snapshot needs the log's hashes, which belong to the log thread.
                    summary = _SummaryRequest(log_id, SimpleQueue())
                    self._log_queue.put(summary)
                    self._snapshot_queue.put((item, summary))
                case _:
                    self._snapshot_queue.put((item, None))

    def adopt_cluster(self, cluster_id: int) -> None:
        """Store the cluster id (`Store.adopt_cluster`), in order with submitted writes. There is no answer.

        A directory of another cluster is treated like a disk error.
        """
        self._log_queue.put(_ClusterId(cluster_id))

    def close(self) -> None:
        """Wait until all submitted writes are durable, and close the store. An unfinished snapshot is abandoned."""
        self._is_closing = True
        self._log_queue.put(None)
        self._log_worker.join()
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
        """Report a change of `has_room`. Without room, also report each new segment, because snapshots can then free
        the segment before it."""
        store = self._store
        has_segment_to_free = not store.has_room and store.segment_number != self._reported_segment
        if store.has_room is not self._had_room or has_segment_to_free:
            self._had_room = store.has_room
            self._reported_segment = store.segment_number
            self._post(DiskSpaceChanged(self._had_room))

    def _call_or_fail[T](self, function: Callable[[T], None], argument: T) -> None:
        """Call a function. If it raises, report the error with `fail`, which ends the server."""
        try:
            function(argument)
        except Exception as error:
            if self._first_failure_lock.acquire(blocking=False):
                self._failure = error
                self._fail(error)
            raise

    def _work_on_log(self) -> None:
        """Main function of the log's worker thread."""
        with suppress(Exception):  # `fail` has informed the loop
            while True:
                items = self._take_all()
                for group in _split_into_groups(items):
                    if persists := [item for item in group if isinstance(item, Persist)]:
                        self._write(persists)
                    for item in group:
                        if not isinstance(item, Persist):
                            self._call_or_fail(self._do_ordered_work, item)
                if None in items:  # sent by `close`
                    return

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
                self._snapshot_queue.put((_RemoveSegments(self._store.release_log(before)), None))
            case _CheckRoom():
                self._store.check_room()
                self._report_room()
            case ReadProof():
                self._post(ProofRead(item, self._store.prove(item)))

    def _work_on_snapshots(self) -> None:
        """Main function of the snapshot thread."""
        with suppress(Exception):  # `fail` has informed the loop
            while (work := self._snapshot_queue.get()) is not None:
                if not self._is_closing:
                    self._call_or_fail(self._execute_request, work)

    def _execute_request(self, work: _SnapshotWork) -> None:
        """Execute one disk request. For `BeginSnapshot`, first wait until the log thread has sent the log's
        hashes."""
        item, summary_request = work
        if isinstance(item, _RemoveSegments):
            self._store.remove_segments(item.names)
            self._log_queue.put(_CheckRoom())
            return

        summary = None
        while summary_request is not None and summary is None:
            try:
                summary = summary_request.answer.get(timeout=1.0)
            except Empty:
                if self._is_closing or self._failure is not None:
                    return  # the log thread may have ended, and would then never answer

        answer = self._store.carry_out(item, summary)
        if answer is not None:
            self._post(answer)

    def _take_all(self) -> list[_LogWork]:
        """Return all queued items; wait if the queue is empty. The item None means that the disk is being closed.

        This thread adds the regular check of the free space itself, because a full disk can block the snapshot thread.
        """
        items: list[_LogWork] = []
        with suppress(Empty):
            items.append(self._log_queue.get(timeout=ROOM_CHECK_INTERVAL))
            while True:
                items.append(self._log_queue.get_nowait())

        if (now := time.monotonic()) >= self._check_room_at:
            self._check_room_at = now + ROOM_CHECK_INTERVAL
            items.insert(0, _CheckRoom())
        return items


def _split_into_groups(items: list[_LogWork]) -> Iterator[list[Persist | _OrderedWork]]:
    """Divide work into groups. The writes of a group share one sync, and its other work follows them.

    Other work concerns committed entries, so later writes may overtake it. Otherwise each item would cost a sync, and a
    slow disk would never catch up. The exceptions are a restart of the log, which removes committed entries, and the
    cluster id, which must be durable before the cluster's entries.
    """
    group: list[Persist | _OrderedWork] = []
    for item in items:
        is_restart = isinstance(item, Persist) and item.restart_at is not None
        if group and (is_restart or isinstance(group[-1], _ClusterId)):
            yield group
            group = []
        if item is not None:
            group.append(item)
    yield group
