"""The client's exception hierarchy. An error has a class of its own only if an application would catch it.

    CoordError
    ├── ApiError(definite)              the server refused the request; its `Code` names the reason
    │   ├── NoNode  NodeExists  BadVersion  NotEmpty
    │   ├── NoAuth                      an ACL forbids the request, or it requires operator rights
    │   ├── AuthFailed                  the server refused the credentials, or requires a login
    │   ├── BadArguments                the server refused a flag, a length or a value
    │   │   └── RequestTooLarge         the request exceeds the server's limit; nothing was sent
    │   ├── NotReadOnly                 the server has no quorum
    │   ├── QuotaExceeded               a quota is used up, or the servers are full
    │   ├── NoLease                     the lease has ended
    │   ├── StaleState                  the server's state is older than the read allows
    │   └── HistoryCompacted            a position or point in time is older than the history
    ├── ConnectionLost(not definite)    no reply arrived; the request may have been applied
    │   └── OperationTimeout            no server answered in time
    ├── WaitTimeout                     a wait for a lock, an item or a change timed out
    ├── SessionExpired                  the session's ephemeral znodes and locks are gone
    ├── ClientClosed                    the client was closed before or during the call
    ├── ExtensionUnavailable            the server is a plain ZooKeeper, which lacks this request
    ├── ClusterReset                    the cluster was restored or replaced, and may have lost writes
    ├── LockLost                        a lock, a leadership, a lease or an item was lost
    ├── NoCandidate                     the election has no candidate with this name
    ├── StaleToken                      a resource has seen the token of a newer holder
    └── InvalidRecord                   a ValueError: a znode's data cannot be converted

An invalid argument raises `ValueError` or `TypeError`. A call in the wrong state, scope, thread or process raises
`RuntimeError`.

Both timeout errors also inherit from the built-in `TimeoutError`, and therefore from `OSError`. To skip work that
another client is doing, catch only `WaitTimeout`, because an outage raises `OperationTimeout`.

Around a single operation, catch the `ApiError`s that you expect, such as `NoNode` for a read, and let the others
propagate. Before you retry, check `error.definite`: True means that the request had no effect, and False means that it
may have been applied. Catch the loss of a grant (`SessionExpired`, `LockLost`) around the `with` statement that holds
the grant, not around single calls.
"""

# The classes that the tree omits are used by the server, by operators, or by the client's own retries.

from enum import IntEnum
from typing import Final

from coord_protocol.pickling import PicklableError
from coord_protocol.printable import printable


class Code(IntEnum):
    """Error codes on the wire: those of ZooKeeper's `KeeperException.Code`, and coord's from -1000 down."""

    OK = 0
    SYSTEM_ERROR = -1
    RUNTIME_INCONSISTENCY = -2
    DATA_INCONSISTENCY = -3
    CONNECTION_LOSS = -4
    MARSHALLING_ERROR = -5
    UNIMPLEMENTED = -6
    OPERATION_TIMEOUT = -7
    BAD_ARGUMENTS = -8
    UNKNOWN_SESSION = -12
    NEW_CONFIG_NO_QUORUM = -13
    RECONFIG_IN_PROGRESS = -14
    API_ERROR = -100
    NO_NODE = -101
    NO_AUTH = -102
    BAD_VERSION = -103
    NO_CHILDREN_FOR_EPHEMERALS = -108
    NODE_EXISTS = -110
    NOT_EMPTY = -111
    SESSION_EXPIRED = -112
    INVALID_CALLBACK = -113
    INVALID_ACL = -114
    AUTH_FAILED = -115
    SESSION_MOVED = -118
    NOT_READ_ONLY = -119
    EPHEMERAL_ON_LOCAL_SESSION = -120
    NO_WATCHER = -121
    REQUEST_TIMEOUT = -122
    RECONFIG_DISABLED = -123
    SESSION_CLOSED_REQUIRE_SASL_AUTH = -124
    QUOTA_EXCEEDED = -125
    THROTTLED_OP = -127

    EXTENSION_ERROR = -1000
    NOT_LEADER = -1001
    NO_LEASE = -1010
    NOT_OPERATOR = -1011
    CHANGE_REFUSED = -1012
    PROOF_UNAVAILABLE = -1013
    STALE_STATE = -1014
    HISTORY_COMPACTED = -1015


