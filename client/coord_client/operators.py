"""Operator rights without a password, for processes on a server's machine.

Processes of the server's user and of root are operators if they connect through a Unix socket, which the server names
in its status: there the kernel tells the server which user connects. `as_operator` opens a second session through that
socket when the client's own session is refused. It sends no credentials there.

A hostile server can name the socket of another cluster on this machine. It can also copy that cluster's id, and relay
its status or a whole session. But it cannot listen at that cluster's address. So the client asks through the socket
where the socket's server listens, and goes on only if the client's own TCP connection ends there. Each later
connection checks the socket's name, which is random, so the path cannot lead to another server by then.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final, TypeVar

from anyio import TypedAttributeProvider

from coord_client.platform import connect_unix
from coord_protocol.address import Address
from coord_protocol.errors import CoordError, NoAuth, QuotaExceeded

if TYPE_CHECKING:
    from coord_client.client import Client
    from coord_client.dialing import ByteStream
    from coord_client.session import Session
    from coord_protocol.status import OperatorSocketAddress

PATIENCE: Final = 1.0  # seconds to wait for another server; most are on other machines and not needed

T = TypeVar("T")


async def as_operator(client: Client, work: Callable[[Client], Awaitable[T]]) -> T:
    """Return the result of `work(client)`. If that raises `NoAuth`, repeat it with a client that is an operator.

    The same holds for `QuotaExceeded`, because operators may set ACLs and quotas also at a limit.

    That client is connected to the same server or, if that server is on another machine, to another server in the
    client's list. If this process may not be an operator, the first error is raised.
    """
    async with AsyncExitStack() as stack:
        try:
            return await work(client)
        except (NoAuth, QuotaExceeded):
            operator = await _find_operator(client, stack) if client.may_use_operator_socket else None
            if operator is None:
                raise
        return await work(operator)


async def _find_operator(client: Client, stack: AsyncExitStack) -> Client | None:
    """Return a client at the operator socket of a server in the client's list, or None. `stack` closes it."""
    from coord_client.connecting import connect  # noqa: PLC0415  (it imports the client)

    session = client.session
    with suppress(CoordError, OSError):
        return await stack.enter_async_context(_operator_at_server_of(client, session))
    for address in session.host_provider.addresses:
        with suppress(CoordError, OSError):
            other = await stack.enter_async_context(
                connect(str(address), connect_timeout=PATIENCE, dial=session.dial, tls=session.tls, rng=session.rng)
            )
            return await stack.enter_async_context(_operator_at_server_of(other, session))
    return None


@asynccontextmanager
async def _operator_at_server_of(client: Client, refused: Session) -> AsyncIterator[Client]:
    """Yield a client at the operator socket of the client's server, with the settings of the `refused` session.

    Raises `OSError` or `CoordError` if this process cannot use that socket.
    """
    from coord_client.connecting import connect  # noqa: PLC0415  (it imports the client)

    named = await _checked_socket_of(client)

    async def dial(_: Address) -> ByteStream:
        nonlocal named
        try:
            return await _dial_socket(named)
        except OSError:  # a server has another socket after each restart
            named = await _checked_socket_of(client)
            return await _dial_socket(named)

    async with connect(
        f"localhost{refused.chroot}", connect_timeout=refused.connect_timeout, dial=dial, rng=refused.rng
    ) as operator:
        yield operator


async def _checked_socket_of(client: Client) -> OperatorSocketAddress:
    """Return the socket that the client's server names, if the socket belongs to that server. Raises `OSError`."""
    from coord_client.connecting import connect  # noqa: PLC0415  (it imports the client)

    try:
        named = (await client.status()).operator_socket
        server = _local_server_of(client.session)
        if named is None or server is None:
            raise ConnectionError("the server has no socket for operators on this machine")
        await (await _dial_socket(named)).aclose()  # fails at once, while `connect` would try until its timeout
        session = client.session
        async with connect(
            "localhost",
            connect_timeout=session.connect_timeout,
            dial=lambda _: _dial_socket(named),
            rng=session.rng,
        ) as probe:
            reported = (await probe.status()).operator_socket
    except CoordError as error:
        raise ConnectionError(f"cannot check the server's socket for operators: {error}") from error
    # A server in another container reports another path, and its addresses do not belong to this machine.
    if reported != named or not is_served_by(server, named.listeners):
        raise ConnectionError("the socket for operators belongs to another server")
    return named


def _local_server_of(session: Session) -> Address | None:
    """Return the IP address and port of the session's server, if it is on this machine and in the client's list."""
    from anyio.abc import SocketAttribute  # noqa: PLC0415  (few programs need it)

    if session.server is None:
        return None
    listed, stream = session.server
    if listed not in session.host_provider.addresses or not isinstance(stream, TypedAttributeProvider):
        return None
    near, far = stream.extra(SocketAttribute.local_address, ""), stream.extra(SocketAttribute.remote_address, "")
    if isinstance(near, str) or isinstance(far, str):
        return None
    return Address(*far) if near[0] == far[0] or ip_address(far[0]).is_loopback else None


def is_served_by(server: Address, listeners: Iterable[str]) -> bool:
    """Return whether connections to `server`, an IP address of this machine, arrive at one of the `listeners`.

    >>> [is_served_by(Address("127.0.0.1", 2181), [one]) for one in ("0.0.0.0:2181", "0.0.0.0:2182", "[::]:2181")]
    [True, False, False]
    """
    everywhere = server._replace(host="::" if ":" in server.host else "0.0.0.0")
    return not {str(server), str(everywhere)}.isdisjoint(listeners)


async def _dial_socket(named: OperatorSocketAddress) -> ByteStream:
    from anyio.abc import SocketAttribute  # noqa: PLC0415  (few programs need it)

    stream = await connect_unix(named.path)
    # Another name means that the path leads to another program, or to a server in another container.
    if stream.extra(SocketAttribute.remote_address) != named.name:
        await stream.aclose()
        raise ConnectionError("the server's socket for operators is not on this machine")
    return stream
