"""Requests that only operators may send: they affect a whole server or cluster, or other clients' sessions and leases.

A client is an operator if it has proved the identity `super`, or if it connected through the server's operator socket
(`coord.server.network.operator_socket`). In both cases its session has the identity `SUPER`, which passes every ACL.
Its address does not matter: every process on the server's machine has a loopback address, and so has every client
behind a proxy there.
"""

from collections.abc import Callable
from typing import Final

from coord.frontend.connection import Connection
from coord.frontend.writes import RequestRefused
from coord_protocol.errors import Code

HOW_TO_BECOME_ONE: Final = (
    "run it on the server's machine as the server's user or as root, or use the credentials digest:super:PASSWORD;"
    " if you have used them, the password is wrong or the server has no super digest"
)

Handler = Callable[[Connection, int, bytes], None]
"""Function that serves a request: (connection, xid, frame). It may raise `MarshallingError` or `RequestRefused` before
it has changed anything."""

Serve = Callable[[int, Connection, int, bytes], None]
"""A `Handler` for several opcodes: (opcode, connection, xid, frame)."""


def for_operators(handler: Handler) -> Handler:
    """Return a handler that calls `handler` for operators, and refuses others."""

    def handle(connection: Connection, xid: int, frame: bytes) -> None:
        if not connection.is_operator:
            raise RequestRefused(Code.NOT_OPERATOR, HOW_TO_BECOME_ONE)
        handler(connection, xid, frame)

    return handle