class CoordError(PicklableError):
    """Base class of all of coord's errors. `code` is the error code on the wire."""

    code: Code = Code.SYSTEM_ERROR
    definite: bool = False
    """True if the request had no effect. False if it may have been applied: read the state before you retry."""

    def __str__(self) -> str:
        """Return the message in one line, safe for logs and terminals.

        Control characters are escaped in the message, but not in attributes such as `path`.
        """
        return printable(super().__str__())


class ApiError(CoordError):
    """The server refused the request, so it was not applied.

    Rare refusals, such as an invalid ACL, have no class of their own. Their `code` and message give the reason.
    """

    code = Code.API_ERROR
    definite = True
    summary = "the server refused the request"

    op_index: int | None = None
    """Index of the refused operation in a transaction, counted from 0; None outside transactions."""

    def __init__(self, path: str = "", detail: str = "", *, summary: str = "") -> None:
        """Build the message from `path`, the summary and `detail`.

        Pass `summary` where the class's own summary would be misleading.
        """
        self.summary = summary or self.summary
        text = f"{self.summary}: {detail}" if detail else self.summary
        super().__init__(f"{path}: {text}" if path else text)
        self.path = path
        """Path of the znode that the error is about; "" if there is no such znode."""


class MarshallingError(ApiError):
    """The bytes are not a valid record. All decoders raise this error."""

    code = Code.MARSHALLING_ERROR
    summary = "not a well-formed record"


class TooManyItems(MarshallingError):
    """The request has more elements than coord's servers accept. The limit bounds the time spent on decoding."""

    def __init__(self, limit: str) -> None:
        """`limit` is the name and value of the exceeded limit."""
        super().__init__(detail=limit)
        self.limit = limit
        """Name and value of the exceeded limit."""


class BadArguments(ApiError):
    """The server refused a flag, a length or a value."""

    code = Code.BAD_ARGUMENTS
    summary = "bad arguments"


class RequestTooLarge(BadArguments):
    """The request exceeds the server's size limit, and was not sent because the server would close the connection.

    `size` and `limit` are in bytes.
    """

    summary = "request too large"

    def __init__(self, path: str, size: int, limit: int) -> None:
        super().__init__(path, f"{size} bytes, and the server's limit is {limit}")
        self.size = size
        self.limit = limit


class NoNode(ApiError):
    """The znode or its parent does not exist."""

    code = Code.NO_NODE
    summary = "no such znode"


class NoAuth(ApiError):
    """The znode's ACL does not give this client the permission that the request needs."""

    code = Code.NO_AUTH
    summary = "not permitted by the znode's ACL"


HOW_TO_BECOME_OPERATOR: Final = (
    "run it on the server's machine as the server's user or as root, or use the credentials digest:super:PASSWORD;"
    " if you have used them, the password is wrong or the server has no super digest"
)


class NotOperator(NoAuth):
    """The request requires operator rights. The message says how to get them."""

    code = Code.NOT_OPERATOR
    summary = "only for operators"


class BadVersion(ApiError):
    """The znode does not have the expected version, because it was changed after that version was read."""

    code = Code.BAD_VERSION
    summary = "the znode has another version"


class NodeExists(ApiError):
    """The znode already exists."""

    code = Code.NODE_EXISTS
    summary = "the znode exists already"


class NotEmpty(ApiError):
    """The znode has children and cannot be deleted."""

    code = Code.NOT_EMPTY
    summary = "the znode has children"


class AuthFailed(ApiError):
    """The server refused the credentials, or requires a login. It then closes the connection."""

    code = Code.AUTH_FAILED
    summary = "authentication failed"


class SessionMoved(ApiError):
    """The session has a newer connection, so the old connection can no longer write."""

    code = Code.SESSION_MOVED
    summary = "the session has moved to another connection"


class NotReadOnly(ApiError):
    """The server refused a write or a linearizable read, because it cannot reach a quorum and is read-only."""

    code = Code.NOT_READ_ONLY
    summary = "the server has no quorum; linearizable reads, chain subtrees and ordinary writes need one"


class QuotaExceeded(ApiError):
    """The write was refused for lack of space. Deletions are still accepted.

    The write would exceed a quota or the servers' `limits.max_state_bytes`, or the disks of most servers are full. The
    message names the limit and the remedy, unless the server is a ZooKeeper or the connection broke before the reply.
    """

    code = Code.QUOTA_EXCEEDED
    summary = "a quota would be exceeded, or the servers' memory or disks are full; see `coord doctor`"


class ThrottledOp(ApiError):
    """The server is overloaded and did not queue the request."""

    code = Code.THROTTLED_OP
    summary = "refused, because the server is overloaded"


