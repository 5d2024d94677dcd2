"""Checks that a server stays within its limits at all times, whatever its clients and the faults do.

    memory     Each part of a server holds no more data than its limit allows. The tree and the log are left out: quotas
               limit the tree, and `tests.sim.checks.growth` checks the log.
    disk       The log files contain the log's entries, and a limited amount of other data.
    messages   No message is longer than another member accepts.
    turns      A turn stops applying entries when its time is spent. It serves a limited number of connections, and
               encodes a limited part of a snapshot.

The bounds are computed from the server's limits, which each seed draws (`tests.sim.generator.limits`). Memory and disk
space are measured, because the server's own counters do not show data that the server forgets to count.
"""

import gc
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from types import MethodType
from typing import Final

import msgspec

from coord.core.assembly import ServerParts
from coord.core.config import SNAPSHOT_LOG_BYTES, ReplicaConfig
from coord.core.features.archive.archive import FILE_BYTES, Archive
from coord.core.features.audit.audit import FULL_BYTES
from coord.core.features.crdt.backend import CrdtBackend
from coord.core.frontend.connection import MAX_UNSENT_BYTES
from coord.core.frontend.flow.output import MAX_CHUNKS
from coord.core.frontend.handlers.listings import MAX_CACHED_BYTES
from coord.core.frontend.inputs import Replies
from coord.core.raft import Persist
from coord.core.raft.log import COMMITTED, Log
from coord.core.raft.messages import Append
from coord.core.raft.types import MAX_BATCHES, EntryBatch, MemberId
from coord.core.replica.context import ReplicaContext
from coord.core.replica.disk_requests import DiskRequest, WritePiece
from coord.core.replica.messages import MAX_CHUNK_BYTES, FetchSnapshot, PeerMessage, RelayedAppend
from coord.core.replica.replica import Replica
from coord.core.replica.snapshots.installer import SnapshotInstaller
from coord.core.state.history.change_history import MAX_BACKLOG_BYTES, MAX_CACHED_FILES, SEGMENT_BYTES
from coord.core.state.log.commands import MAX_BLOCK_BYTES
from coord.core.state.machine import Machine
from coord.core.state.snapshots import FrozenState
from coord.core.state.subtrees.crdt import delta
from coord.core.state.subtrees.policies import Policies
from coord.core.state.znodes.znode import Znode
from coord.server.peers.codec import MAX_PEER_FRAME_BYTES
from coord.server.storage.records import BATCH_HEAD, MAGIC, SECTOR_BYTES, LogRecord, RecordKind, decode_records
from coord.testing.sim.servers.disk import DiskImage
from coord.testing.sim.servers.server import Server
from coord.testing.sim.timing.clock import RandomStopwatch
from coord.testing.sim.violation import Violation
from coord_protocol.frames import LENGTH

MEMORY: Final = "memory is bounded"
DISK: Final = "disk space is bounded"
MESSAGES: Final = "the length of a message is bounded"
TURNS: Final = "the work of a turn is bounded"

LONG_BYTES: Final = 256
"""Length from which a string counts as data. Shorter ones are names, numbers and events, whose sum hardly changes."""

ENTRY_OVERHEAD_BYTES: Final = 200
"""Bytes in a log file for an entry batch without its data: the heads, and the records that are written with it."""

_STATE: Final = (Machine, Policies, Znode, FrozenState, SnapshotInstaller, Log, EntryBatch)
"""Objects that hold the tree, a copy or an index of it, or the log."""

_LINKS: Final = (MethodType, partial, ReplicaContext, CrdtBackend)
"""Objects that lead from one part of a server to the other parts. Data behind them counts as "other data"."""

_CONTAINERS: Final = (list, tuple, set, frozenset, deque)


