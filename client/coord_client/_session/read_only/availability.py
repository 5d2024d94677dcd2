"""Moves a client with `read_only=True` between the servers with a quorum and the servers without one.

- At a read-only server, the client probes one other server at a time, and moves as soon as it finds a quorum.
- A client that is not being served gives up its session if two rounds of probes find no quorum, because a read-only
  server accepts only clients without a session. It does so only if the session owns nothing. Any other session is kept
  until its deadline (`Handshake.build_hello`).
- Back at a quorum, the client closes the sessions that it has given up.

Each probe costs a server a TLS handshake, and all clients probe in the same outage, so probes must be rare.

The read-only server tells whether the session owns a znode, so it does not matter which recipe has created the znode.
That server may lag behind, so `Session.is_dispensable` checks that it has applied the session's writes.
"""

from itertools import count, cycle
from typing import Final

import anyio

from coord_client._session.connecting.connector import Endpoint
from coord_client._session.connecting.probes import has_quorum, probe
from coord_client._session.connecting.quorum_search import BALANCER_SAMPLES, MIN_CLUSTER_SIZE
from coord_client._session.read_only.abandoned import close_abandoned
from coord_client._session.request import RequestState
from coord_client._session.session import Session
from coord_client._session.transport import Transport

CHECK_EVERY: Final = 0.5  # seconds between two checks of the client's own state
STALLED_AFTER: Final = 1.0  # seconds; most failovers are shorter, and so cause no probe
PATIENCE_DECAY: Final = 0.99  # factor for each check, which halves the patience in 35 s

GIVE_UP_AFTER: Final = 2.0  # seconds between the two rounds without a quorum; an election is shorter
MAX_ROUND_PAUSE: Final = 16.0  # seconds; the ordinary connection attempts continue between the rounds

PROBE_ALL_WITHIN: Final = 3.6  # seconds in which a client at a read-only server probes each other server
MAX_PROBE_PAUSE: Final = 1.2  # seconds; an ordinary client makes its connection attempts at about this pace
DRAIN_TIMEOUT: Final = 2.0  # seconds for the last replies of a read-only server