class ExtensionError(ApiError):
    """An extension request was refused."""

    code = Code.EXTENSION_ERROR
    summary = "refused"
    leader_hint: str = ""
    """Address of the server to ask instead; empty if none is known."""


class NotLeader(ExtensionError):
    """Only the leader can answer this request; `leader_hint` is its address, if known."""

    code = Code.NOT_LEADER
    summary = "not the leader"


class ChangeRefused(ExtensionError):
    """The membership change or leadership transfer was refused. The message gives the reason."""

    code = Code.CHANGE_REFUSED
    summary = "that change cannot be made"


class NoLease(ExtensionError):
    """The lease has ended or never existed."""

    code = Code.NO_LEASE
    summary = "no such lease"


class ProofUnavailable(ExtensionError):
    """The server has deleted the part of the log that the proof needs, or is busy with too many other proofs."""

    code = Code.PROOF_UNAVAILABLE
    summary = "the proof is not available"


class StaleState(ExtensionError):
    """The server's state is older than the read allows. The message contains the age of the state."""

    code = Code.STALE_STATE
    summary = "the server's state is too old"


class HistoryCompacted(ExtensionError):
    """The servers' history no longer reaches back to the position of a watch, or to the point in time of a read.

    The error is also raised if the history has dropped a large value that the watch or the read needs.

    If a watch raises this error, read the znodes again, and start a new watch from there.
    """

    code = Code.HISTORY_COMPACTED
    summary = "the position is too old"


class ClusterReset(CoordError):
    """The cluster was restored or replaced, so writes that the client has seen may no longer exist.

    This happens after a restore from a backup, after members have lost data, or after the cluster's files were changed.
    Watches then raise this error, and so does the use of a position or a `LogHead` from before the reset. For a write,
    `definite` is False if the new cluster may contain that write.
    """

    definite = True


class ConnectionLost(CoordError):
    """The request got no reply, because the connection ended or the time ran out (`OperationTimeout`).

    The request may have been applied. `definite` is True only if it certainly was not, for example because it was never
    sent.
    """

    code = Code.CONNECTION_LOSS

    def __init__(self, detail: str = "the connection ended before the answer came", *, definite: bool = False) -> None:
        super().__init__(detail)
        self.definite = definite


class OperationTimeout(ConnectionLost, TimeoutError):
    """No server answered within the call's `timeout`, or within the `retry_timeout` of `connect`.

    A call that waits for other clients raises this error instead of `WaitTimeout` if no server answers at its timeout.
    """

    code = Code.OPERATION_TIMEOUT

    def __init__(self, detail: str = "no answer in time", *, definite: bool = False) -> None:
        super().__init__(detail, definite=definite)


class WaitTimeout(CoordError, TimeoutError):
    """The call's `timeout` passed while the lock had another holder, no item was free, or nothing changed.

    Unlike with `OperationTimeout`, the servers were reachable. The call had no effect. For a lock or an election, the
    message names the holder.
    """

    definite = True


class SessionExpired(CoordError):
    """The session has ended, so its ephemeral znodes are deleted and its locks are released.

    `definite` is True only if the request had no effect.
    """

    code = Code.SESSION_EXPIRED

    def __init__(self, detail: str = "the session has expired", *, definite: bool = False) -> None:
        super().__init__(detail)
        self.definite = definite


class ClientClosed(CoordError):
    """The client was closed before or during the call. Open a new client with `connect`.

    If a fatal error has closed the client, the message names that error, and `__cause__` is that error.
    """

    code = Code.CONNECTION_LOSS

    def __init__(self, detail: str = "the client is closed", *, definite: bool = False) -> None:
        super().__init__(detail)
        self.definite = definite


class ExtensionUnavailable(CoordError):
    """The request needs coord's extensions, which this server did not offer in its handshake.

    The server is usually a ZooKeeper. Nothing was sent.
    """

    code = Code.UNIMPLEMENTED
    definite = True


class NoCandidate(CoordError):
    """Leadership was not transferred, because the election has no candidate with this name. Nothing has changed."""

    definite = True


class LockLost(CoordError):
    """A lock, a leadership, a lease or a queue item was lost, and another client may now hold it.

    In async code, the grant's `with` block is cancelled. In a thread, blocking calls from the block raise `ScopeEnded`.
    In both cases, the block's writes and the grant's fence are refused. The end of a lease interrupts no code.
    """

    definite = True

    subject: str | None = None
    """The `repr` of the grant; None if a fence was refused."""


