"""TLS for connections of clients and members, without I/O.

  incoming data   socket → `_encrypted_in` → OpenSSL → hub
  outgoing data   hub → OpenSSL → `_encrypted_out` → socket

OpenSSL works on two memory buffers instead of a socket, so the hub handles a TLS connection in its turns like any
other connection. A task with a stream for each connection would serve only a fraction of the requests. The hub
recognizes TLS by the first byte, so connections without TLS have no extra cost.

The handshake needs no separate phase, because it happens while reading. Each read has these steps:

1. `decrypt` decrypts all data that has arrived. The poller watches only the socket, so data that was left in OpenSSL
   would stay there until the client sends more.
2. `decrypt` sets `certificate`, before it returns any data.
3. The caller sends the result of `take_output`: OpenSSL's part of the handshake, new keys, or an alert.

The hub's limits apply to encrypted data as to plain data: the time until the first request, which includes the
handshake, the input per turn, and the client's unread output. In addition, a connection buffers the beginning of one
record. With OpenSSL's state, a TLS connection takes 24 KB of memory; a plain connection takes 2 KB (measured).
"""

import ssl
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from coord.core.status import CertificateStatus
from coord.server.security.distinguished_names import read_period, read_public_key, read_subject
from coord.server.security.validity import CLIENT, HOW_TO_RENEW, describe

FIRST_BYTE: Final = b"\x16"
"""First byte of a TLS connection, which begins with a handshake record. No valid plain connection begins with this
byte: it would announce a frame of 370 MB, and no four-letter word begins with it."""

# Maximum length of a TLS record (RFC 8446, section 5.1). A read of this size leaves nothing of a record behind.
# OpenSSL's memory buffers never shrink, so they get at most this many bytes at a time. Otherwise a connection would
# keep the memory of a large reply until it is closed.
_PIECE_BYTES: Final = 16 * 1024

# Each record takes 3 µs, and each change of keys takes more (measured). A hostile client can put 2,900 records of one
# byte into 64 KiB, so the hub reads only one piece at a time from a client, unless the records of the previous read
# had at least this average size.
_LARGE_RECORD_BYTES: Final = 1024

CaKeys = frozenset[bytes]
"""Public keys of trusted certificates. A key identifies a CA also after the renewal of its certificate."""


