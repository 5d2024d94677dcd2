"""Accepts the connections of clients from the listening sockets, within the limits for connections and open files.

The kernel's queue yields the oldest connection first. If a server served each of them, then after a pause it could stay
busy for ever with handshakes whose clients have given up and have queued again. It therefore closes stale handshakes.
"""

import logging
import math
import socket
from collections.abc import Callable

from coord.core.frontend.inputs import ConnectionId
from coord.core.replica.inputs import Input
from coord.platform.clock import monotonic
from coord.platform.descriptors import is_reserved_descriptor, max_file_descriptors
from coord.platform.sockets import accept, count_queued, limit_unsent, measure_wait, send_without_delay, user_of_peer
from coord.server.network.clients import ClientSockets
from coord.server.network.operator_socket import PEER_ADDRESS, may_operate
from coord.server.network.sockets import elapsed_as_bytes

log = logging.getLogger("coord.server")

MAX_ACCEPTED = 64
"""Number of connections that are accepted at once. Thousands may arrive when another member stops, or in an attack."""

MAX_STALE = 1024
"""Number of stale handshakes that are closed at once. Closing is cheap, and must outpace the clients' new attempts."""

MAX_QUEUE_WAIT = 1.0
"""Seconds in the kernel's queue after which a handshake is stale, if `MAX_ACCEPTED` connections wait behind it. A
shorter queue is served in one turn, and zkCli would lose its first command with its connection."""

MAX_KERNEL_UNSENT_BYTES = 256 * 1024
"""Unsent output that the kernel buffers for a client. By default the kernel buffers up to 4 MB for each client that
does not read, and none of the server's limits would count that memory."""

ACCEPT_PAUSE = 0.1
"""Seconds until connections are accepted again after the process has run out of file descriptors."""


class Acceptor:
    """Accepts connections, numbers them, and adds them to the hub's `ClientSockets`."""

    def __init__(self, clients: ClientSockets) -> None:
        self._clients = clients
        self.paused: dict[socket.socket, _Listener] = {}
        """Listeners that are not polled until `_resume_at`, because no file descriptor was left."""
        self._resume_at = math.inf
        self._last_id = 0
        self.refused_connections = 0
        """Number of connections that were closed at once because a limit was reached."""

    def listen(
        self, listener: socket.socket, tls_setting: str = "", on_accepting: Callable[[], None] = lambda: None
    ) -> None:
        """Accept clients from a listening, non-blocking socket.

        `tls_setting` is the name of the setting that forbids plain text on this port, or "" if plain text is allowed.
        `on_accepting` is called whenever the hub takes the waiting connections.
        """
        self._clients.poll.add(listener, _Listener(listener, self, tls_setting, on_accepting))

    def stop_listening(self, listener: socket.socket) -> None:
        """Close a listening socket. The connections that were accepted from it stay open."""
        if self.paused.pop(listener, None) is None:
            self._clients.poll.remove(listener)
        listener.close()

    def pause(self, listener: _Listener) -> None:
        """Stop accepting from `listener` for `ACCEPT_PAUSE`, because no file descriptor is left. The waiting
        connections would otherwise wake the hub continuously."""
        self._clients.poll.remove(listener.socket)
        self.paused[listener.socket] = listener
        self._resume_at = monotonic() + ACCEPT_PAUSE

    def resume_if_due(self, now: float) -> float:
        """Accept connections again if the pause is over. Return when to call this method again."""
        if now >= self._resume_at:
            for sock, listener in self.paused.items():
                self._clients.poll.add(sock, listener)
            self.paused.clear()
            self._resume_at = math.inf
        return self._resume_at

    def admit(self, sock: socket.socket, address: str, tls_setting: str) -> None:
        """Add a client's connection, or close it at once if a limit is reached."""
        if is_reserved_descriptor(sock.fileno()):
            reason = f"the limit of {max_file_descriptors()} open files (ulimit -n)"
        elif sock.family == socket.AF_UNIX:
            reason = ""  # operators must be able to connect even if clients use all connections
        else:
            reason = self._clients.admission.make_room(address)

        if reason:
            self.refused_connections += 1
            sock.close()
            text = "refused a client from %s: %s is reached (%d so far)"
            log.warning(text, address, reason, self.refused_connections)
            return

        self._last_id += 1
        self._clients.add(sock, ConnectionId(self._last_id), address, tls_setting)


class _Listener:
    """One listening socket, as a source of the hub's poll."""

    def __init__(
        self, sock: socket.socket, acceptor: Acceptor, tls_setting: str, on_accepting: Callable[[], None]
    ) -> None:
        self.socket = sock
        self._acceptor = acceptor
        self._tls_setting = tls_setting
        self._on_accepting = on_accepting

    def on_readable(self, batch: list[Input]) -> int:
        """Accept up to `MAX_ACCEPTED` connections. Return the cost of this work for the turn, in bytes."""
        begin = monotonic()
        self._on_accepting()
        accepted = stale = 0
        while accepted < MAX_ACCEPTED and stale < MAX_STALE:
            try:
                sock, address = accept(self.socket)
            except ConnectionAbortedError:
                stale += 1
                continue
            except BlockingIOError, InterruptedError:
                break
            except OSError as error:
                # Most likely the process has no file descriptors left. The client stays in the backlog and is accepted
                # later.
                log.warning("cannot accept a client: %s; raise the limit of open files (ulimit -n)", error)
                self._acceptor.pause(self)
                break

            if sock.family == socket.AF_UNIX:
                accepted += 1
                self._accept_operator(sock)
            elif self._is_stale_handshake(sock):
                stale += 1
                sock.close()
            else:
                accepted += 1
                send_without_delay(sock)
                limit_unsent(sock, MAX_KERNEL_UNSENT_BYTES)
                self._acceptor.admit(sock, address, self._tls_setting)
        return elapsed_as_bytes(begin)

    def on_writable(self) -> int:
        raise AssertionError("a listener is never registered for writing")

    def _is_stale_handshake(self, sock: socket.socket) -> bool:
        """Return whether a new connection has sent a plain handshake, and its client has given up or soon will."""
        # A handshake begins with its length, whose first byte is 0. Four-letter words and TLS begin with other bytes.
        waited = 0.0 if self._tls_setting else measure_wait(sock, first_byte=b"\0")
        return waited == math.inf or (waited > MAX_QUEUE_WAIT and count_queued(self.socket) >= MAX_ACCEPTED)

    def _accept_operator(self, sock: socket.socket) -> None:
        user = user_of_peer(sock)
        if may_operate(user):
            self._acceptor.admit(sock, PEER_ADDRESS, self._tls_setting)
        else:
            sock.close()
            log.warning(
                "refused user %s on the socket for operators: only root and the server's user may connect", user
            )
