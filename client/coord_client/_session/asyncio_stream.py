"""A TCP connection on asyncio. It has its own module, so that the commands, which run on trio, do not load asyncio."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, cast

import anyio
import anyio.abc
from anyio.abc import SocketAttribute

from coord_client._runtime.forks import forget_socket, withhold_from_children


class AsyncioStream(asyncio.Protocol, anyio.abc.ByteStream):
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
