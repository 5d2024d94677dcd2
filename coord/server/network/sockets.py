"""One connection to a client or to another member. The hub calls these objects when their sockets are ready.

They read the available data, write as much as the kernel accepts, and buffer a limited amount of output. No method
blocks.
"""

import logging
import socket
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Protocol

from coord.core.frontend.inputs import Closed, ConnectionId, Received
from coord.core.raft.messages import MalformedMessage
from coord.core.raft.types import MemberId
from coord.core.replica.inputs import SENDING_INTERVAL, FromPeer, Input, PeerSending
from coord.core.status import CertificateStatus
from coord.platform.clock import monotonic
from coord.platform.sockets import queued_bytes
from coord.server.peers.codec import MAX_PEER_FRAME_BYTES, decode_frame
from coord.server.security.tls import TlsConnection
from coord_protocol.address import Address
from coord_protocol.errors import FrameTooLarge
from coord_protocol.frames import FrameSplitter

log = logging.getLogger("coord.server")

# Bytes per read. Most requests are far smaller, but a client that pipelines requests fills a read. Larger values are
# not faster on loopback (measured).
READ_BYTES = 64 * 1024
PEER_READ_BYTES = 256 * 1024

# The hub limits a turn by bytes (`hub.MAX_TURN_BYTES`). Some work does not depend on a number of bytes: TLS,
# four-letter words, and accepting connections. One second of such work counts as this many bytes, so the work takes at
# most 5 ms of a turn, plus one item.
BYTES_PER_SECOND = 200 * 1024 * 1024

# Additional bytes that opening or closing a connection counts as in a turn, for the 20 µs that the replica needs.
CONNECTION_BYTES = 4096

# This many sent bytes count as one received byte in a turn, because only the kernel processes sent bytes.
SENT_PER_RECEIVED = 16

# Number of buffers that one system call accepts: the kernel's limit (IOV_MAX).
MAX_PIECES = 1024

# Output that may wait for a slow or dead member before its link is closed. Raft's window for entries is smaller; this
# limit applies to the sum of all messages.
MAX_PEER_OUTPUT_BYTES = 64 * 1024 * 1024


def elapsed_as_bytes(begin: float) -> int:
    """Convert the time since `begin` (monotonic) to a cost in bytes, the unit of a turn's limit
    (`BYTES_PER_SECOND`)."""
    return int((monotonic() - begin) * BYTES_PER_SECOND)


class _ReadBuffer(threading.local):
    """Buffer for all reads of one thread. A process can have several embedded servers, each in its own thread."""

    def __init__(self) -> None:
        self.view = memoryview(bytearray(max(READ_BYTES, PEER_READ_BYTES)))


_read_buffer = _ReadBuffer()


def receive(sock: socket.socket, size: int) -> bytes | None:
    """Read up to `size` bytes. Return None if no data is available, and b"" if the connection is closed or broken."""
    # Not `recv`: it allocates `size` bytes and then shrinks them. glibc reuses the small remainder for long-lived data,
    # such as the log, so the heap is cut into holes that are too small for the next read, and keeps growing.
    view = _read_buffer.view
    try:
        return view[: sock.recv_into(view, size)].tobytes()
    except BlockingIOError, InterruptedError:
        return None
    except OSError:
        return b""


class SendBuffer:
    """Output buffer of a socket. Data is sent at once as far as the kernel accepts it, and the rest later.

    The limit does not count the piece that is being sent, because a single answer may have any length.
    """

    def __init__(self, sock: socket.socket, limit: int, want_write: Callable[[bool], None]) -> None:
        """`want_write` is called with True when data begins to wait, and with False when all waiting data is sent."""
        self._socket = sock
        self._limit = limit
        self._want_write = want_write
        self._unsent: deque[bytes | memoryview] = deque()
        self.size = 0
        """Bytes in this buffer, without those in the kernel's buffer."""
        self.sent = 0
        """Bytes that were sent from this buffer after waiting in it."""

    @property
    def progress(self) -> tuple[int, int]:
        """A value that changes whenever the receiver has read something. It includes the size of the kernel's buffer,
        because that buffer alone may hold megabytes, for which a slow receiver needs minutes."""
        return self.sent, queued_bytes(self._socket)

    def send(self, data: bytes) -> bool:
        """Send data. Return False if the connection must be closed: it is broken, or the receiver lags too far."""
        if self._unsent:
            self._unsent.append(data)
            self.size += len(data)
            return self.size - len(self._unsent[0]) <= self._limit
        try:
            sent = self._socket.send(data)
        except BlockingIOError, InterruptedError:
            sent = 0
        except OSError:
            return False
        if sent < len(data):
            self._unsent.append(_slice_unsent(memoryview(data), sent))
            self.size = len(data) - sent
            self._want_write(True)
        return True

    def flush(self) -> bool:
        """Send waiting data when the socket is writable. Return False as `send` does."""
        rest = self._unsent
        try:
            while rest:
                sent = self._socket.sendmsg(islice(rest, MAX_PIECES))
                self.size -= sent
                self.sent += sent

                # Drop the pieces that were sent completely, and trim a piece that was sent in part.
                while rest and sent >= len(rest[0]):
                    sent -= len(rest.popleft())
                if sent:
                    rest[0] = _slice_unsent(memoryview(rest[0]), sent)
        except BlockingIOError, InterruptedError:
            return True
        except OSError:
            return False
        self._want_write(False)
        return True

    def clear(self) -> None:
        """Drop the buffered data of a closed connection, and the callback that refers to the connection.

        The callback forms a reference cycle. If it stayed, only the garbage collector would free closed connections:
        much later, and thousands in one turn.
        """
        self._want_write = lambda on: None
        self._unsent.clear()
        self.size = 0


