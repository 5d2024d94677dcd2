"""Events about clients, for the server's log and its metrics. No decision of the server depends on them."""

import msgspec


class FrameTooLong(msgspec.Struct, frozen=True, gc=False):
    """A client was disconnected because its request was too long."""

    address: str
    length: int
    limit: int


class LimitReached(msgspec.Struct, frozen=True, gc=False):
    """A connection was closed, or a request refused, because of a limit."""

    address: str
    what: str
    """The refused request, or "disconnected"."""
    limit: str
    """Name and value of the limit."""


class RequestFailed(msgspec.Struct, frozen=True, gc=False):
    """Serving a request raised an exception, which is a bug in the server. The connection was closed; other
    clients are not affected."""

    address: str
    error: Exception


class ReplyTooLong(msgspec.Struct, frozen=True, gc=False):
    """A reply is longer than ZooKeeper's own clients accept by default. These clients disconnect."""

    address: str
    path: str
    """Path that the client requested."""
    length: int
    limit: int


class LoginFailed(msgspec.Struct, frozen=True, gc=False):
    """A client has failed to prove an identity, or lacks an identity that the server requires."""

    address: str
    scheme: str
    reason: str
    """The reason may contain names that the client has chosen, but no password."""


class ClientsDisconnected(msgspec.Struct, frozen=True, gc=False):
    """Connections were closed because this server cannot serve them in time."""

    count: int
    has_leader: bool
    """Whether the server knows a leader."""


ClientEvent = ClientsDisconnected | LoginFailed | FrameTooLong | LimitReached | RequestFailed | ReplyTooLong
