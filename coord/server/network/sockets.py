"""Sockets of clients and peers. The hub calls them when they are ready.

They read available data and write as much as possible, and buffer a limited amount of output. No method blocks.
"""

import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Protocol

from coord.frontend.inputs import Closed, ConnectionId, Received
from coord.platform.clock import monotonic
from coord.platform.sockets import queued_bytes
from coord.raft.codec import MalformedMessage
from coord.raft.types import MemberId
from coord.replica.inputs import FromPeer, Input
from coord.server.security.tls import TlsConnection
from coord.transport.authentication import LinkGuard
from coord.transport.codec import MAX_FRAME_BYTES, decode_frame
from coord_protocol.errors import FrameTooLarge
from coord_protocol.frames import FrameSplitter

if TYPE_CHECKING:
    from coord.server.network.hub import SocketHub

# Bytes per read. Most requests are far smaller; a client that pipelines requests fills it. Larger values are not faster
# on loopback (measured).
READ_BYTES = 64 * 1024
PEER_READ_BYTES = 256 * 1024

# Bytes that a second of work counts as in a turn. This applies to work whose duration does not depend on the number of
# bytes: TLS, four-letter words, accepting connections. All of it together thus takes at most 5 ms of a turn
# (`hub.MAX_TURN_BYTES`), plus one item.
BYTES_PER_SECOND = 200 * 1024 * 1024

# Bytes that opening or closing a connection counts as in addition: the replica needs 20 µs for it.
CONNECTION_BYTES = 4096

# Sent bytes count this many times less than received bytes, because only the kernel processes them.
SENT_PER_RECEIVED = 16

# Number of buffers that one system call accepts: the kernel's limit (IOV_MAX).
MAX_PIECES = 1024

# Output that may wait for a slow or dead peer before the link is closed. Raft's own window is smaller; this limits the
# sum.
MAX_PEER_OUTPUT_BYTES = 64 * 1024 * 1024


def work_since(begin: float) -> int:
    """Return the number of bytes that the time since `begin` (monotonic clock) counts as in a turn: see
    `BYTES_PER_SECOND`."""
    return int((monotonic() - begin) * BYTES_PER_SECOND)


class Output:
    """Output buffer of a socket. Data is sent at once as far as the kernel accepts it, and the rest later.

    The limit does not count the piece that is being sent, because a single answer may have any length.
    """

    def __init__(self, sock: socket.socket, limit: int, want_write: Callable[[bool], None]) -> None:
        self._socket = sock
        self._limit = limit
        self._want_write = want_write
        self._rest: deque[bytes | memoryview] = deque()
        self.size = 0
        """Bytes in this buffer, without those in the kernel's buffer."""
        self.sent = 0
        """Bytes that were sent from this buffer after waiting in it."""

    @property
    def progress(self) -> tuple[int, int]:
        """Value that changes whenever the receiver has read something, including data in the kernel's buffer. That
        buffer alone may hold megabytes, for which a slow receiver needs minutes."""
        return self.sent, queued_bytes(self._socket)

    def send(self, data: bytes) -> bool:
        """Send data. Return False if the connection must be closed: it is broken, or the receiver lags too far."""
        if self._rest:
            self._rest.append(data)
            self.size += len(data)
            return self.size - len(self._rest[0]) <= self._limit
        try:
            sent = self._socket.send(data)
        except (BlockingIOError, InterruptedError):
            sent = 0
        except OSError:
            return False
        if sent < len(data):
            self._rest.append(_rest_of(memoryview(data), sent))
            self.size = len(data) - sent
            self._want_write(True)
        return True

    def flush(self) -> bool:
        """Send waiting data when the socket is writable. Return False as `send` does."""
        rest = self._rest
        try:
            while rest:
                sent = self._socket.sendmsg(islice(rest, MAX_PIECES))
                self.size -= sent
                self.sent += sent
                while rest and sent >= len(rest[0]):
                    sent -= len(rest.popleft())
                if sent:
                    rest[0] = _rest_of(memoryview(rest[0]), sent)
        except (BlockingIOError, InterruptedError):
            return True
        except OSError:
            return False
        self._want_write(False)
        return True

    def clear(self) -> None:
        """Drop waiting data when the connection is closed, and the reference to its socket. With that cycle, only the
        garbage collector would free them, much later and thousands in one turn."""
        self._want_write = lambda on: None
        self._rest.clear()
        self.size = 0


def _rest_of(piece: memoryview, sent: int) -> bytes | memoryview:
    """Return the unsent part of a piece. A view keeps the whole piece in memory, so a small rest is copied: an output
    uses at most twice its size."""
    rest = piece[sent:]
    return rest if 2 * len(rest) > len(piece.obj) else bytes(rest)  # type: ignore[arg-type]


