"""TCP and TLS connections to one IP address."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from typing import Protocol

import anyio
from anyio.abc import SocketStream
from anyio.streams.tls import TLSStream

from coord_client.renewal import Renewable, Tls, renewed
from coord_protocol.address import Address


class ByteStream(Protocol):
    """Byte stream of a connection: `anyio.abc.SocketStream`, or a pair of queues in tests."""

    async def receive(self, max_bytes: int = ...) -> bytes:
        """Return some bytes. Raises `anyio.EndOfStream` at the end."""

    async def send(self, item: bytes) -> None:
        """Send all of `item`."""

    async def aclose(self) -> None:
        """Close the stream in both directions."""


Dial = Callable[[Address], Awaitable[ByteStream]]


async def dial_tcp(address: Address) -> ByteStream:
    """Open a TCP connection. Raises `OSError`."""
    try:
        return await anyio.connect_tcp(address.host, address.port)
    except OSError as error:
        cause = error.__cause__  # anyio's own error only says that all attempts have failed
        if isinstance(cause, OSError) and cause.errno:
            raise OSError(cause.errno, os.strerror(cause.errno)) from None
        raise


async def close_now(stream: ByteStream) -> None:
    """Close the stream without waiting, also if the calling task is cancelled."""
    with anyio.CancelScope() as scope:
        scope.cancel()
        await stream.aclose()


async def start_tls(stream: ByteStream, tls: Tls, host: str) -> ByteStream:
    """Carry out the TLS handshake on a stream of `dial_tcp`. The server's certificate must be valid for `host`."""
    assert isinstance(stream, SocketStream), "`connect` refuses TLS with a custom `dial`"
    context = await renewed(tls) if isinstance(tls, Renewable) else tls
    # With `standard_compatible`, closing would wait for the server's closing message. That message protects against
    # truncated data, which the length of each frame reveals anyway.
    return await TLSStream.wrap(stream, hostname=host, ssl_context=context, standard_compatible=False)
