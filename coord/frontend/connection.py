"""State of one client connection: its requests, replies and session.

Requests are answered in order, and each sees the state that its predecessors left: a read sees the writes before it and
none after it. A write takes a slot in `pending` and waits for the log. A read after it waits in its own slot and is
answered at the moment when the write is applied, even if the client has not yet read earlier replies. If nothing is
pending, a read is answered at once without a slot. Some requests, such as `sync`, are answered neither by the log nor
from the state; writes after them enter the log when they are answered (`held`).

ZooKeeper clients take any reply as proof that their session is alive, and give up by themselves only two thirds of the
timeout later. So a reply is sent only if a message that the client sent within the last third of the timeout (plus the
grace period of every deadline) is known to be committed as a keep-alive: see `is_covered`. kazoo does not give up while
it sends requests, so the server also closes the connection before the session can expire (`close_unconfirmed`).
"""

from collections import deque
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from enum import Enum

import msgspec

from coord.frontend.inputs import ConnectionId
from coord.tree.acl import Identity
from coord.tree.machine import Outcome

BODY = 8  # offset of the record in a request frame, after xid and opcode

MAX_LARGE_BYTES = 1024 * 1024
"""Bytes of large answers that a client is sent before it must read them. Some thirty bytes of request can ask for a
megabyte: if all requests of one packet were answered in the same turn, the answers could take gigabytes."""

SMALL_BYTES = 512
"""Answers up to this length are not counted as large. Such answers to one packet of requests take a megabyte or two."""

MAX_QUEUED_BYTES = 1024 * 1024
"""Limit for the total weight of a connection's requests that wait for earlier answers: see `Slot.weight`."""

MAX_OWED_BYTES = 32 * 1024 * 1024
"""Bytes of large answers that a client has not read, above which it is disconnected. Only reads after a write can reach
this limit, if other clients have enlarged the znodes since: these reads must be answered when the write is applied."""

MAX_ANSWERED_BYTES = 4 * 1024 * 1024
"""The same limit for reads after a single write, which are all answered at once."""

LONG_WRITE_BYTES = 4096
"""Length of a write from which on the reads after it are weighed as if they returned the written data."""

SLOT_BYTES = 512
"""Memory of a request in `pending` in bytes, without its frame."""


class Phase(Enum):
    HANDSHAKE = "nothing understood yet"
    ATTACHING = "its session is on its way through the log; later bytes wait"
    OPEN = "served"
    READ_ONLY = "served what this server has; see `coord.frontend.read_only`"
    CLOSING = "what it is owed is sent, then it is closed"


