"""Inputs and outputs of a replica: the messages between the driver, which does the I/O, and the replica, which does
none. The inputs and outputs for clients are in `coord.core.frontend.inputs`."""

from collections.abc import Sequence
from typing import Final, final

import msgspec

from coord.core.frontend.inputs import Closed, Drained, LoginsChanged, Opened, Received, TokenChecked
from coord.core.raft.ready import Persist
from coord.core.raft.types import EntryBatch, MemberId
from coord.core.replica.disk_requests import HistoryAnswer, SnapshotAnswer
from coord.core.replica.messages import PeerMessage


@final
class FromPeer(msgspec.Struct, frozen=True, gc=False):
    """All messages of one frame from another member, in the order in which they were sent."""

    sender: MemberId
    messages: list[PeerMessage]


class PeerUp(msgspec.Struct, frozen=True, gc=False):
    """The link to a member was established, possibly again. Messages sent before may be lost."""

    member: MemberId


class PeerLost(msgspec.Struct, frozen=True, gc=False):
    """The link to a member broke. The member may be down, but this is no proof."""

    member: MemberId


SENDING_INTERVAL: Final = 0.02
"""Shortest time in seconds between two `PeerSending` for the same member."""


class PeerSending(msgspec.Struct, frozen=True, gc=False):
    """More bytes of a long frame have arrived. The member's later messages, such as heartbeats, wait behind it."""

    member: MemberId
    seconds: float
    """Time since the frame has begun to arrive."""


@final
class Persisted(msgspec.Struct, frozen=True, gc=False):
    """Everything that the disk was given, up to and including the write with this token, is durable."""

    token: int


class TransferLeadership(msgspec.Struct, frozen=True, gc=False):
    """This server is about to stop. If it is the leader, it transfers the leadership."""


class DataLost(msgspec.Struct, frozen=True, gc=False):
    """Another member says that this member has lost votes or entries that it had acknowledged."""


class Removed(msgspec.Struct, frozen=True, gc=False):
    """Another member says that this member was removed from the cluster."""


class DiskSpaceChanged(msgspec.Struct, frozen=True, gc=False):
    """The disk has no more space for new data, or has space again. A disk without space repeats this input for each new
    segment of the log."""

    has_room: bool


RareInput = (
    Opened
    | Drained
    | Closed
    | TokenChecked
    | LoginsChanged
    | PeerUp
    | PeerLost
    | PeerSending
    | TransferLeadership
    | DataLost
    | Removed
    | DiskSpaceChanged
    | SnapshotAnswer
    | HistoryAnswer
)


Input = Received | FromPeer | Persisted | RareInput


class ReplicaReady(msgspec.Struct, gc=False):
    """Work that follows from the inputs of a turn. `Replica.apply` takes `committed`."""

    messages: list[tuple[MemberId, Sequence[PeerMessage]]]
    """One item for each frame."""
    persist: Persist | None
    committed: list[EntryBatch]
