"""Messages between members that are not for Raft. `coord.transport.codec` has their format on the wire."""

from typing import Final, get_args

import msgspec

from coord.crdt.delta import DeltaId, Part
from coord.raft.messages import Append, Message
from coord.raft.types import Index, LogId, MemberId


class Forward(msgspec.Struct, frozen=True, gc=False):
    """A block of commands sent to the leader. A server that is not the leader forwards its clients' writes (Ongaro's
    thesis, section 6.2)."""

    block: bytes


class FetchSnapshot(msgspec.Struct, frozen=True, gc=False):
    """Request for `length` bytes of the snapshot at `log_id`. The sender already has the bytes of the file `id` up to
    `offset`."""

    log_id: LogId
    id: int
    """0 if the sender has nothing yet and accepts any file."""
    offset: int
    length: int


class SnapshotChunk(msgspec.Struct, frozen=True, gc=False):
    """Bytes of the snapshot file `id`, which is `size` bytes long. A size of 0 means that the file no longer exists."""

    log_id: LogId
    id: int
    size: int
    offset: int
    data: bytes


class NoRoom(msgspec.Struct, frozen=True, gc=False):
    """Tells the leader that the sender's disk has no room for new data. If the leader sends this message, most disks
    are full (`coord.replica.integrity.disk_space`)."""


class PriorityReport(msgspec.Struct, frozen=True, gc=False):
    """The sender's priority, and whether the sender is able to lead (`coord.replica.leadership.priorities`)."""

    priority: int
    links: int
    """Number of voters to which the sender has a link."""
    ready_ms: int
    """Milliseconds for which the sender has been able to lead without a break; 0 if it is not able."""
    wants_answer: bool
    """Whether the receiver must answer with its own report."""


class CompareState(msgspec.Struct, frozen=True, gc=False):
    """Asks for a digest of the state at a future `index` (`coord.replica.integrity.state_comparison`)."""

    index: Index


class StateDigested(msgspec.Struct, frozen=True, gc=False):
    """Answer to `CompareState`."""

    index: Index
    digest: bytes
    """16 bytes."""


class CompareLog(msgspec.Struct, frozen=True, gc=False):
    """Asks for the hash of the log up to `log_id` (`coord.replica.integrity.log_comparison`)."""

    log_id: LogId


class LogHashed(msgspec.Struct, frozen=True, gc=False):
    """Answer to `CompareLog`."""

    index: Index
    hash: bytes
    """16 bytes."""


class StateDiffers(msgspec.Struct, frozen=True, gc=False):
    """Tells a member that its state at `index`, or its log up to there, differs from the majority's data."""

    index: Index


class Ping(msgspec.Struct, frozen=True, gc=False):
    """Asks for a `Pong`, to measure the round trip (`coord.replica.round_trips`)."""

    sent_us: int
    """The sender's monotonic clock in microseconds, modulo 2⁶⁴."""


class Pong(msgspec.Struct, frozen=True, gc=False):
    """Answer to `Ping`."""

    sent_us: int
    """Copy of `Ping.sent_us`."""


class Deltas(msgspec.Struct, frozen=True):
    """Changes of CRDT deltas that the receiver lacks (`coord.backends.crdt.exchange`)."""

    writer: str
    """Name of the sender's process."""
    parts: list[Part]
    positions: list[tuple[DeltaId, int]]
    """Position of the latest change in each copy that the sender passes on."""
    receiver: str
    """Name of the process whose changes are acknowledged; "" if the sender has not heard from that member."""
    acknowledged: list[tuple[DeltaId, int]]
    """Position up to which the sender has read each copy of that process."""


class ChainReport(msgspec.Struct, frozen=True, gc=False):
    """Tells the other members how far the sender has applied and stored the log (`coord.backends.chain.member`)."""

    index: int
    """Index up to which the sender has applied and stored the log."""
    stable: int
    """Highest index that the sender knows to be stable."""


class RelayedAppend(msgspec.Struct, frozen=True, gc=False):
    """An Append of the leader that travels down the chain (`coord.backends.chain.relay`)."""

    append: Append
    route: tuple[MemberId, ...]
    """Members that receive it after the receiver, in this order."""


ReplicaMessage = (
    Forward
    | FetchSnapshot
    | SnapshotChunk
    | NoRoom
    | PriorityReport
    | CompareState
    | StateDigested
    | CompareLog
    | LogHashed
    | StateDiffers
    | Ping
    | Pong
    | Deltas
    | ChainReport
    | RelayedAppend
)

REPLICA_MESSAGES: Final[tuple[type, ...]] = get_args(ReplicaMessage)

PeerMessage = Message | ReplicaMessage
