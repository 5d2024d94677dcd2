"""TCP and TLS connections to each of the addresses of a host name."""

from __future__ import annotations

import socket
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING, Protocol, TypeVar

import anyio

from coord_client.signals import running_trio
from coord_protocol.address import Address

if TYPE_CHECKING:
    from ssl import SSLContext

T = TypeVar("T")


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
        return await in_daemon_thread(partial(_look_up, address))
    return [address.host]


def _look_up(address: Address) -> list[str]:
    found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    # The fourth item of an IPv6 address is its zone, which only a link-local address has.
    return sorted({f"{ip}%{rest[-1]}" if rest and rest[-1] else str(ip) for *_, (ip, _, *rest) in found})


async def in_daemon_thread(function: Callable[[], T]) -> T:
    """Call a blocking function. A cancellation abandons the call.

    Not `anyio.getaddrinfo`: asyncio's executor refuses work once the main thread has ended. And a call that hangs in
    that executor delays the end of the event loop and of the process.
    """
    outcome: Future[T] = Future()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(function())
        except Exception as error:  # the caller gets it
            outcome.set_exception(error)

    try:
        if (trio := running_trio()) is not None:
            await trio.to_thread.run_sync(run, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1))
        else:
            import asyncio  # noqa: PLC0415  (a trio program need not load it)

            threading.Thread(target=run, name="coord_client worker", daemon=True).start()
            await asyncio.wrap_future(outcome)
    except RuntimeError:  # no thread can be started, as in an atexit handler of Python 3.12
        return function()
    return outcome.result()


async def _dial_tls(context: SSLContext, address: Address, ip: str) -> ByteStream:
    # With `tls_standard_compatible`, closing would wait for the server's closing message. That message protects against
    # truncated data, which the length of each frame reveals anyway.
    return await anyio.connect_tcp(
        ip, address.port, ssl_context=context, tls_hostname=address.host, tls_standard_compatible=False
    )
