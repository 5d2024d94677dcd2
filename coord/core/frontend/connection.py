"""State of one client connection.

The requests of a connection are answered in order, and each request sees the state that its predecessors have left: a
read sees the writes before it, and no write after it. `RequestQueue` has the requests that wait for their replies:

* A write takes a slot, and waits for the log.
* A read behind a write waits in a slot of its own. It is answered at the moment when the write is applied.
* A read that has no request before it is answered at once, without a slot.
* Some requests, such as a snapshot, are answered neither by the log nor from the state. The writes behind such a
  request enter the log only when that request is answered.
* A `sync` waits for a quorum round. The writes behind it do not wait: see `ReplyQueue.when_current`.
"""

from collections import deque
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Annotated, Final, NamedTuple

import msgspec

from coord.core.frontend.inputs import ConnectionId, KerberosExchange
from coord.core.frontend.operations import Operation
from coord.core.frontend.reply_encoding import EncodeOutcome
from coord.core.frontend.request import Caller
from coord.core.limits import Limit
from coord.core.state.machine import OnOutcome

MAX_LARGE_BYTES: Final[Annotated[int, Limit(is_scaled=True, smallest=1)]] = 1024 * 1024
"""Bytes of large replies that a client is sent before it must read them. A request of thirty bytes can ask for a
megabyte. If all requests of one packet were answered in the same turn, the replies could take gigabytes."""

SMALL_BYTES: Final[Annotated[int, Limit(smallest=64)]] = 512
"""Maximum length of a small reply. The small replies to one packet take a megabyte or two."""

MAX_QUEUED_BYTES: Final[Annotated[int, Limit(is_scaled=True, smallest=1)]] = 1024 * 1024
"""Limit for the total weight of a connection's requests that wait for earlier replies: see `Slot.weight`."""

MAX_UNSENT_BYTES: Final[Annotated[int, Limit(is_scaled=True)]] = 32 * 1024 * 1024
"""A client is disconnected if it has more unread bytes of large replies than this limit. Only reads behind a write
can reach this limit, if other clients enlarge the znodes while the reads wait: these reads cannot be postponed."""

MAX_ANSWERED_BYTES: Final[Annotated[int, Limit(is_scaled=True)]] = 4 * 1024 * 1024
"""Limit for the replies to the reads behind a single write, in bytes. A client that exceeds it is disconnected."""

LONG_WRITE_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 4096
"""Length in bytes above which a write counts as long. The reads behind a long write are weighed as if they returned the
written data."""

SLOT_BYTES = 512
"""Memory of a `Slot` in bytes, without its frame."""


class Phase(Enum):
    """The stages in the life of a connection."""

    HANDSHAKE = auto()
    """The client has not sent its handshake yet."""

    ATTACHING = auto()
    """The command that creates or attaches the session is on its way through the log."""

    OPEN = auto()

    READ_ONLY = auto()
    """The server has no quorum, and serves the client from its own state (`coord.core.frontend.sessions.read_only`).
    Status-only connections are in this phase too."""

    CLOSING = auto()
    """The remaining output is sent, and then the socket is closed."""


class Pause(Enum):
    """Reasons for which the next request of a connection is not served."""

    ATTACHING = auto()
    """The connection has no session yet."""

    BLOCKED = auto()
    """The next request must wait until all earlier requests are answered."""

    IN_STEPS = auto()
    """The current request is served over several turns."""

    CHECKING_TOKEN = auto()
    """The current request has a Kerberos token, which is checked outside of the turns."""

    LISTENER_FULL = auto()
    """The `RequestListener` has no room for the next request."""

    OUTPUT_FULL = auto()
    """The client must read its replies first (`MAX_LARGE_BYTES`)."""

    ENDING = auto()
    """The last request was served. The connection is closed when all its requests are answered."""

    CLOSED = auto()


class Served(Enum):
    """Result of an attempt to serve a request."""

    FAST = auto()
    """The request took only microseconds."""

    SLOW = auto()
    """The request may have taken long, so the turn's time budget must be checked."""

    BLOCKED = auto()
    """The connection is blocked, and the same request must be served again later."""


Wait = Callable[[Callable[[], None]], None]
"""A step that has to wait yields this function. It gets the function that schedules the next step."""

