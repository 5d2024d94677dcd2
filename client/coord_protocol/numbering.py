"""Numbered writes, which take effect exactly once (Ongaro's thesis, §6.3).

A client with extensions numbers a write by giving it an xid from `FIRST_NUMBERED_XID` on, and by appending a
`WriteNumber` to its record. Each member remembers the write's outcome as part of the replicated state, until the client
acknowledges it.

After a lost connection, the client resumes its session at any member. This starts a new epoch of the session, so the
log refuses all writes that are still in flight from the old connection. The client then sends a `RecallRequest`, whose
reply has the outcome of each write that was applied. The other writes will never be applied, so the client can safely
send them again.

No outcome is stored for a write that was malformed or throttled. If the client sends such a write again after a later
write was applied, the log refuses it, so that writes keep their order. A write to a CRDT subtree has no stored outcome
either: a member recognizes a repetition by `WriteNumber.is_sent_again`.
"""

from struct import Struct
from typing import Final, NamedTuple

from coord_protocol.frames import REQUEST_HEADER
from coord_protocol.jute import Record, buffer, int32, int64
from coord_protocol.requests import OpCode

FIRST_NUMBERED_XID: Final = 1 << 30

NUMBERED_WRITES: Final = frozenset(
    {
        OpCode.CREATE,
        OpCode.CREATE2,
        OpCode.CREATE_CONTAINER,
        OpCode.CREATE_TTL,
        OpCode.PUT_TTL,
        OpCode.PUT_PROTECTED,
        OpCode.CREATE_WITH_LEASE,
        OpCode.DELETE,
        OpCode.SET_DATA,
        OpCode.SET_ACL,
        OpCode.MULTI,
        OpCode.CLAIM,
        OpCode.ACQUIRE_LEASE,
        OpCode.RENEW_LEASE,
        OpCode.RELEASE_LEASE,
        OpCode.TAKE_OVER_LEASE,
        OpCode.END_LEASE,
        OpCode.ERASE_HISTORY,
    }
)
"""Requests that can have a number. A session's other commands, such as keep-alives, are harmless if applied twice."""

MAX_PENDING_WRITES: Final = 1000
MAX_PENDING_BYTES: Final = 2 * 1024 * 1024
"""Limits for a client's unanswered writes. The client sends another numbered write only while it is below both."""

SMALL_OUTCOMES_BYTES: Final = 2048
"""Memory for outcomes that each session is guaranteed. An idle client acknowledges its outcomes if they take more."""

OUTCOME_BYTES: Final = 200
"""Memory of a remembered outcome in bytes, without its body."""

TRAILER: Final = Struct(">qqi?")


class WriteNumber(NamedTuple):
    """Trailer of a numbered write. If the client sends the write again, only `is_sent_again` changes."""

    number: int
    """Position of the write among the numbered writes of its session. Later writes have higher numbers."""

    acknowledged: int
    """The client has the outcomes of all writes with lower numbers, so the cluster may forget these outcomes."""

    connection: int
    """Identifies, within the session, the connection on which the write was first sent."""

    is_sent_again: bool
    """Whether the client has already sent this write on an earlier connection."""


def split_numbered(frame: bytes) -> tuple[bytes, WriteNumber | None]:
    """Split a numbered request into the request and its trailer. If it is too short, return its header and None."""
    end = len(frame) - TRAILER.size
    if end < REQUEST_HEADER.size:
        return frame[: REQUEST_HEADER.size], None
    return frame[:end], WriteNumber(*TRAILER.unpack_from(frame, end))


class RecallRequest(Record):
    """Forget the outcomes of the session's writes with numbers below `acknowledged`, and return the other outcomes."""

    acknowledged: int64


class RecalledOutcome(Record):
    """The reply to the write with this `number`: `zxid` and `err` of its header, and its record as `body`.

    The `body` of a create is a `Create2Response`. An error has no `body`.
    """

    number: int64
    zxid: int64
    err: int32
    body: buffer


class RecallResponse(Record):
    """The remembered outcomes, in the order in which their writes were applied."""

    outcomes: list[RecalledOutcome]
