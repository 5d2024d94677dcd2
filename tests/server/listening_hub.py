"""A hub with real sockets, but without a server."""

import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from time import monotonic, sleep
from typing import Any

from coord.core.config import Limits
from coord.core.replica.inputs import Input
from coord.server.network.hub import InputQueue, SocketHub
from coord.server.security.certificates import Certificates

FIRST_REQUEST = b"\0\0\0\0"
"""The shortest possible first request. The hub only checks its length."""


LONG_ANSWER = bytes(8 << 20)


def answer_word(word: bytes) -> bytes:
    """Answer a four-letter word without a server. `cons` is slow, and `dump` is long."""
    if word == b"cons":
        sleep(0.01)
    return {b"ruok": b"imok", b"dump": LONG_ANSWER, b"cons": b"cons"}.get(word, b"")


class ListeningHub:
    """A listening hub, and the inputs that it returned."""

    def __init__(self, limits: Limits, certificates: Certificates | None) -> None:
        self.inputs = InputQueue()
        self.hub = SocketHub(limits, self.inputs, answer_word, certificates)
        self.listeners: list[socket.socket] = []
        self.address = self.listen()
        self.seen: list[Input] = []

    def listen(self, tls_setting: str = "") -> Any:
        """Listen on another port and return its address."""
        listener = socket.create_server(("127.0.0.1", 0))
        listener.setblocking(False)
        self.hub.acceptor.listen(listener, tls_setting)
        self.listeners.append(listener)
        return listener.getsockname()

    @contextmanager
    def client(self) -> Iterator[socket.socket]:
        with socket.create_connection(self.address, timeout=2.0) as sock:
            yield sock

    async def gather(self, seconds: float = 0.05, take_clients: bool = True) -> list[Input]:
        """Return all inputs that arrive within this time."""
        batch: list[Input] = []
        end = monotonic() + seconds
        while monotonic() < end:
            batch += await self.hub.gather(end, take_clients)
        for _ in range(2):  # a busy machine may have left no time for the turns that accept a client and read from it
            batch += await self.hub.gather(end, take_clients)
        self.seen += batch
        return batch


@asynccontextmanager
async def listening_hub(certificates: Certificates | None = None, **limits: int) -> AsyncIterator[ListeningHub]:
    one = ListeningHub(Limits(**limits), certificates)
    try:
        yield one
    finally:
        for listener in one.listeners:
            one.hub.acceptor.stop_listening(listener)
        one.hub.close()


def is_closed(sock: socket.socket) -> bool:
    try:
        return sock.recv(1) == b""
    except ConnectionResetError:
        return True
