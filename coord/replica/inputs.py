"""Inputs and outputs of a replica: the messages between the driver, which does the I/O, and the replica, which does
none.

Inputs contain data, never objects that do I/O: a connection is a number that the hub assigned. One input is created per
ready socket and turn, not per request.
"""

from collections.abc import Sequence
from typing import NewType, final

import msgspec

from coord.crdt.delta import DeltaId, Part
from coord.raft.configuration import Membership
from coord.raft.messages import Append, Message
from coord.raft.ready import Happened, Persist, ReadReady
from coord.raft.types import EntryBatch, Index, LogId, MemberId
from coord.replica.snapshots.disk_work import SnapshotAnswer
from coord.tree.alerts import Alert

ConnectionId = NewType("ConnectionId", int)


class ReplicaMessage(msgspec.Struct, frozen=True, gc=False):
    """Base class of the messages between replicas that are not for Raft."""


class Forward(ReplicaMessage, frozen=True, gc=False):
    """A block of commands sent to the leader. A server that is not the leader forwards its clients' writes (Ongaro's
    thesis, section 6.2)."""

    block: bytes


class FetchSnapshot(ReplicaMessage, frozen=True, gc=False):
    """Request for `length` bytes of the snapshot at `log_id`. The sender already has everything before `offset` of the
    file `id`."""

    log_id: LogId
    id: int
    """0 if the sender has nothing yet and accepts any file."""
    offset: int
    length: int


class SnapshotChunk(ReplicaMessage, frozen=True, gc=False):
    """Bytes of the snapshot file `id`, which is `size` bytes long. A size of 0 means that the file no longer exists."""

    log_id: LogId
    id: int
    size: int
    offset: int
    data: bytes


class NoRoom(ReplicaMessage, frozen=True, gc=False):
    """Tells the leader that the sender's disk has no room for new data; or, from the leader, that most disks have none
    (`coord.replica.disk_space`)."""


class CompareState(ReplicaMessage, frozen=True, gc=False):
    """Asks for a digest of the state at `index`, which is not applied yet (`coord.replica.comparison`)."""

    index: Index


class StateDigested(ReplicaMessage, frozen=True, gc=False):
    """Answer to `CompareState`."""

    index: Index
    digest: bytes
    """16 bytes."""


class CompareLog(ReplicaMessage, frozen=True, gc=False):
    """Asks for the hash of the log up to `log_id` (`coord.replica.log_comparison`)."""

    log_id: LogId


class LogHashed(ReplicaMessage, frozen=True, gc=False):
    """Answer to `CompareLog`."""

    index: Index
    hash: bytes
    """16 bytes."""


class StateDiffers(ReplicaMessage, frozen=True, gc=False):
    """Tells a member that its state at `index`, or its log up to there, differs from that of the majority."""

    index: Index


class Deltas(ReplicaMessage, frozen=True):
    """Changes of deltas that the receiver lacks (`coord.backends.crdt.exchange`)."""

    writer: str
    """Name of the sender's process."""
    parts: list[Part]
    positions: list[tuple[DeltaId, int]]
    """Position of the latest change in each copy that the sender passes on."""
    receiver: str
    """Name of the process whose changes are acknowledged; "" if the sender has not heard from that member."""
    acknowledged: list[tuple[DeltaId, int]]
    """Position up to which the sender has read each copy of that process."""


class ChainReport(ReplicaMessage, frozen=True, gc=False):
    """Tells the other members how far the sender has the log (`coord.backends.chain.member`)."""

    index: int
    """Index up to which the sender has applied and stored the log."""
    stable: int
    """Highest index that the sender knows to be stable."""


class RelayedAppend(ReplicaMessage, frozen=True, gc=False):
    """An Append of the leader that travels down the chain (`coord.backends.chain.relay`)."""

    append: Append
    route: tuple[MemberId, ...]
    """Members that receive it after the receiver, in this order."""


PeerMessage = Message | ReplicaMessage


class Opened(msgspec.Struct, frozen=True, gc=False):
    """A client connected; nothing was read yet."""

    connection: ConnectionId
    address: str
    """The client's IP address as text. It is the client's identity in the ACL scheme `ip`."""

    subject: str = ""
    """Subject of the client's certificate (RFC 2253), or empty. It is the client's identity in the ACL scheme
    `x509`."""

    is_operator: bool = False
    """Whether the connection was made through the server's operator socket."""


@final
class Received(msgspec.Struct, frozen=True, gc=False):
    """Bytes from a client, in order, split at any position. Empty if the client has read everything that it was sent
    (`Replies.full`)."""

    connection: ConnectionId
    data: bytes


class Closed(msgspec.Struct, frozen=True, gc=False):
    """The connection was closed. Its session continues until the client closes it or it expires."""

    connection: ConnectionId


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


@final
class Persisted(msgspec.Struct, frozen=True, gc=False):
    """Everything handed to the disk up to and including this token is durable."""

    token: int


class HandOver(msgspec.Struct, frozen=True, gc=False):
    """This server is about to stop: transfer leadership and accept no new clients."""


