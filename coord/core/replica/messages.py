"""Messages between members that are not for Raft.

Their tags begin at 64, which leaves room for more messages of Raft. `coord.server.peers.codec` encodes and checks them.
"""

from typing import Annotated, Final, get_args

from msgspec import Meta

from coord.core.limits import Limit
from coord.core.raft.membership import MAX_MEMBER_ID
from coord.core.raft.messages import Append, Message
from coord.core.raft.types import MAX_BATCH_BYTES, Index, LogId, MemberId, Number, WireStruct
from coord.core.state.cluster.members import MAX_MEMBERS
from coord.core.state.subtrees.crdt.delta import DeltaId, DeltaPart

MAX_CHUNK_BYTES: Final[Annotated[int, Limit(is_scaled=True)]] = 1 << 20
"""Four times the requested length; limits the memory that another member can make us use."""

MAX_COPIED_BYTES: Final[Annotated[int, Limit(is_scaled=True)]] = 16 << 20
"""Size of the largest file of the history that a member sends. Only znodes of several megabytes make larger files."""

MAX_DELTAS = 1 << 20
"""Maximum number of deltas in each list of `Deltas`. Each process that has ended leaves only a few unmerged deltas."""

_Digest = Annotated[bytes, Meta(min_length=16, max_length=16)]
_Member = Annotated[MemberId, Meta(ge=0, le=MAX_MEMBER_ID)]
_Writer = Annotated[str, Meta(max_length=64)]  # `DeltaId.writer` has at most 27 characters
_Positions = Annotated[list[tuple[DeltaId, Number]], Meta(max_length=MAX_DELTAS)]


class Forward(WireStruct, frozen=True, tag=64):
    """A block of commands sent to the leader. A server that is not the leader forwards its clients' writes (Ongaro's
    thesis, section 6.2)."""

    block: Annotated[bytes, Meta(max_length=MAX_BATCH_BYTES)]


class FetchSnapshot(WireStruct, frozen=True, tag=65):
    """Request for `length` bytes of the snapshot at `log_id`. The sender already has the bytes of the file `id` up to
    `offset`."""

    log_id: LogId
    id: Number
    """0 if the sender has nothing yet and accepts any file."""
    offset: Number
    length: Annotated[int, Meta(ge=1, le=MAX_CHUNK_BYTES)]


class SnapshotChunk(WireStruct, frozen=True, tag=66):
    """Bytes of the snapshot file `id`, which is `size` bytes long. A size of 0 means that the file no longer exists."""

    log_id: LogId
    id: Number
    size: Number
    offset: Number
    data: Annotated[bytes, Meta(max_length=MAX_CHUNK_BYTES)]


class NoDiskSpace(WireStruct, frozen=True, tag=67):
    """Tells the leader that the sender's disk has no room for new data. If the leader sends this message, it refuses
    the commands that need space (`coord.core.replica.integrity.disk_space`)."""


class CompareState(WireStruct, frozen=True, tag=69):
    """Asks for a digest of the state at a future `index` (`coord.core.replica.integrity.state_comparison`)."""

    index: Index


class StateDigested(WireStruct, frozen=True, tag=70):
    """Answer to `CompareState`."""

    index: Index
    digest: _Digest


class StateDiffers(WireStruct, frozen=True, tag=73):
    """Tells a member that its state at `index` differs from the majority's state."""

    index: Index


class Deltas(WireStruct, frozen=True, gc=True, tag=76):
    """Changes of CRDT deltas that the receiver lacks (`coord.core.features.crdt.exchange`)."""

    writer: _Writer
    """Name of the sender's process."""
    parts: Annotated[list[DeltaPart], Meta(max_length=MAX_DELTAS)]
    positions: _Positions
    """Position of the latest change in each copy that the sender passes on."""
    receiver: _Writer
    """Name of the process whose changes are acknowledged; "" if the sender has not heard from that member."""
    acknowledged: _Positions
    """Position up to which the sender has read each copy of that process."""
    number: Number = 0
    """Number of this message among the messages of the sender's process."""
    answered: Number = 0
    """Number of the latest message that the sender has received from the process `receiver`."""


class ChainReport(WireStruct, frozen=True, tag=77):
    """Tells the other members how far the sender has applied and stored the log
    (`coord.core.features.chain.member`)."""

    index: Number
    """Index up to which the sender has applied and stored the log."""
    stable: Number
    """Highest index that the sender knows to be stable."""


class RelayedAppend(WireStruct, frozen=True, tag=78):
    """An Append of the leader that travels down the chain (`coord.core.features.chain.relay`)."""

    append: Append
    route: Annotated[tuple[_Member, ...], Meta(max_length=MAX_MEMBERS)]
    """Members that receive it after the receiver, in this order."""


class FetchHistory(WireStruct, frozen=True, tag=79):
    """Asks for a part of the history's file that precedes a position (`coord.core.features.archive.backfill`)."""

    zxid: Number
    skip: Number
    offset: Number
    length: Annotated[int, Meta(ge=1, le=MAX_COPIED_BYTES)]


class HistoryPart(WireStruct, frozen=True, tag=80):
    """Answer to `fetch`. The file consists of an encoded `FileHead` and a body."""

    fetch: FetchHistory
    size: Annotated[int, Meta(ge=0, le=MAX_COPIED_BYTES)] = 0
    """Length of the file in bytes; 0 if the sender cannot send that file."""
    head_size: Number = 0
    checksum: Number = 0
    """CRC-32 of the file; only in the last part."""
    data: Annotated[bytes, Meta(max_length=MAX_COPIED_BYTES)] = b""


ReplicaMessage = (
    Forward
    | FetchSnapshot
    | SnapshotChunk
    | NoDiskSpace
    | CompareState
    | StateDigested
    | StateDiffers
    | Deltas
    | ChainReport
    | RelayedAppend
    | FetchHistory
    | HistoryPart
)

REPLICA_MESSAGES: Final[tuple[type, ...]] = get_args(ReplicaMessage)

PeerMessage = Message | ReplicaMessage
