"""The channel between the main process and one reader. It consists of two socket pairs: a stream for messages, and a
packet socket that passes the sockets of clients."""

import socket
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec

from coord.frontend.inputs import ConnectionId
from coord.platform.sockets import packet_pair
from coord.readers.link import MAX_LAG_BYTES
from coord.readers.messages import Message
from coord.replica.inputs import Input, Woken
from coord.server.network.poll import Poll
from coord.server.network.sockets import PEER_READ_BYTES, READ_BYTES, Output, receive
from coord_protocol.frames import FrameSplitter

MAX_PACKET_BYTES: Final = 2 * READ_BYTES
"""Maximum length of an encoded `Passed`. Its data consists of one read, and of the bytes that the hub had stored
before."""


class Passed(msgspec.Struct, frozen=True, array_like=True):
    """The packet that accompanies a client's socket."""

    connection: ConnectionId
    address: str
    tls_setting: str
    data: bytes
    """Bytes that the main process has already read from the socket."""


class FirstRequest(Message, frozen=True):
    """Tells the main process that the first request of a TLS connection is complete (`Admission.on_first_request`)."""

    connection: ConnectionId


class Drop(Message, frozen=True):
    """Tells the other process that the sender's hub has dropped this connection."""

    connection: ConnectionId


class Word(Message, frozen=True):
    """A four-letter word of a reader's TLS connection, or the main process's answer to the word."""

    connection: ConnectionId
    text: bytes


class Reload(Message, frozen=True):
    """Tells the reader to read the certificates and passwords again."""


class End(NamedTuple):
    """One process's end of a channel. Both sockets are non-blocking."""

    stream: socket.socket
    packets: socket.socket

    def close(self) -> None:
        self.stream.close()
        self.packets.close()


def open_channel() -> tuple[End, End]:
    """Return the main process's end and the reader's end of a new channel. Raises `OSError`."""
    streams = socket.socketpair(type=socket.SOCK_STREAM)
    packets = packet_pair(MAX_PACKET_BYTES)
    for sock in (*streams, *packets):
        sock.setblocking(False)
    return End(streams[0], packets[0]), End(streams[1], packets[1])


class MessageSocket:
    """Sends and receives the messages on a channel's stream. It is a source in the poll of the process's hub."""

    def __init__(
        self,
        sock: socket.socket,
        poll: Poll[list[Input]],
        types: Any,
        on_message: Callable[[Any], None],
        on_lost: Callable[[], None],
    ) -> None:
        """`types` is the union of the message types that may arrive. `on_lost` is called when the stream is closed or
        broken; it may be called repeatedly, until `close` is called."""
        self._socket = sock
        self._poll = poll
        self._decode = msgspec.msgpack.Decoder(types).decode
        self._on_message = on_message
        self._on_lost = on_lost
        self._splitter = FrameSplitter(MAX_LAG_BYTES)
        self._is_closed = False
        self.output = Output(sock, MAX_LAG_BYTES, lambda on: poll.want(sock, True, on))
        poll.add(sock, self)

    def send(self, frames: bytes) -> None:
        if not self._is_closed and not self.output.send(frames):
            self._on_lost()

    def close(self) -> None:
        self._is_closed = True
        self._poll.remove(self._socket)
        self.output.clear()
        self._socket.close()

    def on_readable(self, batch: list[Input]) -> int:
        data = receive(self._socket, PEER_READ_BYTES)
        if data is None:
            return 0
        if not data:
            self._on_lost()
        for frame in self._splitter.feed(data):
            if not self._is_closed:
                self._on_message(self._decode(frame))
        batch.append(Woken())
        return len(data)

    def on_writable(self) -> int:
        if not self.output.flush():
            self._on_lost()
        return 0
