"""TCP and TLS connections to one IP address."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, Protocol, cast

import anyio
import anyio.abc
from anyio.abc import SocketAttribute
from anyio.streams.tls import TLSStream

from coord_client._runtime.event_loop import running_trio
from coord_client._runtime.forks import forget_socket, withhold_from_children
from coord_client.renewal import Renewable, TlsContext, read_renewed
from coord_protocol.address import Address

STREAM_ERRORS: Final = (OSError, anyio.BrokenResourceError, anyio.ClosedResourceError, anyio.EndOfStream)
"""Errors that report the end of a connection. With TLS, both `receive` and `send` can raise each of them."""


class ByteStream(Protocol):
    """Byte stream of a connection: a stream of anyio, or a pair of queues in tests."""

    async def receive(self, max_bytes: int = ...) -> bytes:
        """Return some bytes. Raises `anyio.EndOfStream` at the end."""

    async def send(self, item: bytes) -> None:
        """Send all of `item`."""

    async def aclose(self) -> None:
        """Close the stream in both directions."""


Dial = Callable[[Address], Awaitable[ByteStream]]


class _AsyncioStream(asyncio.Protocol, anyio.abc.ByteStream):
    """A TCP connection of asyncio with anyio's interface.

    anyio's own stream registers its socket with the selector anew for each reply, which is a third of the client's time
    for a write (measured). `asyncio.StreamWriter` unregisters its socket when it is collected, even in a forked child,
    which shares the selector with its parent.
    """

    _transport: asyncio.Transport

    def __init__(self) -> None:
        self._reader = asyncio.StreamReader()
        self._error: Exception | None = None
        self._has_room = asyncio.Event()
        self._has_room.set()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._reader.set_transport(transport)
        if hasattr(transport, "max_size"):
            # asyncio allocates 256 KiB for each read. Depending on its heap, glibc maps new pages for that each time,
            # which adds a fifth to the CPU time of a lock (measured).
            transport.max_size = 64 * 1024
        withhold_from_children(self, transport.get_extra_info("socket"))

    def data_received(self, data: bytes) -> None:
        self._reader.feed_data(data)

    def connection_lost(self, error: Exception | None, /) -> None:
        forget_socket(self)
        self._error = error
        self._reader.feed_eof()
        self._has_room.set()

    def pause_writing(self) -> None:
        self._has_room.clear()

    def resume_writing(self) -> None:
        self._has_room.set()

    @property
    def extra_attributes(self) -> Mapping[Any, Callable[[], Any]]:
        names = {SocketAttribute.local_address: "sockname", SocketAttribute.remote_address: "peername"}
        getters: dict[Any, Callable[[], Any]] = {}
        for attribute, name in names.items():
            if address := self._transport.get_extra_info(name):
                host_and_port = address[:2]  # an IPv6 address has two more fields
                getters[attribute] = partial(tuple, host_and_port)
        return getters

    async def receive(self, max_bytes: int = 65536) -> bytes:
        if data := await self._reader.read(max_bytes):
            return data
        if self._error is not None:
            raise anyio.BrokenResourceError from self._error
        raise anyio.EndOfStream

    async def send(self, item: bytes) -> None:
        if self._transport.is_closing():  # asyncio would only log the write
            raise anyio.BrokenResourceError from self._error
        self._transport.write(item)
        await self._has_room.wait()

    async def send_eof(self) -> None:
        self._transport.write_eof()

    async def aclose(self) -> None:
        self._transport.abort()
        await asyncio.sleep(0)  # the next iteration of the event loop closes the socket


async def dial_tcp(address: Address) -> ByteStream:
    """Open a TCP connection. Raises `OSError`."""
    try:
        if running_trio() is None:
            loop = asyncio.get_running_loop()
            _, stream = await loop.create_connection(_AsyncioStream, address.host, address.port)
            return stream
        trio_stream = await anyio.connect_tcp(address.host, address.port)
        withhold_from_children(trio_stream, trio_stream.extra(SocketAttribute.raw_socket))
        return trio_stream
    except OSError as error:
        cause = error.__cause__ or error  # the error itself only says that the attempt has failed
        if isinstance(cause, OSError) and cause.errno and cause.errno > 0:
            raise OSError(cause.errno, os.strerror(cause.errno)) from None
        raise


async def close_now(stream: ByteStream) -> None:
    """Close the stream without waiting, even if the calling task is cancelled."""
    with anyio.CancelScope() as scope:
        scope.cancel()
        await stream.aclose()


async def start_tls(stream: ByteStream, tls: TlsContext, host: str) -> ByteStream:
    """Carry out the TLS handshake on a stream of `dial_tcp`. The server's certificate must be valid for `host`."""
    assert isinstance(stream, anyio.abc.ByteStream), "`open_client` refuses TLS with a custom `dial`"
    context = await read_renewed(tls) if isinstance(tls, Renewable) else tls
    # With `standard_compatible`, closing would wait for the server's closing message. That message protects against
    # truncated data, which the length of each frame reveals anyway.
    return await TLSStream.wrap(stream, hostname=host, ssl_context=context, standard_compatible=False)