class DataLost(msgspec.Struct, frozen=True, gc=False):
    """Another member says that this one has lost votes or entries that it acknowledged."""


class DiskRoom(msgspec.Struct, frozen=True, gc=False):
    """The disk has no more space for new data, or has it again."""

    has_room: bool


class Woken(msgspec.Struct, frozen=True, gc=False):
    """A turn is due, because the link between a member and its reader has received messages."""


RareInput = Woken | Opened | Closed | PeerUp | PeerLost | HandOver | DataLost | DiskRoom | SnapshotAnswer
Input = Received | FromPeer | Persisted | RareInput


class ClusterKnown(msgspec.Struct, frozen=True, gc=False):
    """Event: the log says which cluster this is. Reported once per start."""

    cluster_id: int


class MembersKnown(msgspec.Struct, frozen=True, gc=False):
    """Event: this is the newest configuration in the log, committed or not. Reported at the start and after each
    change, also when the configuration reverts to an earlier one because the newer one was not committed."""

    membership: Membership


class FrameTooLong(msgspec.Struct, frozen=True, gc=False):
    """Event: a client was disconnected because its request was too long."""

    address: str
    length: int
    limit: int


class DiskFull(msgspec.Struct, frozen=True, gc=False):
    """This leader refuses commands that need space, because the disks of `members` are full; or it accepts them again,
    if there are none."""

    members: list[MemberId]


class LimitReached(msgspec.Struct, frozen=True, gc=False):
    """Event: a connection was closed, or a request refused, because of a limit."""

    address: str
    what: str
    """The refused request, or "disconnected"."""
    limit: str
    """Name and value of the limit."""


class RequestFailed(msgspec.Struct, frozen=True, gc=False):
    """Event: serving a request raised an exception, which is a bug in the server. The connection was closed; other
    clients are not affected."""

    address: str
    error: Exception


class ReplyTooLong(msgspec.Struct, frozen=True, gc=False):
    """Event: a reply is longer than ZooKeeper's own clients accept by default; they disconnect."""

    address: str
    path: str
    """Path that the client requested."""
    length: int
    limit: int


class LevelRaised(msgspec.Struct, frozen=True, gc=False):
    """Event: all members support this feature level, and it is in force from now on (`coord.tree.levels`)."""

    level: int


class SnapshotTaken(msgspec.Struct, frozen=True, gc=False):
    """Event: a snapshot of this server's state is durable."""

    index: int
    size: int


class SnapshotInstalled(msgspec.Struct, frozen=True, gc=False):
    """Event: this server lagged so far behind that it installed another member's snapshot."""

    index: int
    before: int
    """Last index that this server had applied before."""


class ContentRefused(msgspec.Struct, frozen=True, gc=False):
    """Event: a snapshot or a command from another member was rejected. The link stays open."""

    sender: int
    reason: str


class PeerRefused(msgspec.Struct, frozen=True, gc=False):
    """Event: a message from this member was ignored, because no correct member can have sent it. The link must be
    closed."""

    sender: MemberId
    reason: str


class Audited(msgspec.Struct, frozen=True, gc=False):
    """Event: a client has requested a change. Only with `ReplicaConfig.audit`."""

    session: int
    session_name: str
    address: str
    identities: tuple[tuple[str, str], ...]
    is_operator: bool
    request: bytes
    """The request's frame, without its length."""
    reply: bytes | None
    """The reply's frame, with its length; None if the outcome is unknown."""
    zxid: int
    """Entry of the log that decided the outcome; 0 if it was decided elsewhere."""


Event = (
    Happened
    | Audited
    | ClusterKnown
    | MembersKnown
    | LevelRaised
    | FrameTooLong
    | LimitReached
    | RequestFailed
    | ReplyTooLong
    | Alert
    | SnapshotTaken
    | SnapshotInstalled
    | ContentRefused
    | DiskRoom
    | DiskFull
    | PeerRefused
)
"""Events are meant for the server's log and its data directory; the replica does not depend on them."""


class ReplicaReady(msgspec.Struct, gc=False):
    """Work that follows from the inputs of a turn, in this order. `apply` takes `committed` and `reads`."""

    messages: list[tuple[MemberId, Sequence[PeerMessage]]]
    """One entry per peer."""
    notices: Sequence[tuple[MemberId, Sequence[PeerMessage]]]
    """Messages that are sent last, after the replies to clients (`coord.raft.ready`)."""
    persist: Persist | None
    committed: list[EntryBatch]
    reads: list[ReadReady]


class Replies(msgspec.Struct, gc=False):
    """Output of a turn for clients: at most one chunk per connection, then the connections to close after it is
    sent."""

    chunks: list[tuple[ConnectionId, bytes]]
    closing: list[ConnectionId] = []
    full: list[ConnectionId] = []
    """Connections among `chunks` whose next requests wait until the client has read its replies."""
    reading: dict[ConnectionId, bool] = {}
    """Connections whose reading starts (True) or stops (False)."""
