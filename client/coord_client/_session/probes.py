"""Probes: status-only handshakes on new connections. A server answers them at once, with or without a quorum."""

from contextlib import suppress
from typing import Final, NamedTuple

import anyio

from coord_client._session.connection import NO_PASSWORD, NO_SESSION, Connected, Connection, Hello
from coord_client._session.connector import Connector, Endpoint
from coord_client._session.dialing import close_now, start_tls
from coord_client._session.lineage import NO_CLUSTER
from coord_client._session.options import SessionOptions
from coord_client._session.transport import RECEIVE_BYTES
from coord_protocol.address import Address
from coord_protocol.errors import CoordError

PROBE_TIMEOUT: Final = 2.0  # seconds, including the connection and TLS

MIN_CLUSTER_SIZE: Final = 3  # fewer IP addresses than this may be load balancers
BALANCER_SAMPLES: Final = 10  # a random balancer sends all of them to the same one of three servers once in 59,000

_PROBE_ERRORS: Final = (OSError, ValueError, CoordError, anyio.EndOfStream, anyio.BrokenResourceError)


class ProbeAnswer(NamedTuple):
    """A server's answer to a probe."""

    handshake: Connected
    round_trip: float
    """Seconds between the handshake and its answer."""

    def has_quorum(self, cluster: int | None) -> bool:
        """Return whether the server belongs to `cluster`, and can attach a session."""
        server = self.handshake.server
        if server is None:  # ZooKeeper takes a probe for an ordinary handshake, which it answers only with a quorum
            return cluster == NO_CLUSTER
        return server.cluster == cluster and server.is_ready


async def probe(
    endpoint: Endpoint, options: SessionOptions, session_id: int = NO_SESSION, password: bytes = NO_PASSWORD
) -> ProbeAnswer | None:
    """Return a server's answer, or None after a failure. With a session, the answer has `can_replace_session`."""
    with suppress(*_PROBE_ERRORS), anyio.move_on_after(PROBE_TIMEOUT):
        stream = await options.dial(Address(endpoint.ip, endpoint.address.port))
        try:
            if options.tls is not None:
                stream = await start_tls(stream, options.tls, endpoint.address.host)
            sent_at = anyio.current_time()
            connection = Connection(Hello(options.session_timeout, session_id, password, is_status_only=True), sent_at)
            await stream.send(connection.take_bytes())
            data = await stream.receive(RECEIVE_BYTES)
            received_at = anyio.current_time()
            match connection.receive(data, received_at):
                case [Connected() as handshake]:
                    return ProbeAnswer(handshake, received_at - sent_at)
        finally:
            await close_now(stream)
    return None


async def find_quorum(connector: Connector, options: SessionOptions, cluster: int | None) -> Endpoint | None:
    """Probe all servers at the same time. Return the first server of `cluster` that has a quorum, or None."""
    endpoints = await connector.list_endpoints()
    samples = BALANCER_SAMPLES if len(endpoints) < MIN_CLUSTER_SIZE else 1
    found: Endpoint | None = None

    async def ask(endpoint: Endpoint) -> None:
        nonlocal found
        for _ in range(samples):
            answer = await probe(endpoint, options)
            if answer is not None and answer.has_quorum(cluster):
                found = endpoint
                tasks.cancel_scope.cancel()
                return

    async with anyio.create_task_group() as tasks:
        for endpoint in endpoints:
            tasks.start_soon(ask, endpoint)
    return found
