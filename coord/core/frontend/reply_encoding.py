"""Encode replies and notifications.

There is one function per kind of write; each takes (xid, zxid, outcome) and returns a complete frame with its length.
An outcome of the type `Code` is an error. Its reply consists of a header only, except for coord's own error codes,
which are followed by an explanation.
"""

import struct
from collections.abc import Callable
from functools import lru_cache

from coord.core.state.outcomes import Created, MultiDone, MultiFailed, Outcome, Recalled
from coord.core.state.sessions.reply_bodies import encoded_path, multi_body
from coord.core.state.znodes.znode import Znode
from coord_protocol.errors import Code
from coord_protocol.extensions.failures import ExtensionFailure
from coord_protocol.leases import LeaseResponse
from coord_protocol.numbering import RecalledOutcome, RecallResponse
from coord_protocol.records import STAT_STRUCT, SYNC_CONNECTED, WatcherEvent
from coord_protocol.requests import SetSASLResponse

EncodeOutcome = Callable[[int, int, Outcome], bytes]
"""Encodes the reply to a write: (xid, zxid, outcome of the command) → frame."""

_HEAD = struct.Struct(">iiqi")  # frame length, then the reply header: xid, zxid, err
pack_head = _HEAD.pack
HEAD_BYTES = 16  # the reply header alone, without a body, as in most error replies
_STAT_REPLY_BYTES = HEAD_BYTES + STAT_STRUCT.size

_HIGHEST_EXTENSION_CODE = -1000
"""Highest of coord's own error codes. A reply with such a code has an `ExtensionFailure` as its body."""

_TEXTS = {
    Code.NO_LEASE: "the lease has ended or has never existed; see `coord lease list`",
}


def ok(xid: int, zxid: int, body: bytes = b"", rest: bytes = b"") -> bytes:
    """Encode a successful reply. `rest` follows the body; it may be long, and is copied only once."""
    if rest:
        return b"".join((pack_head(HEAD_BYTES + len(body) + len(rest), xid, zxid, 0), body, rest))
    return pack_head(HEAD_BYTES + len(body), xid, zxid, 0) + body


def error(xid: int, zxid: int, code: Code, text: str = "", leader_hint: str = "") -> bytes:
    """Encode an error reply. Only a reply with one of coord's own error codes has room for `text`."""
    if code > _HIGHEST_EXTENSION_CODE:
        return pack_head(HEAD_BYTES, xid, zxid, code)
    failure = ExtensionFailure(text or _TEXTS.get(code, ""), leader_hint).encode()
    return pack_head(HEAD_BYTES + len(failure), xid, zxid, code) + failure


def with_limit(reply: bytes, text: str) -> bytes:
    """Append the text about a limit to a reply with `QUOTA_EXCEEDED`. Only clients with extensions expect the text."""
    _, xid, zxid, code = _HEAD.unpack_from(reply)
    body = reply[_HEAD.size :] + ExtensionFailure(text, "").encode()
    return pack_head(HEAD_BYTES + len(body), xid, zxid, code) + body


def sasl_failed(xid: int, code: Code) -> bytes:
    """Encode the answer to a failed SASL exchange. As in ZooKeeper, it is the only standard error with a body: an empty
    token."""
    body = SetSASLResponse(None).encode()
    return pack_head(HEAD_BYTES + len(body), xid, 0, code) + body


@lru_cache(maxsize=1)
def notification(zxid: int, event_type: int, path: str) -> bytes:
    """Encode a watch event: xid -1, and the zxid of the change as in ZooKeeper 3.9 (-1 for events found by setWatches).

    The last result is cached, because one change may cause the same event for thousands of clients.
    """
    body = WatcherEvent(event_type, SYNC_CONNECTED, path).encode()
    return pack_head(HEAD_BYTES + len(body), -1, zxid, 0) + body


def done(xid: int, zxid: int, outcome: Outcome) -> bytes:
    """Encode the reply to delete and other requests that are answered with a header only."""
    return error(xid, zxid, outcome) if type(outcome) is Code else pack_head(HEAD_BYTES, xid, zxid, 0)


def stat(xid: int, zxid: int, outcome: Outcome) -> bytes:
    """Encode the reply to setData and setACL."""
    if type(outcome) is Znode:
        return pack_head(_STAT_REPLY_BYTES, xid, zxid, 0) + outcome.stat_bytes()
    assert type(outcome) is Code
    return error(xid, zxid, outcome)


def created(xid: int, zxid: int, outcome: Outcome) -> bytes:
    """Encode the reply to create."""
    if type(outcome) is Code:
        return error(xid, zxid, outcome)
    assert isinstance(outcome, Created)
    return ok(xid, zxid, encoded_path(outcome))


def created2(xid: int, zxid: int, outcome: Outcome) -> bytes:
    """Encode the reply to create2 and createWithLease."""
    if type(outcome) is Code:
        return error(xid, zxid, outcome)
    assert isinstance(outcome, Created)
    return ok(xid, zxid, encoded_path(outcome) + outcome.znode.stat_bytes())


def lease(xid: int, zxid: int, outcome: Outcome) -> bytes:
    """Encode the reply to acquireLease, renewLease and takeOverLease."""
    if type(outcome) is Code:
        return error(xid, zxid, outcome)
    assert isinstance(outcome, LeaseResponse)
    return ok(xid, zxid, outcome.encode())


def multi(xid: int, zxid: int, outcome: Outcome) -> bytes:
    """Encode the reply to multi. If it failed, the header has no error code; the body says which operation failed."""
    if type(outcome) is Code:
        return error(xid, zxid, outcome)
    assert isinstance(outcome, MultiDone | MultiFailed)
    return ok(xid, zxid, multi_body(outcome))


def recalled(xid: int, zxid: int, outcome: Outcome) -> bytes:
    """Encode the reply to recall."""
    if type(outcome) is Code:
        return error(xid, zxid, outcome)
    assert isinstance(outcome, Recalled)
    outcomes = [RecalledOutcome(kept.number, kept.zxid, kept.code, kept.body) for kept in outcome.outcomes]
    return ok(xid, zxid, RecallResponse(outcomes).encode())
