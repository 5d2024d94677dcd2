"""The first part of a handshake: TLS, and then the hellos. In this part, the other side can be any program.

A member with certificates uses TLS from the first byte of each connection, and accepts nothing else. A member without
certificates uses plain text, and believes each hello. The members do not negotiate, so an attacker cannot turn TLS off.

`meet_dialler` and `meet_acceptor` read all unauthenticated bytes. They have no access to the state of the links, and
either return an `Authenticated` or raise `PeerNotAuthenticated`. This ensures that a member with certificates acts on a
hello or a verdict only after its sender has proved that it is a member.
"""

from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import trio

from coord.core.raft.types import MemberId
from coord.server.peers.handshake import (
    MAGIC,
    REFUSAL_MAGIC,
    AuthFailure,
    HandshakeState,
    LinkHello,
    LinkRefused,
    PeerNotAuthenticated,
    encode_verdict,
    read_acceptor_hello,
    read_dialler_hello,
    read_verdict,
)
from coord.server.peers.streams import HandshakeStream, receive_exactly, run_steps
from coord.server.security.tls import StartTls, TlsConnection

_RECORD_HEAD_BYTES: Final = 5  # header of a TLS record: type (1), version (2), length (2) (RFC 8446 §5.1)
_RECORD_STARTS: Final = (b"\x14\x03", b"\x15\x03", b"\x16\x03", b"\x17\x03")  # each type, and the major version


@dataclass(frozen=True, slots=True)
class Authenticated:
    """The other side of a connection, after it has met this member's requirements for authentication."""

    hello: LinkHello
    tls: TlsConnection | None
    """This member's end of TLS; None if this member has no certificates."""

    _stream: HandshakeStream

    async def send_verdict(self, refusal: LinkRefused | None) -> None:
        """Send the refusal, or an acceptance if `refusal` is None."""
        await self._stream.send_all(encode_verdict(refusal))

    async def receive_acceptance(self) -> None:
        """Wait for the other side's verdict. Raises its `LinkRefused`, or `PeerNotAuthenticated` if the verdict is
        damaged."""
        if (refusal := await run_steps(read_verdict(), self._stream)) is not None:
            raise refusal


async def meet_dialler(stream: HandshakeStream, me: HandshakeState, start_tls: StartTls | None) -> Authenticated:
    """Authenticate an accepted connection, and exchange hellos. Raises `PeerNotAuthenticated`, after sending it as a
    hint for the dialler's log, and the errors of `run_steps`."""
    tls = None if start_tls is None else start_tls(True)
    try:
        stream = await _with_tls(stream, tls)
        theirs = await run_steps(read_dialler_hello(me), stream)
    except PeerNotAuthenticated as refusal:
        with suppress(trio.BrokenResourceError):
            await stream.send_all(encode_verdict(refusal))
        raise
    await stream.send_all(me.hello_to(theirs.sender).encode())
    return Authenticated(theirs, tls, stream)


async def meet_acceptor(
    stream: HandshakeStream, me: HandshakeState, start_tls: StartTls | None, peer: MemberId
) -> Authenticated:
    """Authenticate a connection to `peer`, and exchange hellos. Raises `PeerNotAuthenticated`, and the errors of
    `run_steps`."""
    tls = None if start_tls is None else start_tls(False)
    stream = await _with_tls(stream, tls)
    await stream.send_all(me.hello_to(peer).encode())
    return Authenticated(await run_steps(read_acceptor_hello(me, peer), stream), tls, stream)


async def _with_tls(stream: HandshakeStream, tls: TlsConnection | None) -> HandshakeStream:
    """Run the TLS handshake, and return the encrypted stream. Return `stream` itself if `tls` is None."""
    if tls is None:
        return stream
    encrypted = _TlsStream(stream, tls)
    await encrypted.do_handshake()
    return encrypted


class _TlsStream:
    """TLS over a stream, until the hub takes over the connection. It reads one record at a time, so that it does not
    consume bytes after the verdicts."""

    def __init__(self, stream: HandshakeStream, tls: TlsConnection) -> None:
        self._stream = stream
        self._tls = tls
        self._content = b""
        """Decrypted bytes that `receive_some` has not returned yet."""

    async def do_handshake(self) -> None:
        self._tls.start_handshake()
        await self._send(self._tls.take_output())
        while not self._tls.is_established:
            await self._receive_record()

    async def receive_some(self, size: int) -> bytes:
        while not self._content:
            await self._receive_record()
        piece = self._content[:size]
        self._content = self._content[size:]
        return piece

    async def send_all(self, data: bytes) -> None:
        await self._send(self._tls.encrypt(data))  # if TLS has ended, the next read reports it

    async def _receive_record(self) -> None:
        """Read one TLS record, send any TLS reply, and add the decrypted data to `_content`.

        Raises `PeerNotAuthenticated` if the other side does not speak TLS, or if TLS fails.
        """
        head = await receive_exactly(self._stream, _RECORD_HEAD_BYTES)
        if head.startswith((MAGIC, REFUSAL_MAGIC)):
            raise PeerNotAuthenticated(AuthFailure.MIXED)
        if not head.startswith(_RECORD_STARTS):
            raise PeerNotAuthenticated(
                AuthFailure.NO_MEMBER,
                f"the other side is not a coord member: it sent {head!r} instead of TLS; members must use the peer "
                "port, and clients the client port",
            )

        length = int.from_bytes(head[3:])
        body = await receive_exactly(self._stream, length)
        content = self._tls.decrypt(head + body)
        await self._send(self._tls.take_output())
        if content == b"":
            reason = self._tls.failure or "the other side has ended TLS"
            raise PeerNotAuthenticated(AuthFailure.TLS, f"{AuthFailure.TLS.value} ({reason})")
        self._content += content or b""

    async def _send(self, encrypted: bytes | None) -> None:
        if encrypted:
            await self._stream.send_all(encrypted)
