"""Inputs and outputs of a frontend: the messages between the hub, which has the sockets, and the frontend.

Inputs contain data, never objects that do I/O: a connection is a number that the hub has assigned. One input is created
for each ready socket and turn, not for each request.
"""

from collections.abc import Callable
from typing import Final, NewType, final

import msgspec

ConnectionId = NewType("ConnectionId", int)


class Opened(msgspec.Struct, frozen=True, gc=False):
    """A client has connected. The hub has read nothing from it yet."""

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
    """Bytes from a client, in order, split at any position."""

    connection: ConnectionId
    data: bytes


class Drained(msgspec.Struct, frozen=True, gc=False):
    """The client of a connection in `Replies.full` has read all its output."""

    connection: ConnectionId


class Closed(msgspec.Struct, frozen=True, gc=False):
    """The connection was closed. Its session continues until the client closes it or it expires."""

    connection: ConnectionId


class TokenChecked(msgspec.Struct, frozen=True, gc=False):
    """The result for a token that was given to a `KerberosExchange`. Exactly one of the last three fields is set."""

    connection: ConnectionId

    token: bytes | None = None
    """The server's next token, if the exchange continues."""

    user: str = ""
    """The client's identity in the scheme `sasl`, if the login has succeeded."""

    problem: str = ""
    """Reason why the login has failed."""


class LoginsChanged(msgspec.Struct, frozen=True, gc=False):
    """The server has reloaded the SASL users or the superuser's digest, so a user may have been removed."""


KerberosExchange = Callable[[bytes], bool]
"""Takes the next token of one client's Kerberos login. Kerberos reads files, so the token is checked outside of the
turns, and the result is the input `TokenChecked`. Returns False, without a result, if too many tokens wait."""

NewKerberosExchange = Callable[[ConnectionId], KerberosExchange]

ClientInput = Opened | Received | Drained | Closed | TokenChecked | LoginsChanged


class Replies(msgspec.Struct, gc=False):
    """Output of a turn for clients: at most one chunk per connection, then the connections to close after it is
    sent."""

    chunks: list[tuple[ConnectionId, bytes]]
    closing: list[ConnectionId] = []
    full: list[ConnectionId] = []
    """Connections among `chunks` whose next requests wait until the hub reports `Drained`."""
    reading: dict[ConnectionId, bool] = {}
    """Connections from which the hub starts (True) or stops (False) reading."""


NO_REPLIES: Final = Replies([])
"""The output of a turn that has nothing for clients. All such turns share this object, so nothing may change it."""
