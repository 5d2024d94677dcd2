"""The two socket pairs between a member and one reader: a stream of messages, and packets that pass clients'
sockets."""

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
"""Length of an encoded `Passed`: its data is one read, and what the hub has stored before."""


class Passed(msgspec.Struct, frozen=True, array_like=True):
    """The packet that accompanies a client's socket."""

    connection: ConnectionId
    address: str
    tls_setting: str
    data: bytes
    """Bytes that the member has already read from the socket."""


class FirstRequest(Message, frozen=True):
    """Tells the member that the first request of a TLS connection is complete (`Admission.spoke`)."""

    connection: ConnectionId


class Drop(Message, frozen=True):
    """Tells the other process that the sender's hub has dropped this connection."""

    connection: ConnectionId


class Word(Message, frozen=True):
    """A four-letter word of a reader's TLS connection, or the member's answer to it."""

    connection: ConnectionId
    text: bytes


class Reload(Message, frozen=True):
    """Tells the reader to read the certificates again."""


class End(NamedTuple):
    """The non-blocking sockets of one of the two processes."""

    stream: socket.socket
    packets: socket.socket

    def close(self) -> None:
        self.stream.close()
        self.packets.close()


def open_channel() -> tuple[End, End]:
    """Return the member's end and the reader's. Raises `OSError`."""
    streams = socket.socketpair(type=socket.SOCK_STREAM)
    packets = packet_pair(MAX_PACKET_BYTES)
    for sock in (*streams, *packets):
        sock.setblocking(False)
    return End(streams[0], packets[0]), End(streams[1], packets[1])


class MessageSocket:
    """The stream of messages, as a source of a hub."""

    def __init__(
        self,
        sock: socket.socket,
        poll: Poll[list[Input]],
        types: Any,
        on_message: Callable[[Any], None],
        on_lost: Callable[[], None],
    ) -> None:
        """`types`: union of the messages that may arrive. `on_lost` may be called repeatedly, until `close`."""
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
