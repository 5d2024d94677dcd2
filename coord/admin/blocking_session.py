"""A session on a blocking socket, for tools that send many requests and need only their error codes."""

import time
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from itertools import islice
from ssl import SSLContext
from typing import Final

from coord.admin.four_letter_words import open_socket
from coord_client._session.connection import Connection, ConnectionPhase, Hello
from coord_client._session.request import Request, RequestState
from coord_protocol.address import Address
from coord_protocol.requests import OpCode

WINDOW: Final = 500  # requests that are sent before the session waits for their replies


class BlockingSession:
    """A session with one server. It sends no heartbeats, and does not reconnect."""

    def __init__(self, address: Address, timeout: float, tls: SSLContext | None, session_timeout: float) -> None:
        """Open the session. `timeout`: seconds to connect, and again for each reply. Raises `OSError`."""
        self._connection = Connection(Hello(session_timeout), time.monotonic())
        self._socket = open_socket(address, timeout, tls)
        try:
            self._socket.sendall(self._connection.take_bytes())
            while self._connection.phase is ConnectionPhase.HANDSHAKE:
                self._receive()
        except BaseException:
            self._socket.close()
            raise

    def send_all(self, opcode: OpCode, bodies: Iterable[bytes]) -> Iterator[int]:
        """Send one request for each of `bodies`, and yield the error code of each reply. Raises `OSError`."""
        requests = (Request(opcode, body) for body in bodies)
        while window := list(islice(requests, WINDOW)):
            for request in window:
                self._connection.submit(request)
            self._socket.sendall(self._connection.take_bytes())
            while window[-1].state is RequestState.WAITING:
                self._receive()
            yield from (request.err for request in window)

    def close(self) -> None:
        """End the session. If the server cannot be reached, the session expires."""
        with closing(self._socket), suppress(OSError):
            list(self.send_all(OpCode.CLOSE_SESSION, [b""]))  # the generator sends only when it is consumed

    def _receive(self) -> None:
        data = self._socket.recv(1 << 20)
        self._connection.receive(data, time.monotonic())
        if not data:
            self._connection.close("it closed the connection")
        if self._connection.phase is ConnectionPhase.CLOSED:
            raise ConnectionError(self._connection.closed_because)
