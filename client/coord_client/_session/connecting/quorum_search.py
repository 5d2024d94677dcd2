"""Asks all servers for a quorum, before a client settles for a server without one."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from math import ceil, inf
from typing import Final, Protocol

import anyio

from coord_client._session.connecting.connector import Connector, Endpoint
from coord_client._session.connecting.handshake import Handshake
from coord_client._session.connecting.probes import has_quorum, probe
from coord_client._session.connection import NO_PASSWORD, NO_SESSION, Connected
from coord_client._session.dialing import close_now
from coord_client._session.lineage import Lineage
from coord_client._session.options import SessionOptions
from coord_client._session.transport import Transport

QUORUM_CHECK: Final = 1.0  # seconds for which silent servers can delay the use of a read-only server
QUORUM_PREFERENCE: Final = 2.0  # seconds to reach a server that has reported a quorum, even through a load balancer
ROUND_VALID_FOR: Final = 1.0  # seconds; enough to connect to a server that has just answered

MIN_CLUSTER_SIZE: Final = 3  # fewer IP addresses than this may be load balancers
BALANCER_SAMPLES: Final = 10  # a random balancer sends all of them to the same one of three servers once in 59,000


class SearchOwner(Protocol):
    """The part of `Session` that the search uses."""

    options: SessionOptions
    connector: Connector
    handshake: Handshake
    lineage: Lineage

    @property
    def is_read_only(self) -> bool:
        """Whether the server of the latest connection had no quorum."""


@dataclass(slots=True)
class ProbeRound:
    """The answers to one round of probes."""

    with_quorum: Endpoint | None = None
    without_quorum: list[tuple[Endpoint, Connected]] = field(default_factory=list)
    last_answer_at: float = -inf

    @property
    def lacks_quorum(self) -> bool:
        """Whether only servers without a quorum have answered. Without any answer, the client may be cut off."""
        return self.with_quorum is None and bool(self.without_quorum)


class QuorumSearch:
    """Finds a server with a quorum for one session."""

    def __init__(self, owner: SearchOwner) -> None:
        self._owner = owner
        self._lacked_quorum_at = -inf
        """End of the latest round, if it found no quorum."""

    async def connect(self, connect_to_any: Callable[[], Awaitable[Transport]], round_timeout: float) -> Transport:
        """Return a new connection. Use a read-only server only after a round of probes has found no quorum."""
        transport = await connect_to_any()
        has_just_searched = anyio.current_time() < self._lacked_quorum_at + ROUND_VALID_FOR
        if not self._owner.is_read_only or self._owner.options.is_status_only or has_just_searched:
            return transport

        answers = ProbeRound()
        try:
            # The connection sends no pings yet, and `connect_timeout` may be running.
            with anyio.move_on_after(min(QUORUM_CHECK, round_timeout / 4)):
                answers = await self.probe_all(BALANCER_SAMPLES)
        except BaseException:
            await close_now(transport.stream)
            raise
        if answers.with_quorum is None:
            return transport

        # There is no second search: a server may report a quorum but accept no session.
        await close_now(transport.stream)
        self.prefer(answers.with_quorum)
        return await connect_to_any()

    def prefer(self, endpoint: Endpoint) -> None:
        """Try a server that has reported a quorum first, and accept no read-only server for a while."""
        self._owner.connector.prefer(endpoint)
        self._owner.handshake.needs_quorum_until = anyio.current_time() + QUORUM_PREFERENCE

    async def probe_all(self, samples: int, session_id: int = NO_SESSION, password: bytes = NO_PASSWORD) -> ProbeRound:
        """Probe all servers at the same time, until one reports a quorum. Load balancers share `samples` probes."""
        owner = self._owner
        answers = ProbeRound()
        endpoints = await owner.connector.list_endpoints()
        if 0 < len(endpoints) < MIN_CLUSTER_SIZE:
            endpoints *= ceil(samples / len(endpoints))

        async def ask(endpoint: Endpoint) -> None:
            answer = await probe(endpoint, owner.options, session_id, password)
            if answer is None:
                return
            answers.last_answer_at = anyio.current_time()
            if has_quorum(answer, owner.lineage.cluster):
                answers.with_quorum = endpoint
                tasks.cancel_scope.cancel()
            else:
                answers.without_quorum.append((endpoint, answer))

        async with anyio.create_task_group() as tasks:
            for endpoint in endpoints:
                tasks.start_soon(ask, endpoint)

        self._lacked_quorum_at = anyio.current_time() if answers.lacks_quorum else -inf
        return answers