Steps = Iterator[Wait | None]
"""A request that is served over several turns: it yields after each step. Its first step does not wait."""

ReplySteps = Generator[Wait | None, None, bytes]
"""The `Steps` of a read, which return the frame of its reply."""

Answer = Callable[[Caller, int, bytes], bytes | ReplySteps]
"""Answers a request from the present state: (caller, xid, frame) → the frame of the reply, or steps that return it."""

Observer = Callable[[bytes | None, int], None]
"""A function that is called when the reply to a request is decided, even if the client has disconnected. The arguments
are the frame of the reply, and the zxid of the log entry that has decided it, or 0 if no entry has. The frame is
None if the request is discarded without any effect, because its connection has closed."""


class Slot(msgspec.Struct, eq=False):
    """Place of one request in its connection's order of replies."""

    connection: Connection
    xid: int
    received_at: float

    encode: EncodeOutcome | None = None
    """Encodes the reply of a write when its command is applied. None for all other requests."""

    observer: Observer | None = None
    """Receives the reply that `encode` returns."""

    answer: Answer | None = None
    """Answers the request as soon as all earlier requests are answered. None while the reply is not known."""

    frame: bytes = b""
    """The part of the request that `answer` needs."""

    weight: int = 0
    """Bytes of the request and of its expected reply. A write that is in the command queue has no weight, because
    `ReplicaConfig.max_outstanding_bytes` limits these writes."""

    read: Operation | None = None
    """Type of the request if it is a read, whose reply may have to wait at a gate
    (`coord.core.frontend.subtrees.gates`)."""

    backend: object = None
    """The `coord.core.frontend.subtrees.backend.Backend` that serves this write. None for all other requests."""

    on_current: Callable[[], None] | None = None
    """Callback of a request that waits until this server's state is current: see `ReplyQueue.when_current`."""


class HeldCommand(NamedTuple):
    """A command that waits for the replies to earlier requests of its connection, or for its admission."""

    command: bytes
    receiver: Slot | OnOutcome
    """Gets the outcome: see `CommandQueue.add`."""
    work: int
    """Cost of the command in bytes: see `coord.core.frontend.flow.fair_queue`."""


@dataclass(slots=True)
class ClientInbox:
    """Bytes from the client that are not served yet (`coord.core.frontend.flow.intake`)."""

    unread: bytearray = field(default_factory=bytearray)

    needed: int = 0
    """Length that `unread` must have to contain a complete first frame."""

    steps: Steps | None = None
    """Remaining steps of a request that is served over several turns."""

    is_scheduled: bool = False
    """Whether the connection is in `Backlog.short` or in `Backlog.long`."""

    is_stopped: bool = False
    """Whether the hub has stopped reading from the socket."""

    received: int = 0
    """Number of requests that were served."""


@dataclass(slots=True)
class RequestQueue:
    """Requests that were served, and wait for their replies (`coord.core.frontend.flow.reply_queue`)."""

    pending: deque[Slot] = field(default_factory=deque)
    """One slot for each request, the oldest first."""

    weight: int = 0
    """Sum of the weights of `pending`, or the memory of the request that is served in steps."""

    longest_write: int = 0
    """Length of the longest write in `pending`; 0 if no write is longer than `LONG_WRITE_BYTES`."""

    held: deque[Slot | HeldCommand] = field(default_factory=deque)
    """Slots of the requests that the log does not answer, and the commands that wait behind them, in the order of the
    requests. The first item is always a slot."""

    waiting: deque[HeldCommand] = field(default_factory=deque)
    """Commands that wait for their admission by the `FairQueue`. They precede all commands in `held`."""

    virtual_finish: float = 0.0
    """Rank of the connection in the `FairQueue`, which admits the command with the lowest rank first. Each command
    raises the rank by its work. Otherwise a client that floods the server could take the whole window."""

    confirmed_xid: int | None = None
    """Xid of a blocked linearizable read whose quorum round has ended. Without this mark, the read would start another
    round each time that it is served again."""