class _Wait:
    """The client's wait for the connection, or for the oldest reply, that is missing when this object is created."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._connections = session.connections
        self._request = None if session.transport is None else session.transport.connection.oldest_pending
        self.began_at = anyio.current_time()

    @property
    def is_over(self) -> bool:
        if self._session.connections != self._connections:
            return True
        if self._request is None:
            return self._session.transport is not None
        return self._request.state is RequestState.ANSWERED

    async def lasts_until(self, time: float) -> bool:
        """Sleep until `time`, or until the wait is over. Return whether the client is still waiting."""
        while not self.is_over:
            next_check_at = anyio.current_time() + CHECK_EVERY
            await anyio.sleep_until(min(time, next_check_at))
            if time <= next_check_at:
                break
        return not self.is_over


class Availability:
    """The background task that moves one session; see the module's docstring."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._patience = 0.0
        """Seconds for which a missing reply causes no probe, because recent replies were slow too."""

    async def run(self) -> None:
        """Search for a better server whenever the client lacks full service."""
        session = self._session
        session.start_soon(self._keep_closing_abandoned)
        while True:
            await anyio.sleep(CHECK_EVERY)
            self._patience *= PATIENCE_DECAY
            if session.is_read_only:
                if session.transport is not None:
                    await self._probe_in_turn(session.transport)
            elif session.has_extensions:  # a ZooKeeper would resume the session for a probe
                await self._wait_for_service()

    async def _keep_closing_abandoned(self) -> None:
        session = self._session
        while not session.is_closed:
            if session.handshake.abandoned:
                await close_abandoned(session)
                await anyio.sleep(CHECK_EVERY)
            else:
                await session.states.wait_changed()

    async def _wait_for_service(self) -> None:
        """Wait for a missing connection or reply, and ask for a quorum if that takes unusually long."""
        session = self._session
        transport = session.transport
        wait = _Wait(session)
        if not await wait.lasts_until(wait.began_at + STALLED_AFTER):
            return

        while not wait.is_over:
            may_be_slow = session.transport is not None and anyio.current_time() < wait.began_at + self._patience
            if not may_be_slow:
                await self._give_up_if_no_quorum(wait)
            await wait.lasts_until(anyio.current_time() + CHECK_EVERY)

        if transport is not None and transport is session.transport:  # the server was merely slow
            waited = anyio.current_time() - wait.began_at
            self._patience = max(self._patience, 2 * waited)

    async def _give_up_if_no_quorum(self, wait: _Wait) -> None:
        """Give up a dispensable session if two rounds in a row find no quorum. One round may meet an election."""
        session = self._session
        session_id = session.session_id
        is_second_round = False
        backoff = STALLED_AFTER
        while not wait.is_over and session.may_be_dispensable and anyio.current_time() < session.deadline:
            began_at = anyio.current_time()
            samples = BALANCER_SAMPLES if is_second_round else BALANCER_SAMPLES // 2  # a first round ends no session
            answers = await session.quorum_search.probe_all(samples, session_id, session.lifetime.password)
            if wait.is_over or session.session_id != session_id:
                return

            if not answers.lacks_quorum:
                await wait.lasts_until(began_at + backoff)
                backoff = min(2 * backoff, MAX_ROUND_PAUSE)
            elif not is_second_round:
                await wait.lasts_until(answers.last_answer_at + GIVE_UP_AFTER)
            else:
                for endpoint, answer in answers.without_quorum:
                    if session.is_dispensable(answer):
                        session.give_up(endpoint, answer)
                        return
                await self._wait_until_dispensable(wait, [endpoint for endpoint, _ in answers.without_quorum])
            is_second_round = answers.lacks_quorum

    async def _wait_until_dispensable(self, wait: _Wait, endpoints: list[Endpoint]) -> None:
        """Probe single servers while the session owns a znode, or their read-only mode has not begun."""
        session = self._session
        pause = STALLED_AFTER
        for endpoint in cycle(endpoints):
            if not await wait.lasts_until(anyio.current_time() + pause):
                return
            answer = await probe(endpoint, session.options, session.session_id, session.lifetime.password)
            if answer is not None and session.is_dispensable(answer):
                return
            pause = min(2 * pause, MAX_ROUND_PAUSE)

    async def _probe_in_turn(self, transport: Transport) -> None:
        """Probe one server after the other, until the connection to a read-only server has ended."""
        session = self._session
        for number in count():
            endpoints = await self._list_other_servers(transport)
            if not endpoints or transport is not session.transport:
                return
            # A silent server must not delay the next probe.
            session.start_soon(self._move_if_quorum, transport, endpoints[number % len(endpoints)])
            await anyio.sleep(min(PROBE_ALL_WITHIN / len(endpoints), MAX_PROBE_PAUSE))

    async def _list_other_servers(self, transport: Transport) -> list[Endpoint]:
        """Return the servers to probe. The client's own server closes the connection as soon as it has a quorum."""
        endpoints = await self._session.connector.list_endpoints()
        own = [endpoint for endpoint in endpoints if endpoint.address == transport.address]
        if len(own) == 1 and len(endpoints) >= MIN_CLUSTER_SIZE:  # otherwise the address may lead to other servers
            endpoints.remove(own[0])
        return endpoints

    async def _move_if_quorum(self, transport: Transport, endpoint: Endpoint) -> None:
        """Leave a read-only server if `endpoint` has a quorum."""
        session = self._session
        answer = await probe(endpoint, session.options)
        if answer is None or not has_quorum(answer, session.lineage.cluster) or transport.connection.is_draining:
            return

        await transport.drain(DRAIN_TIMEOUT)  # a read-only server remembers no outcomes of writes
        if transport is session.transport:
            session.quorum_search.prefer(endpoint)
            await session.move_to(endpoint.address)