class StaleToken(CoordError):
    """A resource outside coord refused a fencing token, because it has seen the token of a newer holder."""

    definite = True

    def __init__(self, resource: str, token: int, newest: int | None = None) -> None:
        seen = f"token {newest}" if newest is not None else "a newer token"
        super().__init__(f"{resource}: token {token} is refused, since {seen} was seen: the lock has a new holder")
        self.token = token
        """Token that was refused."""
        self.newest = newest
        """Newest token that the resource has seen; None if unknown."""


class InvalidRecord(CoordError, ValueError):
    """A znode's data cannot be decoded, or a value cannot be stored without losing information.

    Replicated records, configurations, queues and counters raise this error.
    """

    definite = True

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(f"{path}: invalid record: {reason}")
        self.path = path
        """Path of the znode."""


class ProtocolError(CoordError):
    """The peer sent invalid bytes, so the connection can no longer be used."""

    code = Code.MARSHALLING_ERROR


class FrameTooLarge(ProtocolError):
    """The `length` of a frame is negative or above the `limit`. Both are in bytes."""

    def __init__(self, length: int, limit: int) -> None:
        super().__init__(f"invalid frame of {length} bytes: expected 0 to {limit}")
        self.length = length
        self.limit = limit


def _find_classes_with_code(root: type[ApiError]) -> list[type[CoordError]]:
    """Return `root` and its subclasses, except those that only inherit their code."""
    classes: list[type[CoordError]] = []
    if "code" in vars(root):
        classes.append(root)
    for subclass in root.__subclasses__():
        classes += _find_classes_with_code(subclass)
    return classes


_RARE_SUMMARIES: Final = {
    Code.SYSTEM_ERROR: "the server failed",
    Code.RUNTIME_INCONSISTENCY: "not tried, because an earlier operation was refused",
    Code.DATA_INCONSISTENCY: "the server's data is inconsistent",
    Code.UNIMPLEMENTED: "the server does not implement this",
    Code.UNKNOWN_SESSION: "unknown session",
    Code.NEW_CONFIG_NO_QUORUM: "no quorum of the new configuration is up to date",
    Code.RECONFIG_IN_PROGRESS: "another reconfiguration is in progress",
    Code.NO_CHILDREN_FOR_EPHEMERALS: "an ephemeral znode cannot have children",
    Code.INVALID_CALLBACK: "invalid callback",
    Code.INVALID_ACL: (
        "invalid ACL: it is empty, has a scheme or id unknown to the server, mixes INHERITED_ACL with other entries, "
        "or says `auth` on a connection without an identity (give one such as digest:user:password when connecting; a "
        "nested command gets its caller's default ACL, but a login only from a profile or COORD_AUTH)"
    ),
    Code.EPHEMERAL_ON_LOCAL_SESSION: "a local session cannot own ephemeral znodes",
    Code.NO_WATCHER: "no such watch",
    Code.RECONFIG_DISABLED: "reconfiguration is disabled",
    Code.SESSION_CLOSED_REQUIRE_SASL_AUTH: "the server requires a login, such as with SASL",
}
"""Summaries of the refusals that have no class of their own."""

_CLASSES_BY_CODE: Final[dict[Code, type[CoordError]]] = {
    **{error.code: error for error in _find_classes_with_code(ApiError)},
    Code.CONNECTION_LOSS: ConnectionLost,
    Code.SESSION_EXPIRED: SessionExpired,
    Code.OPERATION_TIMEOUT: OperationTimeout,
    Code.REQUEST_TIMEOUT: OperationTimeout,
    Code.SESSION_CLOSED_REQUIRE_SASL_AUTH: AuthFailed,
}
"""The exception class for each error code from a server. A code that is missing here raises a plain `ApiError`."""


def error_for(code: int, path: str = "", detail: str = "") -> CoordError:
    """Return the exception for an error code from a server: a plain `ApiError` if the code is rare or unknown.

    >>> error_for(-101, "/a"), error_for(-121, "/a")
    (NoNode('/a: no such znode'), ApiError('/a: no such watch'))
    """
    try:
        known = Code(code)
    except ValueError:
        return ApiError(path, detail or f"error code {code}")

    kind = _CLASSES_BY_CODE.get(known, ApiError)
    error: CoordError
    if issubclass(kind, ApiError):
        error = kind(path, detail, summary=_RARE_SUMMARIES.get(known, ""))
    elif kind is OperationTimeout:  # the quorum may still apply the request
        error = OperationTimeout(f"{path or 'a request'}: the server gave up waiting for its quorum")
    else:
        error = kind()
        error.definite = True  # the server has answered, so the request had no effect
    error.code = known
    return error
