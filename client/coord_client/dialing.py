"""TCP and TLS connections to each of the addresses of a host name."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from ipaddress import ip_address
from socket import SOCK_STREAM
from typing import TYPE_CHECKING, Protocol

import anyio

from coord_protocol.address import Address

if TYPE_CHECKING:
    from ssl import SSLContext


class ByteStream(Protocol):
    """Byte stream of a connection: `anyio.abc.SocketStream`, or a pair of queues in tests."""

    async def receive(self, max_bytes: int = ...) -> bytes:
        """Return some bytes. Raises `anyio.EndOfStream` at the end."""

    async def send(self, item: bytes) -> None:
        """Send all of `item`."""

    async def aclose(self) -> None:
        """Close the stream in both directions."""


Dial = Callable[[Address], Awaitable[ByteStream]]

Route = Callable[[], Awaitable[ByteStream]]
"""Function that opens a connection to one IP address."""


async def dial_tcp(address: Address) -> ByteStream:
    """Open a TCP connection."""
    return await anyio.connect_tcp(address.host, address.port)


async def close_now(stream: ByteStream) -> None:
    """Close the stream without waiting, also if the calling task is cancelled."""
    with anyio.CancelScope() as scope:
        scope.cancel()
        await stream.aclose()


async def routes_to(address: Address, dial: Dial, tls: SSLContext | None) -> list[Route]:
    """Return one route for each IP address of the host. A custom `dial` gets the unresolved host name.

    The name is resolved each time, as servers may get new addresses. Raises `OSError`, and `ValueError` for a name that
    cannot be encoded.
    """
    if tls is not None:
        return [partial(_dial_tls, tls, address, ip) for ip in await _resolve(address)]
    if dial is dial_tcp:
        return [partial(dial_tcp, Address(ip, address.port)) for ip in await _resolve(address)]
    return [partial(dial, address)]


async def _resolve(address: Address) -> list[str]:
    try:
        ip_address(address.host)
    except ValueError:
        found = await anyio.getaddrinfo(address.host, address.port, type=SOCK_STREAM)
        return sorted({ip for *_, (ip, _) in found})
    return [address.host]


async def _dial_tls(context: SSLContext, address: Address, ip: str) -> ByteStream:
    # With `tls_standard_compatible`, closing would wait for the server's closing message. That message protects against
    # truncated data, which the length of each frame reveals anyway.
    return await anyio.connect_tcp(
        ip, address.port, ssl_context=context, tls_hostname=address.host, tls_standard_compatible=False
    )
