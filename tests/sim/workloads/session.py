"""The client library's session, with checks of everything that the servers send.

Workloads that test the servers use it directly, because they need requests that `Client` does not send: several at once
from one task, and no read again after a reconnect. Connections, pings, watches, expiry and the recall of writes are the
library's. Some clients do not number their writes, like ZooKeeper's clients, so a lost connection loses their outcomes.

    call = session.send(OpCode.SET_DATA, SetDataRequest(...))    not sent if there is no connection
    await call                                                   wait until it is answered or lost
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Any

import trio

from coord.testing.sim.hosts import Host, client_address_of
from coord.testing.sim.profile import LEASE_DRIFT
from coord.testing.sim.violation import Violation
from coord_client._session.chroot import Chroot
from coord_client._session.connecting.host_provider import HostProvider
from coord_client._session.connection import (
    Connected,
    Connection,
    ConnectionEvent,
    Expired,
    Notified,
    Pong,
    ServerFault,
)
from coord_client._session.options import SessionOptions
from coord_client._session.request import ANSWER_OFFSET, Request, RequestState
from coord_client._session.session import Session
from coord_client._session.session_task import SessionTask
from coord_client._session.watches import MAX_REARM_BYTES, Watch, Watches
from coord_protocol.errors import SessionExpired
from coord_protocol.jute import Record
from coord_protocol.records import EventType
from coord_protocol.requests import OpCode, SetWatches2
from tests.sim.checks.exclusivity import belief_in
from tests.sim.consistency.session_checker import SessionChecker

if TYPE_CHECKING:
    from tests.sim.workloads.world import WorkloadWorld


OnAnswer = Callable[["SimulatedRequest"], None]
"""Called as soon as an answer is read, before any later message."""


class SimulatedRequest(Request):
    """A request and, later, its answer."""

    __slots__ = ("callback", "is_recalled", "is_repeated", "session")

    def __init__(self, opcode: OpCode, body: bytes, callback: OnAnswer | None = None) -> None:
        super().__init__(opcode, body)
        self.callback = callback
        self.session: Session | None = None
        """Session that has the request in its queues; None if there was no connection."""
        self.is_recalled = False
        """Whether the answer is a recalled outcome. It may be older than what the session has seen meanwhile."""
        self.is_repeated = False
        """Whether this write has lost a connection, so that it may have been sent more than once."""

    def __await__(self) -> Generator[Any]:
        if self.session is not None:
            yield from self.session.wait_for_outcome(self).__await__()

    @property
    def was_sent(self) -> bool:
        return self.state is not RequestState.UNSENT

    @property
    def is_lost(self) -> bool:
        return self.state in (RequestState.LOST, RequestState.UNSENT)

    @property
    def is_ok(self) -> bool:
        return self.error == 0

    @property
    def error(self) -> int | None:
        """Error code of the answer; None if there is no answer."""
        return self.err if self.state is RequestState.ANSWERED else None

    @property
    def answer(self) -> bytes:
        """The record in the answer."""
        return self.frame[ANSWER_OFFSET:]


class CheckedSession:
    """A `Session` together with its `SessionObserver`."""

    def __init__(
        self, host: Host, members: Iterable[int], timeout: float, world: WorkloadWorld, *, numbers_writes: bool
    ) -> None:
        rng = host.rng
        self.session = Session(
            HostProvider(list(map(client_address_of, members)), shuffle=rng.shuffle, jitter=rng.random),
            Chroot(),
            SessionOptions(
                session_timeout=timeout, retry_timeout=inf, connect_timeout=inf, drift=LEASE_DRIFT, dial=host.dial
            ),
            rng,
            accepts_read_only=host.number % 2 == 0,
        )
        self.task = SessionTask(self.session, observer=self)
        world.cluster.invariants.exactly_once.observe_session(self.session, host)
        self.session.watches.rearm = self._rearm
        self.numbers_writes = numbers_writes
        self.number = host.number
        self.checker = SessionChecker(self.who)
        self.notified = trio.lowlevel.ParkingLot()
        """Tasks that wait for the next watch event."""
        self.host = host
        self._world = world
        self._trace = world.cluster.trace
        self._held: list[SimulatedRequest] = []
        """Writes that the session has held when its latest connection ended."""
        self._closed_ids: set[int] = set()
        """Sessions that a workload has asked to close."""

    @property
    def session_id(self) -> int:
        return self.session.session_id

    @property
    def who(self) -> str:
        return f"client {self.number} (session {self.session_id})"

    async def connected(self) -> None:
        """Wait for a connection. The session may be a new one afterwards."""
        while self.session.transport is None:
            with suppress(SessionExpired):
                await self.session.wait_connected()

    def send(
        self, opcode: OpCode, request: Record | bytes, on_answer: OnAnswer | None = None, watched: str = ""
    ) -> SimulatedRequest:
        """Send a request on the present connection. `watched`: path on which it sets a one-shot watch."""
        call = SimulatedRequest(opcode, request if isinstance(request, bytes) else request.encode(), on_answer)
        if self.session.transport is None:
            call.state = RequestState.UNSENT
            return call
        if opcode == OpCode.CLOSE_SESSION:
            self._closed_ids.add(self.session_id)
        if watched:
            call.path, call.watch = watched, Watch()
        call.done, call.session = trio.Event(), self.session
        self.session.transport.submit(call)
        self._world.calls.append(call)
        return call

    def _rearm(self, last_zxid: int, limit: int = MAX_REARM_BYTES) -> list[SetWatches2]:
        """Also set the persistent watches on a new connection, as Curator does. The client library has none."""
        packets = Watches.rearm(self.session.watches, last_zxid, limit)
        if self.checker.persistent or self.checker.recursive:
            packets.append(SetWatches2(last_zxid, [], [], [], [*self.checker.persistent], [*self.checker.recursive]))
        return packets

    def inspect(self, connection: Connection, events: list[ConnectionEvent]) -> Iterator[ConnectionEvent]:
        try:
            for event in events:
                if isinstance(event, Connected) and event.is_read_only and not self.session_id:
                    self._trace.mark("read-only server left")
                    connection.close("the workload needs a quorum")
                    connection.handshake = None  # otherwise the session would continue with this server's id
                    return
                self._check(connection, event)
                yield event
                if isinstance(event, Request) and event.opcode == OpCode.RECALL:
                    self._on_recalled()
            if connection.fault is ServerFault.INVALID_BYTES:
                raise Violation("servers keep to the protocol", f"{self.who}: {connection.closed_because}")
        except Violation as violation:
            self.host.scheduler.fail(violation)

    def _on_recalled(self) -> None:
        """Pass the recalled outcomes to their callbacks. The session has just handled the reply to a recall."""
        held, self._held = self._held, []
        for call in held:
            if call.state is RequestState.ANSWERED:
                call.is_recalled = True
                self._trace.mark("outcome recalled")
                if call.callback is not None:
                    call.callback(call)

    def _check(self, connection: Connection, event: ConnectionEvent) -> None:
        if isinstance(event, Connected) and not self.numbers_writes:
            connection.number_writes = lambda numbers, connection: None
        match event:
            case Request():
                if event.zxid:  # 0 if the pong has passed replies that wait for the chain
                    self.checker.on_reply(event.zxid)
                if event in self._held:
                    self._held.remove(event)
                if event.opcode == OpCode.SET_WATCHES2:
                    self._trace.mark("watches set again")
                if isinstance(event, SimulatedRequest) and event.callback is not None:
                    event.callback(event)
            case Notified():
                self.checker.on_event(EventType(event.type), event.path)
                self.notified.unpark_all()
            case Pong():
                self.checker.on_reply(event.zxid)
                if connection.confirmed_at == self.session.lifetime.confirmed_at:
                    raise Violation("one pong per ping", f"{self.who} got a pong unasked")
            case Connected() if not self.session_id:
                self.checker = SessionChecker(f"client {self.number} (session {event.session_id})")
                belief = belief_in(self.session, event.session_id, self.checker.who, self._closed_ids)
                self._world.book.granted(event.session_id, belief)
            case Connected() if (event.session_id, event.password) != (self.session_id, self.session.lifetime.password):
                raise Violation("re-attach gives the same session", f"{self.who} got session {event.session_id}")
            case Expired():  # the lease book checks separately that the expiry is legal
                self._trace.mark("session expired")

    def on_disconnected(self, connection: Connection, lost: list[Request]) -> None:
        if connection.fault is ServerFault.SILENCE:
            self._trace.mark("client left a silent server")
        self.checker.on_disconnect()
        self._held = [call for call in self.session.held_writes._requests if isinstance(call, SimulatedRequest)]
        for call in self._held:
            call.is_repeated = call.number is not None
            if not self.numbers_writes:
                self.session.held_writes.abandon(call)
        if self.session_id in self._closed_ids:
            self.session.expire()
        elif self._world.must_keep_clients:
            what = f"{self.who} lost its connection: {connection.closed_because}"
            self.host.scheduler.fail(Violation("an undisturbed cluster keeps its clients", what))