def check_message(sender: MemberId, content: Sequence[PeerMessage], frame: bytes) -> None:
    """Check the frame that contains these messages for another member."""
    if len(frame) - LENGTH.size > MAX_PEER_FRAME_BYTES:
        kinds = ", ".join(sorted({type(message).__name__ for message in content}))
        raise Violation(MESSAGES, f"member {sender} sends {len(frame)} bytes of {kinds}; limit: {MAX_PEER_FRAME_BYTES}")
    # The decoder has these limits in annotations, which keep the values of production in every run.
    for message in content:
        match message:
            case Append(batches=batches) | RelayedAppend(Append(batches=batches)) if len(batches) > MAX_BATCHES:
                raise Violation(MESSAGES, f"member {sender} sends {len(batches)} entry batches; limit: {MAX_BATCHES}")
            case FetchSnapshot(length=length) if length > MAX_CHUNK_BYTES:
                raise Violation(MESSAGES, f"member {sender} asks for {length} bytes; limit: {MAX_CHUNK_BYTES}")


def check_replies(member: MemberId, replies: Replies) -> None:
    """Check the output of one turn for clients."""
    served, closed = len(replies.chunks), len(replies.closing)
    if max(served, closed) > MAX_CHUNKS:
        raise Violation(TURNS, f"member {member} writes to {served} connections, and closes {closed}")


class TurnMeter:
    """Measures the work of the present turn of one process."""

    def __init__(self, config: ReplicaConfig, stopwatch: RandomStopwatch) -> None:
        self._config = config
        self._stopwatch = stopwatch
        self._applying = 0.0
        """Seconds of the stopwatch that this turn has spent on applying entries."""

    def begin(self) -> None:
        self._applying = 0.0

    def timed(self, steps: Iterable[None]) -> Iterator[None]:
        """Let each step of an entry batch take a random time, and check that no step begins after the turn's time."""
        self._begin_step()
        for _ in steps:
            yield
            self._begin_step()

    def _begin_step(self) -> None:
        if self._applying > 2.01 * self._config.turn_budget:  # see `Budget.is_overspent`; 0.01 for rounding
            self._fail(f"applies more entries after {self._applying:.3f} s")
        self._applying += self._stopwatch.spend()

    def on_disk_requests(self, items: Sequence[DiskRequest]) -> None:
        pieces = [item for item in items if isinstance(item, WritePiece)]
        if len(pieces) > 1:
            self._fail(f"encodes {len(pieces)} pieces of a snapshot")

    def _fail(self, what: str) -> None:
        raise Violation(TURNS, f"member {self._config.raft.member} {what}")


def check_disk(server: Server, config: ReplicaConfig, entry_bytes: int) -> None:
    """Check a server's log files. `entry_bytes`: space for all entries that were ever written to them, and for
    the values that the member has written while it was stalled.

    Other data may take twice the size of the log that makes a snapshot due, because two snapshots are kept.
    Each segment also begins with the member's unmerged writes.
    Zeros do not count: they are reserved space, and the padding of each write to a whole sector.
    """
    files = [inode.cached for name, inode in server.image.names.items() if name.endswith(".wal")]
    other_bytes = sum(len(content) - content.count(0) for content in files) - entry_bytes
    segment = server.environment.hardware.segment_bytes + 2 * delta.MAX_DELTA_BYTES
    limit = 2 * (min(config.snapshots.log_bytes, SNAPSHOT_LOG_BYTES) + segment)
    if other_bytes > limit:
        values = Counter[bytes]()
        for record in _log_records(server.image):
            if record.kind == RecordKind.VALUE and not record.data.startswith(COMMITTED):
                values[record.data[:1]] += len(record.data)
        largest_group = f", most in values whose keys begin with {values.most_common(1)[0][0]!r}"
        raise Violation(
            DISK,
            f"the log of member {server.member} has {other_bytes} bytes beside its entries"
            + (largest_group if values.total() > other_bytes / 2 else ""),
        )


def _log_records(image: DiskImage) -> Iterator[LogRecord]:
    """Return the records in the log files, as the running machine sees them."""
    for content in (inode.cached for name, inode in image.names.items() if name.endswith(".wal")):
        for at in range(0, len(content), SECTOR_BYTES):
            if content.startswith(MAGIC, at):
                start, length = at + BATCH_HEAD.size, BATCH_HEAD.unpack_from(content, at)[3]
                yield from decode_records(bytes(content[start : start + length]))[0]


