"""The start of a single server on a copy of its data directory.

The copy may be old, and no peer can tell. The server therefore assumes that the original has granted further tokens and
leases, and skips ahead (`coord.core.state.restore.continue_after_copy`). It stores the result as a member stores a
snapshot from its leader: the snapshot is written, and then the log restarts after it.

The identity file marks the directory as a copy until the last step, so a start after a crash skips ahead again.
"""

import errno
import os
import secrets

from coord.core.raft.ready import NO_TOKEN, Persist
from coord.core.raft.stored import Stored
from coord.core.raft.types import BEGINNING, HardState, Integrity, LogId, MemberId, Term
from coord.core.replica.disk_requests import (
    BeginSnapshot,
    EndSnapshot,
    HistoryFile,
    SnapshotSaved,
    WriteHistory,
    WritePiece,
)
from coord.core.state.history.files import FileHead, encode_body, encode_segment
from coord.core.state.history.path_filter import SECRET_BYTES, build_filter
from coord.core.state.log.origins import CLUSTER_SENDER, Origin
from coord.core.state.machine import Machine
from coord.core.state.outcomes import ignore_outcome
from coord.core.state.restore import continue_after_copy
from coord.core.state.snapshots import Loader, encode_state
from coord.core.state.znodes.watches import Watches
from coord.server.storage.errors import DiskFailed
from coord.server.storage.store import Store


def skip_ahead(store: Store, member: MemberId, now_ms: int, *, keeps_history: bool) -> None:
    """Make a copied directory safe to serve. The caller must then close the store, and open it again.

    A directory without the state of a single server keeps its log. Raises `DiskFailed`, and the errors of applying the
    log.
    """
    stored = store.take_stored()
    machine = _load_snapshot(store, stored)
    if keeps_history:
        machine.history.use_files(store.history.heads)

    # A single server commits all entries that it has stored.
    end = stored.snapshot
    for batch in stored.batches:
        if batch.first > end.index:
            for _ in machine.steps(batch, Origin(CLUSTER_SENDER, 0), ignore_outcome):
                _store_history(store, machine)
            _store_history(store, machine)
            end = LogId(batch.last, batch.term)
    if machine.cluster is None or machine.members.membership.configuration.members != (member,):
        return

    term = Term(max(stored.hard_state.term, end.term) + 1)
    start = continue_after_copy(machine, term, now_ms)
    machine.history.flush(start.index, machine.time_ms)
    _store_history(store, machine)
    store.carry_out(WriteHistory(machine.history.take_obsolete(), None, []))

    # The snapshot has the hashes of the old end, so `coord verify --log` can prove a head from that end.
    store.carry_out(BeginSnapshot(start, machine.cluster.id), store.summary_at(end))
    _write_snapshot(store, machine, start)
    store.write([Persist(NO_TOKEN, HardState(term, None), None, [], restart_at=start, integrity=Integrity.INTACT)])


def _load_snapshot(store: Store, stored: Stored) -> Machine:
    machine = Machine(Watches())
    if stored.snapshot != BEGINNING:
        loader = Loader()
        for piece in store.read_state():
            loader.add(piece)
        machine.adopt(loader.finish())
    return machine


def _store_history(store: Store, machine: Machine) -> None:
    """Write a file for each closed segment of the history. No later start can record these changes from the log."""
    history = machine.history
    if not history.has_work:
        return
    history.on_archive_tick()

    *closed, _ = history.segments
    for segment in closed:
        if segment.start < history.stored_until:
            continue
        raw, large_bytes = encode_segment(segment)
        body = encode_body([raw])
        bounds = segment.start, segment.start_ms, segment.end, segment.end_ms
        paths = build_filter(segment.paths, secrets.token_bytes(SECRET_BYTES))
        head = FileHead(store.cluster_id, *bounds, len(body), large_bytes, list(segment.last_acls), paths)
        store.carry_out(WriteHistory([], HistoryFile(head, body), []))
        history.on_written(head, is_stored=True)  # the next opening of the store finds and reports a missing file


def _write_snapshot(store: Store, machine: Machine, log_id: LogId) -> None:
    """Write the state into the snapshot that the store has begun."""
    for piece in encode_state(machine):
        store.carry_out(WritePiece(piece))
    if not isinstance(store.carry_out(EndSnapshot(log_id)), SnapshotSaved):
        full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        raise DiskFailed(store.directory, "writing a snapshot", full, "free some space, then start again")
