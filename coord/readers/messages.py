"""Messages between a member and its reader, each a frame of msgpack. Both processes run the same code, so the format
has no version."""

from typing import Final, Literal

import msgspec

from coord.frontend.inputs import ConnectionId
from coord.raft.types import EntryBatch, Index, MemberId
from coord.tree.acl import Acl, Identity
from coord.tree.outcomes import MAX_EVENTS_PER_STEP
from coord.tree.watches import Watches
from coord_protocol.frames import frame
from coord_protocol.paths import parent_of


class Message(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=True):
    def encode(self) -> bytes:
        """Return the message's frame, with its length."""
        return frame(_encode(self))


_encode: Final = msgspec.msgpack.Encoder().encode


# -- from the reader


class Commands(Message, frozen=True):
    """Commands for the member's command queue."""

    commands: list[bytes]


class AskIndex(Message, frozen=True):
    """A round of ReadIndex (`coord.frontend.read_index`)."""

    request: int


class Describe(Message, frozen=True):
    """Creates or updates the proxy of a connection. The fields are those of `Connection`."""

    connection: ConnectionId
    address: str
    session: int
    epoch: int
    identities: tuple[Identity, ...]
    is_operator: bool
    has_extensions: bool
    is_open: bool
    """False in read-only mode."""


class Delegate(Message, frozen=True):
    """Input for a proxy: one request with its length, or nothing if the client has read all replies (see
    `Received`)."""

    connection: ConnectionId
    data: bytes


class CloseProxy(Message, frozen=True):
    """The connection of a proxy is closed."""

    connection: ConnectionId


class ProbeReply(Message, frozen=True):
    """Answer to the oldest unanswered `Probe`."""

    has_backlog: bool
    """Whether later messages of the stream already wait in the reader."""


ToMember = Commands | AskIndex | Describe | Delegate | CloseProxy | ProbeReply


# -- from the member


class Apply(Message, frozen=True):
    batch: EntryBatch
    has_answers: bool
    """Whether proxies may be answered in the middle of this batch. The reader then waits for `Applied`."""


class Applied(Message, frozen=True):
    """The member has finished a batch with `has_answers`."""


class Numbered(Message, frozen=True):
    """Answer to `Commands`: their numbers in the member's command queue. It precedes the batches with them."""

    first: int
    last: int


class IndexKnown(Message, frozen=True):
    """Answer to `AskIndex`."""

    request: int
    index: Index


class LeaderIs(Message, frozen=True):
    leader: MemberId | None


class ChainState(Message, frozen=True):
    """The fields of the member's `ChainReads`. Both processes read the same clock."""

    lease_until: float
    stable: int
    is_disk_stalled: bool


class Answer(Message, frozen=True):
    """Output of a proxy: the reply to its oldest request, or the missed events of a setWatches."""

    connection: ConnectionId
    data: bytes
    is_full: bool
    """Whether the proxy serves nothing more until the client has read its replies."""

    index: int
    """The member's applied index. The reader handles the answer at the same index."""

    gate: int
    """Index that must be stable before the client receives the answer (`coord.frontend.gates`); 0 for none."""


class AddWatch(Message, frozen=True):
    """A delegated request has set a watch. The fields are the arguments of `Watches.add`."""

    table: int
    connection: int
    path: str


class Fire(Message, frozen=True):
    """A CRDT znode has changed outside of the log. Its ACL is not sent: it may be 10,000 times as long as
    the request."""

    change: Literal["created", "deleted", "data"]
    path: str
    zxid: int

    def fire(self, watches: Watches, acl: Acl, parent_acl: Acl) -> None:
        """Deliver all events of this change."""
        if self.change == "data":
            watches.fire_data_changed(self.path, self.zxid, acl)
        else:
            fire = watches.fire_created if self.change == "created" else watches.fire_deleted
            fire(self.path, parent_of(self.path), self.zxid, acl, parent_acl)
        if watches.events_since_pause > MAX_EVENTS_PER_STEP:
            for _ in watches.pause_and_deliver():
                pass


class Disconnect(Message, frozen=True):
    """The member has closed the proxy of this connection."""

    connection: ConnectionId


class Congested(Message, frozen=True):
    """Back-pressure for delegated requests. Commands need none: the reader's own command queue limits them."""

    is_on: bool


class Probe(Message, frozen=True):
    """Asks for a `ProbeReply`."""


ToReader = (
    Apply
    | Applied
    | Numbered
    | IndexKnown
    | LeaderIs
    | ChainState
    | Answer
    | AddWatch
    | Fire
    | Disconnect
    | Congested
    | Probe
)