def _slice_unsent(piece: memoryview, sent: int) -> bytes | memoryview:
    """Return the unsent part of a piece. A view keeps the whole piece in memory, so a small rest is copied instead. A
    `SendBuffer` therefore uses at most twice as much memory as its `size`."""
    rest = piece[sent:]
    return rest if 2 * len(rest) > len(piece.obj) else bytes(rest)  # type: ignore[arg-type]


class ClientOwner(Protocol):
    """The methods of `coord.server.network.clients.ClientSockets` that a client's socket calls."""

    def on_first_bytes(self, client: ClientSocket, data: bytes, batch: list[Input]) -> int: ...

    def want_write(self, client: ClientSocket, on: bool) -> None: ...

    def on_drained(self, client: ClientSocket) -> None: ...

    def drop(self, client: ClientSocket) -> None: ...

    def drop_failed(self, client: ClientSocket) -> None: ...


class ClientSocket:
    """A client's connection after the hub has accepted it."""

    __slots__ = (
        "_owner",
        "address",
        "first_bytes",
        "id",
        "is_closing",
        "is_known_to_replica",
        "is_paused_by_replica",
        "is_paused_for_output",
        "output",
        "reports_drained",
        "socket",
        "tls",
        "tls_setting",
    )

    def __init__(
        self,
        sock: socket.socket,
        connection: ConnectionId,
        address: str,
        owner: ClientOwner,
        max_output: int,
        tls_setting: str = "",
    ) -> None:
        self.socket = sock
        self.id = connection
        self.address = address
        """The client's IP address."""
        self.is_closing = False
        """Whether the connection is closed as soon as its waiting output is sent."""
        self.is_known_to_replica = False
        """Whether the replica knows this connection. The replica learns of it with the complete first request, and
        never learns of a connection with a four-letter word."""
        self.first_bytes = b""
        """The received part of an incomplete first request, or the TLS hello of a connection that waits."""
        self.reports_drained = False
        """Whether the replica will be notified when all waiting output is sent."""
        self.is_paused_for_output = False
        """Whether the hub reads nothing from the client until all waiting output is sent. If only the replica waits
        (`Replies.full`), the hub continues to read, because pings keep the session alive."""
        self.is_paused_by_replica = False
        """Whether the hub reads nothing from the client until the replica has served the requests received so far
        (`Replies.reading`)."""
        self.tls_setting = tls_setting
        """Name of the setting that forbids plain text on the client's port; "" if plain text is allowed."""
        self.tls: TlsConnection | None = None
        self.output = SendBuffer(sock, max_output, partial(owner.want_write, self))
        self._owner = owner

    @property
    def is_operator(self) -> bool:
        """Whether the client connected through the operator socket, the only Unix socket that the hub listens on."""
        return self.socket.family == socket.AF_UNIX

    @property
    def may_read(self) -> bool:
        """Whether the hub reads from this connection now."""
        return not (self.is_paused_for_output or self.is_paused_by_replica)

    @property
    def certificate(self) -> CertificateStatus | None:
        """The client's certificate; None if the client has presented no certificate."""
        return None if self.tls is None else self.tls.certificate

    @property
    def subject(self) -> str:
        """Subject of the client's certificate; "" if the client has presented no certificate."""
        return "" if self.certificate is None else self.certificate.subject

    def endpoint(self) -> str:
        """Return the client's `host:port`, or only the host if the connection is broken."""
        if self.is_operator:
            return f"{self.address}:0"  # a Unix socket has no port, and monitoring tools expect one
        try:
            return str(Address(self.address, self.socket.getpeername()[1]))
        except OSError:
            return self.address

    def start_tls(self, tls: TlsConnection, received: bytes) -> bool:
        """Use `tls` for the bytes received so far, and for all further input and output.

        Return False if the connection must be closed.
        """
        self.tls = tls
        return self._decrypt(tls, received) != b""

    def send(self, data: bytes) -> bool:
        """Send data to the client. Return False if the connection must be closed, as `SendBuffer.send` does."""
        if self.tls is None:
            return self.output.send(data)
        encrypted = self.tls.encrypt_frames(data) if self.is_known_to_replica else self.tls.encrypt(data)
        return encrypted is not None and self.output.send(encrypted)

    def close(self) -> None:
        if self.tls is not None and not self.output.size:
            with suppress(OSError):
                self.socket.send(self.tls.shut_down())
        self.output.clear()
        self.socket.close()

    def on_readable(self, batch: list[Input]) -> int:
        if self.tls is None:
            data = receive(self.socket, READ_BYTES)
            work = 0
        else:
            begin = monotonic()
            received = receive(self.socket, self.tls.limit_read(READ_BYTES))
            data = self._decrypt(self.tls, received) if received else received
            work = elapsed_as_bytes(begin)

        if data is None:  # nothing has arrived, or TLS has no data yet
            return work
        if not data:
            return work + self._on_end(batch)
        if not self.is_known_to_replica:
            return work + self._owner.on_first_bytes(self, data, batch)
        batch.append(Received(self.id, data))
        return work + len(data)

    def on_writable(self) -> int:
        before = self.output.sent
        if not self.output.flush():
            self._owner.drop_failed(self)
        elif self.output.size:
            pass  # the rest is sent when the socket is writable again
        elif self.is_closing:
            self._owner.drop(self)
        elif self.reports_drained:
            self._owner.on_drained(self)
        return (self.output.sent - before) // SENT_PER_RECEIVED

    def _on_end(self, batch: list[Input]) -> int:
        """Handle the end of the connection. Return the cost of this work for the turn, in bytes."""
        begin = monotonic()
        if self.is_known_to_replica:
            batch.append(Closed(self.id))
        self._owner.drop(self)
        return CONNECTION_BYTES + elapsed_as_bytes(begin)

    def _decrypt(self, tls: TlsConnection, received: bytes) -> bytes | None:
        """Decrypt received bytes, and send any TLS reply, such as a handshake message.

        Return None if there is no data yet, and b"" if the connection must be closed.
        """
        data = tls.decrypt(received)
        if tls.failure:
            log.warning("TLS with the client at %s failed: %s", self.address, tls.failure)
        answer = tls.take_output()
        if answer and not self.output.send(answer):
            return b""
        return data