def space_for(persist: Persist) -> int:
    """Return the bytes that the entries of a write take in a log file, at most."""
    return sum(len(batch.data) + ENTRY_OVERHEAD_BYTES for batch in persist.batches)


def is_stalled(replica: Replica) -> bool:
    """Return whether a member applies no entries, so that no snapshot can free the files of its log."""
    return replica.raft.leader is None or replica.machine.applied_index == replica.context.snapshots.newest.index


def space_for_values(values: dict[bytes, bytes]) -> int:
    """Return the bytes that a write of these values takes in log files, with the copies at the start of segments."""
    return 2 * (SECTOR_BYTES + sum(ENTRY_OVERHEAD_BYTES + len(key) + len(value) for key, value in values.items()))


def check_memory(process: ServerParts, servers: int) -> None:
    """Check the data that each part of a server holds. `servers`: number of servers that were ever members."""
    replica, config = process.replica, process.replica.config
    command = 2 * config.limits.max_frame_bytes + MAX_BLOCK_BYTES  # a limit is checked before a block is added
    answers = len(replica.frontend.connections.table) * (MAX_UNSENT_BYTES + config.limits.max_frame_bytes)
    deltas = len(process.deltas.unmerged) * (delta.MAX_DELTA_BYTES + config.limits.max_frame_bytes)
    audit = 2 * FULL_BYTES + command if config.audit else 0
    queued = config.max_outstanding_bytes + command
    requests = [replica.frontend.connections.table, replica.context.command_queue]
    archives = [replica.machine.history, *(one for one in replica._subsystems._all if isinstance(one, Archive))]
    file = 2 * (FILE_BYTES + SEGMENT_BYTES + command)  # encoded and decoded; three more files are written or received
    unpacked = MAX_CACHED_FILES * config.history.memory_bytes // 2
    history = config.history.memory_bytes + MAX_BACKLOG_BYTES + (MAX_CACHED_FILES + 3) * file + unpacked
    parts: dict[str, tuple[Sequence[object], int]] = {
        "requests and answers": (requests, 2 * config.limits.max_waiting_bytes + queued + answers),
        "watches": ([replica.frontend.watches], config.limits.max_watch_bytes),
        "deltas": ([process.deltas], 2 * deltas),
        "history": (archives, history),
        "other data": ([process], servers * queued + MAX_CACHED_BYTES + audit),
    }
    seen = {id(root) for roots, _ in parts.values() for root in roots}
    for name, (roots, limit) in parts.items():
        if (size := _data_below(roots, seen, () if name == "other data" else _LINKS)) > limit:
            raise Violation(MEMORY, f"member {replica.member} holds {size} bytes of {name}; limit: {limit}")


def _data_below(roots: Sequence[object], seen: set[int], skipped: tuple[type, ...]) -> int:
    """Return the length of all long strings that the roots refer to, and add the visited objects to `seen`.

    The search ends at objects that are in `seen`, or that have one of the `skipped` types.
    """
    size, todo = 0, list(roots)
    while todo:
        for child in _children_of(todo.pop()):
            if id(child) in seen or isinstance(child, skipped):
                continue
            seen.add(id(child))
            if not isinstance(child, bytes | bytearray | str):
                todo.append(child)
            elif len(child) >= LONG_BYTES:
                size += len(child)
    return size


def _children_of(parent: object) -> Iterable[object]:
    """Return what a container or an object of the server refers to. The search ends at objects of the simulator.

    The frontend knows its handlers and callbacks only as bound methods, some of them within a `partial`.
    """
    if isinstance(parent, MethodType):
        return (parent.__self__,)
    if isinstance(parent, partial):
        return filter(callable, (parent.func, *parent.args))
    if isinstance(parent, dict):
        return (*parent, *parent.values())
    if isinstance(parent, _STATE):
        return ()
    if isinstance(parent, _CONTAINERS):
        return parent
    if isinstance(parent, msgspec.Struct):
        return msgspec.structs.astuple(parent)
    module = type(parent).__module__
    return (
        gc.get_referents(parent) if module.startswith("coord.") and not module.startswith("coord.testing.sim") else ()
    )
