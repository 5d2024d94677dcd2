"""Helpers for a connection between two members before it becomes a link: handshake, socket options, errors."""

import socket
from collections.abc import Generator, Sequence
from typing import Protocol

import trio

from coord.platform.sockets import detect_dead_peer, send_without_delay, unmapped

# Keep-alive probes detect a peer that has vanished (power or cable failure), even if nothing is sent to it. The user
# timeout limits the wait for acknowledgements: with TCP's default, a connection can stay stuck for almost a minute
# after a partition of one minute. The kernel answers the probes, so a busy or stopped process does not lose its links.
IDLE_SECONDS = 2
PROBES = 3


class HandshakeStream(Protocol):
    """Operations that a handshake needs of a connection."""

    async def receive_some(self, size: int) -> bytes: ...

    async def send_all(self, data: bytes) -> None: ...


async def receive_exactly(stream: HandshakeStream, size: int) -> bytes:
    """Read exactly `size` bytes. Raises `ConnectionError` at the end of the stream."""
    data = bytearray()
    while len(data) < size:
        piece = await stream.receive_some(size - len(data))
        if not piece:
            raise ConnectionError("it closed the connection in the middle of the handshake")
        data += piece
    return bytes(data)


async def run_steps[T](steps: Generator[int, bytes, T], stream: HandshakeStream) -> T:
    """Run one side of the handshake with data from the stream, and return its result. Raises the exceptions of the
    handshake, and `ConnectionError` at the end of the stream."""
    needed = next(steps)
    while True:
        data = await receive_exactly(stream, needed)
        try:
            needed = steps.send(data)
        except StopIteration as stop:
            result: T = stop.value
            return result


def detach(stream: trio.SocketStream) -> socket.socket:
    """Return the connection as a plain non-blocking socket with keep-alive probes."""
    sock = socket.socket(fileno=stream.socket.detach())
    sock.setblocking(False)
    send_without_delay(sock)
    detect_dead_peer(sock, IDLE_SECONDS, PROBES)
    return sock


def read_peer_host(stream: trio.SocketStream) -> str:
    """Return the address of the dialler, for logs."""
    try:
        return unmapped(stream.socket.getpeername()[0])
    except OSError:
        return "a host that disconnected at once"


def describe_error(error: Exception) -> str:
    """Return why a connection was not made, or broke."""
    return "; ".join(dict.fromkeys(str(cause) for cause in unwrap_causes(error)))


def unwrap_causes(error: Exception) -> Sequence[BaseException]:
    """Return the system errors that caused a trio error. trio wraps such errors, and groups them if it has tried
    several addresses."""
    cause = error.__cause__ or error
    return cause.exceptions if isinstance(cause, BaseExceptionGroup) else (cause,)