class ClientSocket:
    """A client's connection after the hub has accepted it."""

    __slots__ = (
        "_hub",
        "address",
        "closing",
        "first_bytes",
        "id",
        "is_full",
        "is_known",
        "is_paused",
        "is_stopped",
        "output",
        "receive",
        "send",
        "socket",
        "tls",
        "tls_setting",
    )

    def __init__(
        self,
        sock: socket.socket,
        connection: ConnectionId,
        address: str,
        hub: "SocketHub",
        max_output: int,
        tls_setting: str = "",
    ) -> None:
        self.socket = sock
        self.id = connection
        self.address = address
        self.closing = False
        self.is_known = False
        """Whether the replica knows this connection. It does not before the first request is complete, nor for
        four-letter words."""
        self.first_bytes = b""
        """The first part of an incomplete first request."""
        self.is_full = False
        """Whether the replica will be notified when the client has read everything that it was sent."""
        self.is_paused = False
        """Whether reading stops until then. If the replica itself waits for the notification, the hub continues to
        read, because pings keep the session alive."""
        self.is_stopped = False
        """Whether reading stops until the replica has served the requests received so far (`Replies.reading`)."""
        self.tls_setting = tls_setting
        """The setting that forbids plain text on this port, or ""."""
        self.tls: TlsConnection | None = None
        self.output = Output(sock, max_output, partial(hub.want_write, self))
        self.receive: Callable[[int], bytes | None] = sock.recv
        self.send: Callable[[bytes], bool] = self.output.send
        """Sends data to the client: see `Output.send`."""
        self._hub = hub

    @property
    def is_operator(self) -> bool:
        """Whether the client connected through the operator socket, the only Unix socket that the hub listens on."""
        return self.socket.family == socket.AF_UNIX

    @property
    def is_read(self) -> bool:
        """Whether the hub reads from this connection now."""
        return not (self.is_paused or self.is_stopped)

    @property
    def subject(self) -> str:
        """Subject of the client's certificate, or ""."""
        return "" if self.tls is None else self.tls.subject

    def start_tls(self, tls: TlsConnection) -> None:
        """Use `tls` for all further input and output."""
        self.tls = tls
        self.receive = tls.receive
        self.send = tls.send

    def close(self) -> None:
        if self.tls is not None and not self.output.size:
            with suppress(OSError):
                self.socket.send(self.tls.goodbye())
        self.output.clear()
        self.socket.close()

    def on_readable(self, batch: list[Input]) -> int:
        begin = 0.0 if self.tls is None else monotonic()
        try:
            data = self.receive(READ_BYTES)
        except (BlockingIOError, InterruptedError):
            return 0
        except OSError:
            data = b""
        if data is None:
            return work_since(begin)
        if not data:
            begin = begin or monotonic()
            if self.is_known:
                batch.append(Closed(self.id))
            self._hub.drop(self)
            return CONNECTION_BYTES + work_since(begin)
        if not self.is_known:
            return self._hub.introduce(self, data, batch)
        batch.append(Received(self.id, data))
        return len(data) + work_since(begin) if begin else len(data)

    def on_writable(self) -> int:
        before = self.output.sent
        if not self.output.flush():
            self._hub.lose(self)
        elif self.output.size:
            pass
        elif self.closing:
            self._hub.drop(self)
        elif self.is_full:
            self._hub.resume(self)
        return (self.output.sent - before) // SENT_PER_RECEIVED


class PeerSocket:
    """The link to one member, in both directions, after its handshake."""

    def __init__(self, sock: socket.socket, member: MemberId, hub: "PeerHub", guard: LinkGuard | None = None) -> None:
        """`guard` authenticates the data that is sent and received; None if the link is not protected."""
        self.socket = sock
        self.member = member
        self.output = Output(sock, MAX_PEER_OUTPUT_BYTES, lambda on: hub.want_peer_write(self, on))
        self.receive: Callable[[int], bytes | None] = sock.recv
        self.send: Callable[[bytes], bool] = self.output.send
        if guard is not None:
            guard.attach(sock.recv, self.output.send)
            self.receive, self.send = guard.receive, guard.send
        self._splitter = FrameSplitter(MAX_FRAME_BYTES)
        self._hub = hub

    def on_readable(self, batch: list[Input]) -> int:
        try:
            data = self.receive(PEER_READ_BYTES)
            if data is None:
                return 0
            for frame in self._splitter.feed(data):
                batch.append(FromPeer(self.member, decode_frame(frame)))
        except (BlockingIOError, InterruptedError):
            return 0
        except OSError:
            data = b""
        except (FrameTooLarge, MalformedMessage) as error:
            self._hub.refuse_peer(self.member, str(error))
            return 0
        if not data:
            self._hub.lose_peer(self)
        return len(data)

    def on_writable(self) -> int:
        if not self.output.flush():
            self._hub.lose_peer(self)
        return 0


class PeerHub(Protocol):
    """Methods of the hub that peer sockets use."""

    def want_peer_write(self, peer: PeerSocket, on: bool) -> None: ...

    def lose_peer(self, peer: PeerSocket) -> None: ...

    def refuse_peer(self, member: MemberId, reason: str) -> None: ...
