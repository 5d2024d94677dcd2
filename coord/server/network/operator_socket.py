"""The server's operator socket, to which only the server's own user and root can connect. Its clients are operators
(`coord.core.frontend.request.Caller.is_operator`).

It is a Unix socket that speaks the protocol of the client port. The server binds it in a temporary directory that only
its own user and root can enter. Clients learn the path from the server's status.

If the system allows it, the server keeps a descriptor of the socket and deletes the directory (`lasting_path`). A
server that is killed then leaves no file behind. But a process can pass such a descriptor on to another user, so the
server deletes the directory only if it can also check the user of each peer. Otherwise the directory stays until the
server stops, and its permissions keep other users out.
"""

import logging
import os
import socket
import tempfile
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final

from coord.core.status import OperatorSocketAddress
from coord.platform.sockets import can_identify_peers, lasting_path
from coord.server.configuration.settings import BACKLOG
from coord_protocol.address import Address

log = logging.getLogger("coord.server")

PEER_ADDRESS: Final = "127.0.0.1"
"""Address that the operator socket's clients have in lists of connections and in ACLs of the scheme `ip`. It is a
loopback address because these clients run on the server's machine."""

_ROOT: Final = 0


@dataclass(frozen=True, slots=True)
class OperatorSocket:
    """The listening socket for operators, and the address that the server's status reports for it."""

    listener: socket.socket
    address: OperatorSocketAddress


def open_operator_socket(client_ports: Iterable[Address], resources: ExitStack) -> OperatorSocket | None:
    """Return the listening, non-blocking socket, which `resources` closes. If it cannot be created, log the reason and
    return None."""
    listener = resources.enter_context(socket.socket(socket.AF_UNIX))
    try:
        with ExitStack() as files:
            directory = files.enter_context(tempfile.TemporaryDirectory(prefix="coord-"))
            name = f"{directory}/operators"
            listener.bind(name)
            path = lasting_path(name, resources) if can_identify_peers() else None

            # With a lasting path, the directory is deleted when this block ends; otherwise when the server stops.
            # Never delete it twice: its name is public, and another user may have created it again.
            if path is None:
                resources.enter_context(files.pop_all())
    except OSError as error:
        log.warning(
            "no socket for operators: %s; they need the super digest until the server is started with a short, writable"
            " directory as TMPDIR",
            error,
        )
        return None

    listener.listen(BACKLOG)
    listener.setblocking(False)
    address = OperatorSocketAddress(path=path or name, name=name, listeners=tuple(map(str, client_ports)))
    return OperatorSocket(listener, address)


def may_operate(user: int | None) -> bool:
    """Return whether a process with this user id may use the operator socket. `user` is None if the id is unknown."""
    if user is None:
        return not can_identify_peers()  # on such a system, the directory's permissions have admitted the peer
    return user in (_ROOT, os.geteuid())