@dataclass(slots=True, eq=False)
class Connection:
    id: ConnectionId
    address: str
    opened_at: float

    subject: str = ""
    """Subject of the client's certificate; "" if it has presented none, or one without a name."""

    is_operator: bool = False
    """Whether the client may send the requests of `coord.frontend.operators`: it connected through the server's
    operator socket, or has proved the identity `super`. The latter may not be applied yet, because clients do not wait
    for the answer to `auth`."""

    phase: Phase = Phase.HANDSHAKE
    unread: bytearray = field(default_factory=bytearray)
    """Bytes that are not served yet: see `coord.frontend.intake`."""

    needed: int = 0
    """Length that `unread` must have to contain a complete first frame."""

    session: int = 0
    """Session id. Negative for a session of a read-only server, which owns nothing and is unknown to other servers."""

    epoch: int = 0
    """Zxid of the session's creation or latest attach. Commands of an older connection have an older epoch."""

    timeout_ms: int = 0
    patience: float = 0.0
    """Seconds after a committed keep-alive during which replies may be sent: a third of the timeout plus the grace
    period."""

    covered_at: float = 0.0
    """Arrival time of the newest request that is known to be committed as a keep-alive."""

    touched_at: float = 0.0
    """Arrival time of the newest request."""

    is_touched: bool = False
    """Whether the connection is on the list for the next keep-alive."""

    is_halted: bool = False
    """Whether its next frame must wait: one of the next three fields is true, it has `steps`, or it is attaching or
    closed."""

    is_ending: bool = False
    """Whether its last request was served. It is closed once everything is answered."""

    is_full: bool = False
    """Whether the client must read its replies first (`MAX_LARGE_BYTES`)."""

    is_blocked: bool = False
    """Whether its next request must wait until nothing is pending."""

    confirmed_xid: int | None = None
    """Xid of a blocked linearizable read for which this server's state is recent enough."""

    steps: Iterator[None] | None = None
    """Remaining steps of a request that is served over several turns. The next request is served after that."""

    is_waiting: bool = False
    """Whether it is in `Connections.waiting`."""

    is_stopped: bool = False
    """Whether reading from its socket is stopped."""

    large_bytes: int = 0
    """Bytes of large answers since the client had last read everything."""

    held_bytes: int = 0
    """Bytes of its output while it is in `Connections.held`."""

    pings: int = 0
    """Number of pings that no keep-alive covers yet."""

    identities: tuple[Identity, ...] = ()
    """Identities that are applied."""

    pending: deque["Slot"] = field(default_factory=deque)
    """Requests without an answer, in order."""

    queued_bytes: int = 0
    """Sum of the weights of `pending`."""

    longest_write: int = 0
    """Length of the longest write request in `pending`, if any is longer than `LONG_WRITE_BYTES`."""

    held: deque[tuple["Slot", bytes | None]] = field(default_factory=deque)
    """Requests that the log does not answer (with None), and the writes after them that wait for their answers (with
    their commands), in order. The first one is always such a request."""

    last_outside_log: tuple[object, "Slot"] | None = None
    """Handler and slot of its newest request outside of the command queue, such as a write to a CRDT subtree."""

    out: list[bytes] = field(default_factory=list)
    is_speaking: bool = False
    """Whether it has output in this turn."""

    received: int = 0
    """Number of requests."""

    sent: int = 0
    """Number of replies and notifications."""

    knows_read_only: bool = False
    """Whether its handshake had the `readOnly` byte. The answer must then have it, too."""

    has_extensions: bool = False

    nonce: str = ""
    """Nonce of the SASL challenge that the client has not answered yet."""

    def owe(self, size: int) -> None:
        """Count an answer that is longer than `SMALL_BYTES`."""
        self.large_bytes += size
        if self.large_bytes > MAX_LARGE_BYTES:
            self.is_full = self.is_halted = True

    @property
    def is_open(self) -> bool:
        return self.phase is Phase.OPEN

    def is_covered(self, now: float) -> bool:
        return now - self.covered_at <= self.patience or self.session <= 0


Encode = Callable[[int, int, Outcome], bytes]
"""Function that encodes the reply frame of a write: (xid, zxid, outcome) → frame."""

Steps = Generator[None, None, bytes]
"""A read in steps: yields after each step, and returns the reply frame."""

Local = Callable[[Connection, int, bytes], bytes | Steps]
"""Function that answers a request from local state: (connection, xid, frame) → the reply frame, or steps if it may take
long."""


class Slot(msgspec.Struct, eq=False):
    """Place of one request in its connection's order of replies."""

    connection: Connection | None
    """None for commands of the server itself (keep-alives, its announcement)."""

    xid: int
    received_at: float
    encode: Encode | None = None
    """Encodes the answer to a write. None if `finish` answers it, or if this is a read."""

    finish: Callable[["Slot", int, Outcome], None] | None = None
    """Handles a write's outcome in another way (sessions, keep-alives)."""

    local: Local | None = None
    """Answers the request once everything before it is answered. None while it waits for the log or for a sync."""

    frame: bytes = b""
    """The part of the request that `local` needs."""

    weight: int = 0
    """Bytes of the request and its expected answer. 0 for a write that was sent to the log, which
    `ReplicaConfig.max_outstanding_bytes` limits."""


def ignore_outcome(slot: Slot, zxid: int, outcome: Outcome) -> None:
    """A `Slot.finish` that does nothing."""
