"""Messages between the main process of a server and a reader. Each message is a frame of msgpack. Both processes run
the same code, so the format has no version."""

from typing import Final

import msgspec

from coord.frontend.inputs import ConnectionId
from coord.frontend.request import Caller
from coord.raft.types import EntryBatch, Index, MemberId
from coord.tree.watches import Change, WatchTable
from coord_protocol.frames import frame


class Message(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=True):
    """Common settings and the encoding of all messages. It is never sent itself."""

    def encode(self) -> bytes:
        """Return the message's frame, with its length."""
        return frame(_encode(self))


_encode: Final = msgspec.msgpack.Encoder().encode


# From the reader


class Commands(Message, frozen=True):
    """Commands for the main process's command queue."""

    commands: list[bytes]


class AskIndex(Message, frozen=True):
    """Asks for a quorum round (`coord.frontend.read_index`)."""

    request: int


class Describe(Message, frozen=True):
    """Opens the proxy of a connection, or updates the identities of its client."""

    caller: Caller


class Delegate(Message, frozen=True):
    """One request for a proxy. `data` is the request's frame, with its length."""

    connection: ConnectionId
    data: bytes


class ProxyDrained(Message, frozen=True):
    """The client of a proxy has read all its output."""

    connection: ConnectionId


class CloseProxy(Message, frozen=True):
    """The connection of a proxy is closed."""

    connection: ConnectionId


class ProbeReply(Message, frozen=True):
    """Answer to the oldest unanswered `Probe`."""

    has_backlog: bool
    """Whether later messages of the stream already wait in the reader."""


ToMain = Commands | AskIndex | Describe | Delegate | ProxyDrained | CloseProxy | ProbeReply


# From the main process


class Apply(Message, frozen=True):
    """The main process begins to apply an entry batch."""

    batch: EntryBatch
    has_answers: bool
    """Whether proxies may be answered in the middle of this batch. The reader then waits for `Applied`."""


class Applied(Message, frozen=True):
    """The main process has finished a batch with `has_answers`."""


class Numbered(Message, frozen=True):
    """Answer to `Commands`: the commands' numbers in the main process's queue. This message precedes the entry batches
    that contain these commands."""

    first: int
    last: int


class IndexKnown(Message, frozen=True):
    """Answer to `AskIndex`."""

    request: int
    index: Index


class LeaderIs(Message, frozen=True):
    """The term or the leader has changed."""

    leader: MemberId | None


class BackendState(Message, frozen=True):
    """A new result of `coord.readers.reader.SharedState.export_state`."""

    state: bytes


class ProxyOutput(Message, frozen=True):
    """Output of a proxy: the reply to its oldest request, or the missed events of a setWatches."""

    connection: ConnectionId
    data: bytes
    is_full: bool
    """Whether the proxy serves nothing more until the client has read its replies."""

    index: int
    """The main process's applied index. The reader handles the answer at the same index."""

    gate: int
    """Index that must be stable before the client receives the answer (`coord.frontend.gates`)."""


class AddWatch(Message, frozen=True):
    """A delegated request has set a watch. The fields are the arguments of `Watches.add`."""

    table: WatchTable
    connection: ConnectionId
    path: str


class Fire(Message, frozen=True):
    """A backend has changed its own data. The ACL is not sent: it may be 10,000 times as long as the write."""

    change: Change


class Disconnect(Message, frozen=True):
    """The main process has closed the proxy of this connection."""

    connection: ConnectionId


class Congested(Message, frozen=True):
    """Back-pressure for delegated requests. Commands are limited by the reader's own command queue."""

    is_on: bool


class Probe(Message, frozen=True):
    """Asks for a `ProbeReply`."""


ToReader = (
    Apply
    | Applied
    | Numbered
    | IndexKnown
    | LeaderIs
    | BackendState
    | ProxyOutput
    | AddWatch
    | Fire
    | Disconnect
    | Congested
    | Probe
)
