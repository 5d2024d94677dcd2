"""Operator rights without a password, for processes on a server's machine.

Processes of the server's user and of root are operators if they connect through a Unix socket, which the server names
in its status: there the kernel tells the server which user connects. `as_operator` opens a second session through that
socket when the client's own session is refused. It sends no credentials there.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeVar

from coord_client.platform import connect_unix
from coord_protocol.errors import CoordError, NotOperator

if TYPE_CHECKING:
    from coord_client.client import Client
    from coord_client.dialing import ByteStream
    from coord_protocol.address import Address

PATIENCE: Final = 1.0  # seconds to wait for another server; most are on other machines and not needed

T = TypeVar("T")


async def as_operator(client: Client, work: Callable[[Client], Awaitable[T]]) -> T:
    """Return the result of `work(client)`. If that raises `NotOperator`, repeat it with a client that is an operator.

    That client is connected to the same server or, if that is on another machine, to one of its cluster that is on this
    machine. If this process may not be an operator, `NotOperator` is raised.
    """
    from coord_client.connecting import connect  # noqa: PLC0415  (it imports the client)

    async def dial(_: Address | None = None) -> ByteStream:
        return await _dial_socket(client)

    try:
        return await work(client)
    except NotOperator:
        try:
            probe = await dial()
        except OSError:
            probe = None
        if probe is None:
            raise
        await probe.aclose()
    async with connect(f"localhost{client.session.chroot}", dial=dial, chance=client.session.chance) as operator:
        return await work(operator)


async def _dial_socket(client: Client) -> ByteStream:
    """Connect to the socket for operators of the client's server, or else of another one. Raises OSError."""
    from coord_client.connecting import connect  # noqa: PLC0415  (it imports the client)

    try:
        return await _dial_socket_of(client)
    except OSError:
        session = client.session
        for address in session.itinerary.addresses:
            with suppress(CoordError, OSError):
                async with connect(
                    str(address), connect_timeout=PATIENCE, dial=session.dial, tls=session.tls, chance=session.chance
                ) as other:
                    return await _dial_socket_of(other)
        raise


async def _dial_socket_of(client: Client) -> ByteStream:
    """Connect to the socket for operators of the server that the client is connected to. Raises OSError."""
    from anyio.abc import SocketAttribute  # noqa: PLC0415  (few programs need it)

    try:
        named = (await client.status()).operator_socket
    except CoordError as error:
        raise ConnectionError(f"cannot read the server's socket for operators from its status: {error}") from error
    if named is None:
        raise ConnectionError("the server has no socket for operators")
    stream = await connect_unix(named.path)
    # Another name means that the socket belongs to a server in another container.
    if stream.extra(SocketAttribute.remote_address) != named.name:
        await stream.aclose()
        raise ConnectionError("the server's socket for operators is not on this machine")
    return stream
