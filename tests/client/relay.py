"""A TCP proxy between a client and a server that can stop forwarding. It works for clients in any process."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from coord_protocol.address import Address

CHUNK_BYTES = 1 << 16


class Relay:
    """Forwards data in both directions until `hold` is called. Created by `relaying`."""

    def __init__(self, listener: socket.socket, server: Address, inspect: Callable[[bytes], None]) -> None:
        self.address = str(Address(*listener.getsockname()))
        """Address for clients: host:port."""
        self._listener = listener
        self._server = server
        self._inspect = inspect
        self._flows = threading.Event()
        self._flows.set()
        self._sockets = [listener]
        self._clients: list[socket.socket] = []

    def hold(self) -> None:
        """Stop forwarding. The connections stay open, so neither side is notified."""
        self._flows.clear()

    def resume(self) -> None:
        """Forward again, beginning with the data that was held."""
        self._flows.set()

    def cut(self, last_bytes: bytes = b"") -> None:
        """Send `last_bytes` to the clients and end their connections, without the closing message of TLS."""
        for client in self._clients.copy():
            with suppress(OSError):
                client.sendall(last_bytes)
                client.shutdown(socket.SHUT_WR)

    def accept(self) -> None:
        """Serve connections until the listener is closed."""
        while True:
            try:
                client, _ = self._listener.accept()
                server = socket.create_connection(self._server)
            except OSError:
                return
            self._sockets += [client, server]
            self._clients.append(client)
            for one, other in ((client, server), (server, client)):
                threading.Thread(target=self._pump, args=(one, other), daemon=True).start()

    def close(self) -> None:
        """Close the proxy and all its connections."""
        for each in self._sockets:
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
            each.close()
        self._flows.set()

    def _pump(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(CHUNK_BYTES):
                self._inspect(data)
                self._flows.wait()
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)


@contextmanager
def relaying(server: str, inspect: Callable[[bytes], None] = lambda data: None) -> Iterator[Relay]:
    """Run a proxy in front of `server`, host:port. `inspect` sees the data of both directions before it is sent."""
    relay = Relay(socket.create_server(("127.0.0.1", 0)), Address.parse(server), inspect)
    acceptor = threading.Thread(target=relay.accept, daemon=True)
    acceptor.start()
    try:
        yield relay
    finally:
        relay.close()
        acceptor.join(10)