@dataclass(slots=True)
class ClientOutbox:
    """Replies and watch events that are not sent yet (`coord.core.frontend.flow.output`)."""

    frames: list[bytes] = field(default_factory=list)

    is_listed: bool = False
    """Whether `ClientOutput` has the connection on its list of ready connections, or holds it."""

    large_bytes: int = 0
    """Bytes of large replies since the client had last read all its output."""

    held_bytes: int = 0
    """Bytes of `frames` while the connection is in `ClientOutput.held`."""

    sent: int = 0
    """Number of replies and watch events."""


@dataclass(slots=True)
class Liveness:
    """The client's heartbeats, and how far the log has recorded them
    (`coord.core.frontend.sessions.keep_alives`)."""

    timeout_ms: int = 0
    """The session timeout that the handshake has negotiated."""

    reply_window: float = 0.0
    """Seconds after `confirmed_request_at` in which replies may be sent: a third of the timeout, plus the grace
    period. A later reply could make the client trust a session that has expired."""

    confirmed_request_at: float = 0.0
    """Arrival time of the newest request that the log is known to have recorded as a heartbeat."""

    last_request_at: float = 0.0
    """Arrival time of the newest request."""

    unconfirmed_since: float = 0.0
    """Arrival time of the first request since the log last caught up with the client's heartbeats. A client that
    waits too long from this time on is disconnected, so that it can try another server before its session expires."""

    is_in_next_keep_alive: bool = False
    """Whether the connection is on the list for the next keep-alive command."""

    pings: int = 0
    """Number of the SDK's pings that wait for the next keep-alive command."""


@dataclass(slots=True)
class Login:
    """The progress of the client's authentication (`coord.core.frontend.handlers.authentication`)."""

    nonce: str = ""
    """Nonce of the DIGEST-MD5 challenge that the client has not answered yet."""

    kerberos: KerberosExchange | None = None
    """The Kerberos login that the client has begun, and not finished."""

    xid: int = 0
    """Xid of the request whose Kerberos token is being checked."""

    sasl_users: frozenset[str] = frozenset()
    """Users whose passwords from the server's file the client has proved. Kerberos users are not among them."""

    superusers: frozenset[str] = frozenset()
    """Names with which the client has proved the superuser's password."""

    is_admitted: bool = False
    """Whether the client has an identity in a scheme of `ReplicaConfig.required_auth`. This flag is set before
    `Caller.identities` has the identity, because clients do not wait for the reply to `auth`."""


@dataclass(slots=True, eq=False)
class Connection:
    """One connection of a client. The docstring of each part names the module that is responsible for the part."""

    id: ConnectionId
    caller: Caller
    opened_at: float
    phase: Phase = Phase.HANDSHAKE

    pauses: set[Pause] = field(default_factory=set)
    """The next request is served only while this set is empty. Only `Backlog.resume` removes a reason."""

    inbox: ClientInbox = field(default_factory=ClientInbox)
    queue: RequestQueue = field(default_factory=RequestQueue)
    outbox: ClientOutbox = field(default_factory=ClientOutbox)
    liveness: Liveness = field(default_factory=Liveness)
    login: Login = field(default_factory=Login)

    session_name: str = ""
    """Name in the handshake, which a new session gets."""

    knows_read_only: bool = False
    """Whether the client's handshake had the byte `readOnly`. The answer must then have that byte too."""

    def pause(self, reason: Pause) -> None:
        """Serve no further request until `Backlog.resume` is called with the same reason."""
        self.pauses.add(reason)

    def block(self) -> Served:
        """Leave the current request and all later requests unserved until all earlier requests are answered."""
        assert self.queue.pending, "a blocked connection is resumed by the reply to an earlier request"
        self.inbox.received -= 1  # the request is counted again when it is served
        self.pause(Pause.BLOCKED)
        return Served.BLOCKED

    def count_unsent(self, size: int) -> None:
        """Count bytes of large or held output. Above `MAX_LARGE_BYTES`, pause the connection until the client has read
        its output."""
        self.outbox.large_bytes += size
        if self.outbox.large_bytes > MAX_LARGE_BYTES:
            self.pause(Pause.OUTPUT_FULL)

    def may_reply(self, now: float) -> bool:
        """Return whether the session is certain to live long enough for the client to be sent a reply now."""
        return now - self.liveness.confirmed_request_at <= self.liveness.reply_window or not self.caller.has_session
