"""Probes: status-only handshakes on new connections. A server answers them at once, with or without a quorum."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

import anyio

from coord_client._session.connecting.connector import Endpoint
from coord_client._session.connection import NO_PASSWORD, NO_SESSION, Connected, Connection, Hello
from coord_client._session.dialing import STREAM_ERRORS, ByteStream, close_now, start_tls
from coord_client._session.lineage import NO_CLUSTER
from coord_client._session.options import SessionOptions
from coord_client._session.transport import RECEIVE_BYTES
from coord_protocol.address import Address
from coord_protocol.errors import CoordError

PROBE_TIMEOUT: Final = 2.0  # seconds, including the connection and TLS

CONNECTION_ERRORS: Final = (*STREAM_ERRORS, ValueError, CoordError)


def has_quorum(answer: Connected, cluster: int | None) -> bool:
    """Return whether a probed server belongs to `cluster`, and can attach a session."""
    server = answer.server
    if server is None:  # ZooKeeper takes a probe for an ordinary handshake, which it answers only with a quorum
        return cluster == NO_CLUSTER
    return server.cluster == cluster and server.is_ready


@asynccontextmanager
async def open_stream(endpoint: Endpoint, options: SessionOptions) -> AsyncIterator[ByteStream]:
    """Open a short-lived connection, with TLS if the client uses TLS. Raises one of `CONNECTION_ERRORS`."""
    stream = await options.dial(Address(endpoint.ip, endpoint.address.port))
    try:
        if options.tls is not None:
            stream = await start_tls(stream, options.tls, endpoint.address.host)
        yield stream
    finally:
        await close_now(stream)


async def probe(
    endpoint: Endpoint, options: SessionOptions, session_id: int = NO_SESSION, password: bytes = NO_PASSWORD
) -> Connected | None:
    """Return a server's answer, or None after a failure. With a session, the answer has `can_replace_session`."""
    with suppress(*CONNECTION_ERRORS), anyio.move_on_after(PROBE_TIMEOUT):
        async with open_stream(endpoint, options) as stream:
            sent_at = anyio.current_time()
            connection = Connection(Hello(options.session_timeout, session_id, password, is_status_only=True), sent_at)
            await stream.send(connection.take_bytes())
            data = await stream.receive(RECEIVE_BYTES)
            match connection.receive(data, anyio.current_time()):
                case [Connected() as handshake]:
                    return handshake
    return None
