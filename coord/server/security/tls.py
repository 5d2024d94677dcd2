"""TLS for connections of clients and members, without tasks and without blocking.

  incoming data   socket → `_sealed_in` → OpenSSL → hub
  outgoing data   hub → OpenSSL → `_sealed_out` → socket

OpenSSL works on two memory buffers instead of a socket, so the hub handles a TLS connection in its turns like any
other. A task with a stream for each connection would serve a fraction of the requests. Connections without TLS have no
extra cost: they are recognized by their first byte.

The handshake needs no separate phase, because it happens while reading. `receive` does the following, in this order:

  decrypt   all data that has arrived. The selector only knows the socket: data left in OpenSSL would stay there until
            the client sends more.
  identify  the client by the subject of its certificate, before any data is passed on.
  answer    with what OpenSSL must send: its part of the handshake, new keys, or an alert before the connection closes.

The hub's limits apply to encrypted data as to plain data: the time until the first request, which includes the
handshake, the input per turn, and the client's unread output. In addition, a connection buffers the beginning of one
record. With OpenSSL's state it takes 24 KB of memory, a plain connection 2 KB (measured).
"""

import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from coord.server.security.distinguished_names import subject_of

FIRST_BYTE: Final = b"\x16"
"""First byte of a TLS connection, which begins with a handshake record. As plain text, it would start a frame of 370
MB, and no four-letter word starts with it."""

# Maximum length of a record (RFC 8446, section 5.1); reading this much leaves nothing of a record behind. OpenSSL's
# memory buffers never shrink, so they also get no more than this at a time: otherwise a connection would keep the
# memory of a large reply until it is closed.
_PIECE_BYTES: Final = 16 * 1024

# Each record takes 3 µs, and each change of keys more (measured), and 64 KiB may contain 2,900 records of one byte. So
# only one piece is read at a time, unless the records of the last read had at least this size on average.
_LARGE_BYTES: Final = 1024


class TlsConnection:
    """One end of a TLS connection: the server's, or that of a member that connects to another."""

    def __init__(
        self,
        context: ssl.SSLContext,
        receive: Callable[[int], bytes],
        send: Callable[[bytes], bool],
        complain: Callable[[str], None],
        *,
        is_server: bool = True,
    ) -> None:
        """`receive` and `send` transfer encrypted bytes, like the plain socket and its output. `complain` is called
        with the reason when a connection is given up."""
        self._sealed_in = ssl.MemoryBIO()
        self._sealed_out = ssl.MemoryBIO()
        self._ssl = context.wrap_bio(self._sealed_in, self._sealed_out, server_side=is_server)
        self._receive = receive
        self._send = send
        self._complain = complain
        self._is_identified = False
        self._has_large_records = False
        self._is_member = False
        self.subject = ""
        """Subject of the client's certificate (`subject_of`), or "". Known when its first data is received."""

    def attach(self, receive: Callable[[int], bytes], send: Callable[[bytes], bool]) -> None:
        """Replace the functions that were given to the constructor, when the other end has proved to be a member. Its
        reads are not limited then: an entry batch after a heartbeat would take two turns."""
        self._is_member = True
        self._receive = receive
        self._send = send

    def greet(self) -> None:
        """Begin the handshake, if this end is the TLS client."""
        with suppress(ssl.SSLWantReadError):
            self._ssl.do_handshake()
        self._send(self._sealed_out.read())

    @property
    def is_established(self) -> bool:
        """Whether the handshake is complete, as far as this end knows."""
        return self._ssl.version() is not None

    def receive(self, size: int) -> bytes | None:
        """Receive up to `size` encrypted bytes and return the decrypted data: b"" at the end, None if there is no data
        yet. Raises the same exceptions as a non-blocking socket."""
        sealed = self._receive(size if self._is_member or self._has_large_records else min(size, _PIECE_BYTES))
        return self.take(sealed) if sealed else sealed

    def take(self, sealed: bytes) -> bytes | None:
        """Decrypt bytes that were already received. Return the same as `receive`."""
        try:
            said = self._open(sealed)
            if not self._is_member:
                self._has_large_records = 0 < len(said) * _LARGE_BYTES <= len(sealed)
                if said and not self._is_identified:
                    self._identify()
        except (ssl.SSLError, ValueError) as error:
            self._complain(str(error))
            said = [b""]
        if self._sealed_out.pending and not self._send(self._sealed_out.read()):
            return b""
        return b"".join(said) if said else None

    def send(self, data: bytes) -> bool:
        """Encrypt and send data. Return False if the connection must be closed: it is broken, or the reader is too far
        behind."""
        if len(data) > _PIECE_BYTES:
            return self._send_records(_pieces(data))
        try:  # one record, as nearly always between members
            written = self._ssl.write(data)
        except ssl.SSLError:
            return False
        return self._send(self._sealed_out.read()) if written == len(data) else self._send_records([data[written:]])

    def send_frames(self, frames: bytes) -> bool:
        """Send complete frames as `send` does, each in its own records.

        kazoo reads one frame whenever its socket is readable. Other frames of the same record would stay in its OpenSSL
        until the answer to the next ping arrives, seconds later.
        """
        records: list[bytes | memoryview] = []
        start = 0
        while start < len(frames):
            end = start + 4 + int.from_bytes(frames[start : start + 4])
            records += _pieces(frames[start:end])
            start = end
        return self._send_records(records)

    def _send_records(self, records: Iterable[bytes | memoryview]) -> bool:
        sealed = []
        try:
            for record in records:
                written = self._ssl.write(record)
                while written < len(record):  # the other end has asked for short records
                    written += self._ssl.write(record[written:])
                sealed.append(self._sealed_out.read())
        except ssl.SSLError:
            return False  # the client or OpenSSL has closed the connection
        return self._send(b"".join(sealed))

    def goodbye(self) -> bytes:
        """Return the final encrypted bytes, which tell the client that the data is complete."""
        with suppress(ssl.SSLError):  # no answer is awaited, and the connection may not be established
            self._ssl.unwrap()
        return self._sealed_out.read()

    def _identify(self) -> None:
        self._is_identified = True
        certificate = self._ssl.getpeercert(binary_form=True)
        if certificate is not None:
            self.subject = subject_of(certificate)

    def _open(self, sealed: bytes) -> list[bytes]:
        """Return the content of each complete record. The last one is b"" if the client has closed the connection."""
        said = []
        for piece in _pieces(sealed):
            self._sealed_in.write(piece)
            try:
                while self._sealed_in.pending:
                    said.append(self._ssl.read(_PIECE_BYTES))
                    if not said[-1]:
                        return said
            except ssl.SSLWantReadError:
                continue  # the record, or the handshake, is still incomplete
        return said


def _pieces(data: bytes) -> Iterable[bytes | memoryview]:
    if len(data) <= _PIECE_BYTES:
        return (data,)
    view = memoryview(data)
    return [view[start : start + _PIECE_BYTES] for start in range(0, len(data), _PIECE_BYTES)]