class TlsConnection:
    """One end of a TLS connection.

    The end is a TLS client only at a member that dials another member.
    """

    def __init__(
        self,
        context: ssl.SSLContext,
        *,
        is_server: bool = True,
        check: Callable[[bytes], None] | None = None,
        ca_keys: CaKeys = frozenset(),
    ) -> None:
        """`check` gets the other end's verified certificate before any data is returned. It may raise `ValueError`.

        `ca_keys` has the CAs that `context` and `check` trust.
        """
        self._check = check
        self._ca_keys = ca_keys
        self._encrypted_in = ssl.MemoryBIO()
        self._encrypted_out = ssl.MemoryBIO()
        self._ssl = context.wrap_bio(self._encrypted_in, self._encrypted_out, server_side=is_server)
        self._is_peer_checked = False
        self._has_large_records = False
        self.certificate: CertificateStatus | None = None
        """The other end's certificate, if it has presented one. It is set when the first data is decrypted."""
        self.failure = ""
        """Reason why TLS has failed; "" if it has not failed."""

    def start_handshake(self) -> None:
        """Prepare the first message of the handshake for `take_output`, if this end is the TLS client."""
        with suppress(ssl.SSLWantReadError):
            self._ssl.do_handshake()

    @property
    def is_established(self) -> bool:
        """Whether the handshake is complete, as far as this end knows."""
        return self._ssl.version() is not None

    def is_trusted(self, ca_keys: CaKeys) -> bool:
        """Return whether the other end is still trusted, now that `ca_keys` has the trusted CAs.

        An unfinished handshake and a resumed session have no known chain, so the removal of any CA affects them.
        """
        removed = self._ca_keys - ca_keys
        if not removed:
            return True
        try:
            chain_keys = CaKeys(map(read_public_key, self._ssl.get_verified_chain()))
        except ValueError:
            return False
        return bool(chain_keys) and removed.isdisjoint(chain_keys)

    def limit_read(self, size: int) -> int:
        """Return how many of `size` bytes the next read from a client may take: see `_LARGE_RECORD_BYTES`."""
        return size if self._has_large_records else min(size, _PIECE_BYTES)

    def decrypt(self, received: bytes) -> bytes | None:
        """Decrypt received bytes. Return None if they complete no record with data.

        Return b"" if the other end has closed the connection, or if TLS has failed (`failure`).
        """
        try:
            contents = self._decrypt_records(received)
            self._has_large_records = 0 < len(contents) * _LARGE_RECORD_BYTES <= len(received)
            if contents and not self._is_peer_checked:
                self._check_peer_certificate()
        except (ssl.SSLError, ValueError) as error:
            self.failure = str(error)
            if "expired" in self.failure:  # the certificate of either end
                self.failure += f"; renew it ({HOW_TO_RENEW})"
            return b""
        return b"".join(contents) if contents else None

    def take_output(self) -> bytes:
        """Return the bytes that TLS itself needs to send, such as its part of the handshake or an alert."""
        return self._encrypted_out.read()

    def encrypt(self, data: bytes) -> bytes | None:
        """Return the encrypted data, after any bytes that `take_output` would return. Return None if TLS has ended."""
        return self._encrypt_records(_split_into_pieces(data))

    def encrypt_frames(self, frames: bytes) -> bytes | None:
        """Encrypt complete frames as `encrypt` does, but never put two frames into one record.

        kazoo reads one frame whenever its socket is readable. Other frames of the same record would stay in kazoo's
        OpenSSL buffer until the answer to the next ping arrives, seconds later.
        """
        records: list[bytes | memoryview] = []
        start = 0
        while start < len(frames):
            # A frame begins with its length, in four bytes.
            end = start + 4 + int.from_bytes(frames[start : start + 4])
            records += _split_into_pieces(frames[start:end])
            start = end
        return self._encrypt_records(records)

    def shut_down(self) -> bytes:
        """Return the final bytes to send, which tell the other end that the data is complete."""
        with suppress(ssl.SSLError):  # the other end's answer is not awaited, and the handshake may be incomplete
            self._ssl.unwrap()
        return self.take_output()

    def _encrypt_records(self, records: Iterable[bytes | memoryview]) -> bytes | None:
        encrypted = []
        try:
            for record in records:
                written = self._ssl.write(record)
                while written < len(record):  # the other end has asked for short records
                    written += self._ssl.write(record[written:])
                encrypted.append(self._encrypted_out.read())
        except ssl.SSLError:
            return None  # the other end or OpenSSL has closed the connection
        return b"".join(encrypted)

    def _check_peer_certificate(self) -> None:
        """Check the other end's certificate, if it has one, and store it. Raises `ValueError` to refuse it."""
        certificate = self._ssl.getpeercert(binary_form=True)
        if certificate is not None:
            if self._check is not None:
                self._check(certificate)
            start, end = read_period(certificate)
            status = CertificateStatus(
                setting=CLIENT, subject=read_subject(certificate), not_before_s=start, not_after_s=end
            )
            if end < time.time():  # TLS 1.2 can resume a session without a ticket, and OpenSSL then checks no dates
                raise ValueError(describe(status, time.time()))
            self.certificate = status
        self._is_peer_checked = True

    def _decrypt_records(self, received: bytes) -> list[bytes]:
        """Return the content of each complete record. The last item is b"" if the other end has closed the
        connection."""
        contents = []
        for piece in _split_into_pieces(received):
            self._encrypted_in.write(piece)
            try:
                while self._encrypted_in.pending:
                    contents.append(self._ssl.read(_PIECE_BYTES))
                    if not contents[-1]:
                        return contents
            except ssl.SSLWantReadError:
                continue  # the record, or the handshake, is still incomplete
        return contents


StartTls = Callable[[bool], TlsConnection]
"""Function that creates a member's end of TLS for one connection. The argument is True for the acceptor's end."""


def announces_more(data: bytes) -> bool:
    """Return whether `data` is the header of a record, followed by less than the announced content.

    >>> announces_more(bytes([22, 3, 1, 0, 2, 7])), announces_more(bytes([22, 3, 1, 0, 2, 7, 7]))
    (True, False)
    """
    announced = int.from_bytes(data[3:5])
    received = len(data[5:])
    return received < announced <= _PIECE_BYTES


def _split_into_pieces(data: bytes) -> Iterable[bytes | memoryview]:
    """Split data into pieces of at most `_PIECE_BYTES`, without copying it."""
    if len(data) <= _PIECE_BYTES:
        return (data,)
    view = memoryview(data)
    return [view[start : start + _PIECE_BYTES] for start in range(0, len(data), _PIECE_BYTES)]