class PeerOwner(Protocol):
    """The methods of `coord.server.network.peers.PeerSockets` that a link's socket calls."""

    def want_peer_write(self, peer: PeerSocket, on: bool) -> None: ...

    def lose_peer(self, peer: PeerSocket) -> None: ...

    def refuse_peer(self, member: MemberId, reason: str) -> None: ...


class PeerSocket:
    """The link to one member after its handshake. It carries frames in both directions."""

    def __init__(
        self, sock: socket.socket, member: MemberId, owner: PeerOwner, tls: TlsConnection | None = None
    ) -> None:
        """`tls` is None for a link in plain text."""
        self.socket = sock
        self.member = member
        self._output = SendBuffer(sock, MAX_PEER_OUTPUT_BYTES, partial(owner.want_peer_write, self))
        self.tls = tls
        self._splitter = FrameSplitter(MAX_PEER_FRAME_BYTES)
        self._incomplete_since: float | None = None
        """Time of the first read that has not completed the next frame; None if there was no such read."""
        self._reported_at = 0.0
        """Time of that read, or of the latest `PeerSending`."""
        self._owner = owner

    def send(self, frame: bytes) -> bool:
        """Send a frame. Return False if the link must be closed, as `SendBuffer.send` does."""
        data = frame if self.tls is None else self.tls.encrypt(frame)
        return data is not None and self._output.send(data)

    def on_readable(self, batch: list[Input]) -> int:
        data = receive(self.socket, PEER_READ_BYTES)
        if data is None:
            return 0

        # From here on, b"" means that the link has ended, and None that TLS has no data yet.
        if data and self.tls is not None:
            data = self.tls.decrypt(data)
            if self.tls.failure:
                self._owner.refuse_peer(self.member, f"TLS failed: {self.tls.failure}")
                return 0
        try:
            frames = self._splitter.feed(data or b"")
            for frame in frames:
                batch.append(FromPeer(self.member, decode_frame(frame)))
        except (FrameTooLarge, MalformedMessage) as error:
            self._owner.refuse_peer(self.member, str(error))
            return 0

        if frames:
            self._incomplete_since = None
        elif data == b"":
            self._owner.lose_peer(self)
        else:
            self._on_incomplete(batch)
        return len(data or b"")

    def _on_incomplete(self, batch: list[Input]) -> None:
        """Tell the replica from time to time that a long frame is still arriving."""
        now = monotonic()
        if self._incomplete_since is None:
            self._incomplete_since = self._reported_at = now
        elif now >= self._reported_at + SENDING_INTERVAL:
            self._reported_at = now
            batch.append(PeerSending(self.member, now - self._incomplete_since))

    def on_writable(self) -> int:
        if not self._output.flush():
            self._owner.lose_peer(self)
        return 0
