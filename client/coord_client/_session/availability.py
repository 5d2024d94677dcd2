"""Moves a client with `read_only=True` between the servers with a quorum and the servers without one.

While the client has no connection, gets no replies, or is at a read-only server, it probes all servers:

- If a server has a quorum, the client leaves its read-only server. A real session is left to the ordinary failover.
- If no server has reported a quorum for `GIVE_UP_AFTER`, a client that is not being served gives up its session,
  because a read-only server accepts only clients without one. It does so only if the session owns nothing. Any other
  session is kept until its deadline (`Handshake.build_hello`).

The read-only server tells whether the session owns a znode, so it does not matter which recipe has created the znode.
That server may lag behind, so `Session.is_dispensable` checks that it has applied the session's writes.
"""

from math import inf
from typing import Final

import anyio

from coord_client._session.connector import Endpoint
from coord_client._session.probes import PROBE_TIMEOUT, probe
from coord_client._session.request import Request
from coord_client._session.session import Session

GIVE_UP_AFTER: Final = PROBE_TIMEOUT  # seconds; even a distant server with a quorum has answered by then
STALLED_AFTER: Final = 0.5  # seconds between two checks whether the oldest request is still unanswered
DRAIN_TIMEOUT: Final = 2.0  # seconds for the last replies of a read-only server

# Seconds between two rounds of probes. The early rounds are frequent, to reach each server behind a load balancer.
FIRST_PAUSE: Final = 0.2
PAUSE_GROWTH: Final = 1.1
MAX_PAUSE: Final = 2.0


class Availability:
    """The background task that moves one session; see the module's docstring."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._oldest_request: Request | None = None
        """Request that had waited longest for its reply before the latest pause."""

    async def run(self) -> None:
        """Search for a better server whenever the client lacks full service."""
        while True:
            await self._pause(STALLED_AFTER)
            if self._should_search():
                endpoint = await self._search()
                if endpoint is not None:
                    await self._move_to_quorum(endpoint)

    async def _pause(self, seconds: float) -> None:
        transport = self._session.transport
        oldest_request = None if transport is None else transport.connection.oldest_pending
        await anyio.sleep(seconds)
        self._oldest_request = oldest_request

    def _is_stalled(self) -> bool:
        """Return whether the client has no connection, or a request has been unanswered for a whole pause."""
        transport = self._session.transport
        if transport is None:
            return True
        return self._oldest_request is not None and self._oldest_request is transport.connection.oldest_pending

    def _should_search(self) -> bool:
        session = self._session
        if session.is_read_only:
            return True
        return session.has_extensions and session.handshake.accepts_read_only and self._is_stalled()

    async def _search(self) -> Endpoint | None:
        """Probe until a server has a quorum, and return that server. Return None if the search is no longer needed."""
        session = self._session
        found: Endpoint | None = None
        give_up_at = inf
        heard_at = -inf
        pause = FIRST_PAUSE

        async def ask(endpoint: Endpoint) -> None:
            nonlocal found, give_up_at, heard_at
            session_id = session.session_id
            if session.has_extensions:
                answer = await probe(endpoint, session.options, session_id, session.lifetime.password)
            else:  # the last server was a ZooKeeper, which would try to resume the session
                answer = await probe(endpoint, session.options)
            if answer is None or found is not None or session.session_id != session_id:
                return

            # Time in which the client was cut off or paused says nothing about the quorum.
            now = anyio.current_time()
            has_missed_a_round = now > heard_at + pause + STALLED_AFTER
            if not self._is_stalled() or has_missed_a_round:
                give_up_at = now + GIVE_UP_AFTER
            heard_at = now

            if answer.has_quorum(session.lineage.cluster):
                found = endpoint
                tasks.cancel_scope.cancel()
            elif now >= give_up_at and session.is_dispensable(answer.handshake):
                session.give_up(endpoint, answer.handshake)
                tasks.cancel_scope.cancel()

        async with anyio.create_task_group() as tasks:
            while self._should_search():
                for endpoint in await session.connector.list_endpoints():
                    tasks.start_soon(ask, endpoint)  # a silent server must not delay the next round
                await self._pause(pause)
                pause = min(pause * PAUSE_GROWTH, MAX_PAUSE)
            tasks.cancel_scope.cancel()
        return found

    async def _move_to_quorum(self, endpoint: Endpoint) -> None:
        """Leave a read-only server. Wait for its replies first, because it remembers no outcomes of writes."""
        session = self._session
        transport = session.transport
        if transport is None or not session.is_read_only:
            return
        await transport.drain(DRAIN_TIMEOUT)
        if transport is session.transport:
            session.prefer_quorum(endpoint)
            await session.move_to(endpoint.address)
