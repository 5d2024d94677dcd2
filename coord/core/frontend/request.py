"""A request as its handler sees it: the client that sent it, its bytes, and the error that refuses it."""

from collections.abc import Mapping
from typing import Final

import msgspec

from coord.core.frontend.inputs import ConnectionId
from coord.core.state.znodes.acl import Identity
from coord.core.state.znodes.applications import may_reach
from coord.core.state.znodes.znode import APPS_PATH, Znode
from coord_protocol.errors import Code
from coord_protocol.numbering import WriteNumber

BODY: Final = 8
"""Offset of the record in the frame of a request, after the xid and the opcode."""


class Caller(msgspec.Struct, gc=False):
    """The client of one connection. The handshake sets its session, and authentication adds identities."""

    connection: ConnectionId

    address: str
    """IP address of the client."""

    subject: str = ""
    """Subject of the client's certificate; "" if the client has presented no certificate, or one without a name."""

    is_operator: bool = False
    """Whether the client may send requests that affect a whole server or cluster, or the sessions of other clients.

    A client is an operator if it has connected through the server's operator socket, or has logged in as a superuser.
    Its address does not matter: every process on the server's machine has a loopback address, and so has every client
    behind a proxy there. This flag is set before `identities` has `SUPER`, because clients do not wait for the reply to
    `auth`.
    """

    session: int = 0
    """Id of the session; 0 before the handshake. A read-only server gives out negative ids, for placeholder sessions
    that own nothing and are unknown to other servers. The id of an imported session may be negative too."""

    epoch: int = 0
    """Zxid at which the session was created, or attached to this connection. The log refuses commands with an older
    epoch, which come from an earlier connection of the session."""

    identities: tuple[Identity, ...] = ()
    """Identities that ACLs are checked against. A new identity is added when the log has applied it."""

    logins: set[Identity] = msgspec.field(default_factory=set)
    """The client's identities in the schemes `digest` and `sasl`, including those that the log has not applied yet."""

    extensions_version: int = 0
    """Version of coord's extensions that the handshake has negotiated; 0 for a ZooKeeper client."""

    is_outdated: bool = False
    """Whether that version is too old. The client gets a new session only so that it can show the refusal."""

    is_status_only: bool = False
    """Whether the client has asked for no session. It may only log in, and read the status."""

    application: str = ""
    """Name of the application whose present certificate the client has, or "". The handshake sets it."""

    @property
    def has_session(self) -> bool:
        """Whether the client has a session in the log. A client in read-only mode has none."""
        return self.epoch != 0

    def reaches(self, znodes: Mapping[str, Znode], path: str, *, writes: bool = False) -> bool:
        """Return whether the boundaries of the applications let the client use a path: see `may_reach`."""
        has_boundaries = self.application or APPS_PATH in znodes
        return not has_boundaries or self.is_operator or may_reach(znodes, self.application, path, writes=writes)

    @property
    def has_extensions(self) -> bool:
        """Whether the client has negotiated coord's extensions."""
        return self.extensions_version > 0


class Request(msgspec.Struct, frozen=True):
    """A request for a handler that answers through a `Reply`."""

    caller: Caller
    opcode: int

    frame: bytes
    """The request's bytes, without their length. The record begins at `BODY`."""

    number: WriteNumber | None = None
    """The end of a numbered write, which `frame` does not include."""


class RequestRefused(Exception):
    """A handler refuses its request before it has changed anything. The client gets `code` as the reply."""

    def __init__(self, code: Code, text: str = "", *, leader_hint: str = "") -> None:
        """`text` and `leader_hint` reach the client only with coord's own error codes, and `text` also with
        `QUOTA_EXCEEDED`: see `ExtensionFailure`."""
        super().__init__(text)
        self.code = code
        self.text = text
        self.leader_hint = leader_hint


class LimitExceeded(Exception):
    """A request is refused because of a limit, which the server's log names."""

    def __init__(self, what: str, limit: str) -> None:
        """`what` describes the request, and `limit` has the name and the value of the limit."""
        super().__init__(f"{what}: {limit}")
        self.what = what
        self.limit = limit


def build_refusal(caller: Caller, text: str, code: Code = Code.BAD_ARGUMENTS) -> RequestRefused:
    """Return a refusal that gives `text` to coord's SDK, and `code` to other clients: ZooKeeper has no error texts."""
    return RequestRefused(Code.EXTENSION_ERROR if caller.has_extensions else code, text)
