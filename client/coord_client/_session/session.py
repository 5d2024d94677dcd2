"""A session with the cluster, over as many connections as necessary.

    CONNECTED  requests are sent
    SUSPENDED  no connection; the session may still be alive, and the client looks for a server to resume it
    LOST       the session has ended, with its ephemeral znodes, locks and watches; a new session is started at once

If a connection is lost, requests that were not sent wait for the next connection, and so do reads. A write that was
sent raises `ConnectionLost`, as it may have been applied. When the session is LOST, all requests raise
`SessionExpired`. No request waits longer than `retry_timeout` for a connection.

One task runs the session (`Session.run`). Callers only queue a request and wait for its event. All requests queued in
one turn of the event loop are sent together, and all answers received together wake their callers in the same turn.

`Session` coordinates these parts:

    Connector          tries servers until one accepts the handshake
    Transport          the reader, writer and timer tasks of one connection
    SessionLifetime    the session's id and deadline, and the locks that end with the session
    Past               detects that the cluster was restored or replaced
    StateBroadcast     the state, and the tasks that wait for its changes
    WatchRegistration  sets the watches again on each connection
    PoisonRequests     detects a request that breaks each connection
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

import anyio

from coord_client._runtime.blocks import current_blocks, ended_block, outside_of_blocks, refuse_write
from coord_client._runtime.event_loop import event_class, loop_getter
from coord_client._runtime.logs import log
from coord_client._session.chroot import Chroot
from coord_client._session.connection import (
    ANSWER_OFFSET,
    NO_SESSION,
    Connected,
    Connection,
    ConnectionEvent,
    Expired,
    Hello,
    Notified,
    Phase,
    Pong,
    Request,
    RequestState,
)
from coord_client._session.connector import Connector
from coord_client._session.dialing import ByteStream, close_now
from coord_client._session.host_provider import HostProvider
from coord_client._session.lifetime import SessionLifetime
from coord_client._session.options import SessionOptions
from coord_client._session.past import NO_CLUSTER, ExpiredWithPast, Past, require_pinned_pasts
from coord_client._session.poison_requests import PoisonRequests
from coord_client._session.sasl import SASL_SCHEMES, NoTicket, credentials_of, log_in
from coord_client._session.session_state import SessionState, StateBroadcast
from coord_client._session.transport import OnAnswer, Transport
from coord_client._session.watch_registration import WatchRegistration
from coord_client._session.watches import Watches
from coord_client.renewal import renewed
from coord_protocol.address import Address
from coord_protocol.errors import (
    AuthFailed,
    ClientClosed,
    Code,
    ConnectionLost,
    ConnectTimeout,
    CoordError,
    ExtensionUnavailable,
    LocalProtocolError,
    MarshallingError,
    NoWatcher,
    RequestTooLarge,
    SessionExpired,
    SessionRequiresSasl,
    error_for,
)
from coord_protocol.extensions import NameSessionRequest, extension_error
from coord_protocol.policies import reason_for
from coord_protocol.requests import (
    AddWatchMode,
    AuthPacket,
    GetSASLRequest,
    OpCode,
    RemoveWatchesRequest,
    SetSASLResponse,
    SyncRequest,
    WatcherType,
)

if TYPE_CHECKING:
    from random import Random

CLOSE_TIMEOUT: Final = 2.0  # seconds to wait for the answer to closeSession; without it, the session expires later
_REMOVE_TYPES: Final = {
    AddWatchMode.PERSISTENT: WatcherType.PERSISTENT,
    AddWatchMode.PERSISTENT_RECURSIVE: WatcherType.PERSISTENT_RECURSIVE,
}

_READS: Final = frozenset(
    {
        *(OpCode.EXISTS, OpCode.GET_DATA, OpCode.GET_ACL, OpCode.GET_CHILDREN2, OpCode.GET_ALL_CHILDREN_NUMBER),
        *(OpCode.CHILDREN_PAGE, OpCode.SYNC, OpCode.ADD_WATCH, OpCode.REMOVE_WATCHES, OpCode.AUTH, OpCode.WHO_AM_I),
        *(OpCode.STATUS, OpCode.PROVE, OpCode.LEASE_INFO, OpCode.LEASE_LIST, OpCode.READ_CHANGES, OpCode.READ_HISTORY),
        OpCode.CHILDREN_RANGE,
    }
)
"""Requests that the block of a lost lock may still send. Every other request counts as a write."""


class SessionObserver(Protocol):
    """Sees everything that servers send to a session. The simulator uses it to check the servers."""

    def inspect(self, connection: Connection, events: list[ConnectionEvent]) -> Iterable[ConnectionEvent]:
        """Yield the events that the session is to handle. The session handles each event before it takes the next."""

    def on_disconnected(self, connection: Connection, lost: list[Request]) -> None:
        """Take note that an open connection has ended. `lost`: the requests that were sent, but not answered."""


class Session:
    """A session and its connections, see the module's docstring. Times are on the clock of `anyio.current_time()`."""

    def __init__(
        self,
        host_provider: HostProvider,
        chroot: Chroot,
        options: SessionOptions,
        rng: Random,
        *,
        credentials: Iterable[tuple[str, bytes]] = (),
        accepts_read_only: bool = False,
        observer: SessionObserver | None = None,
    ) -> None:
        self.options = options
        self.chroot = chroot
        self.rng = rng
        """The only source of randomness of the client and its recipes."""
        self.credentials = list(credentials)
        """Pairs of authentication scheme and data. They are used first on each connection, beginning with SASL."""
        self.connector = Connector(host_provider, options, rng)
        self.lifetime = SessionLifetime(options.session_timeout, options.drift)
        self.past = Past()
        """History that the servers continue. A new object replaces it when the cluster's past changes."""
        self.states = StateBroadcast()
        self.watches = Watches(chroot)
        self.transport: Transport | None = None
        """Connection on which requests are sent; None without a connection, and once the client is being closed."""
        self.connections = 0
        """Number of connections so far."""
        self.is_closed = False
        """True if the client is being closed, or is closed."""
        self.tasks = anyio.create_task_group()
        """Background tasks of the client. `coord_client._session.client_tasks` runs this group."""
        self.may_use_operator_socket = True
        """Whether a request that needs operator rights is repeated on the server's operator socket if it is refused."""
        self.needs_leader = False
        """Whether the client uses reads that only the leader answers. It then does not move to a nearer server."""
        self._accepts_read_only = accepts_read_only
        self._is_moving = False
        self._observer = observer
        self._registration = WatchRegistration(self.watches)
        self._poison_requests = PoisonRequests(rng)
        self._handshake: Connected | None = None
        """The server's answer to the latest successful handshake; None before the first connection."""
        self._last_zxid = 0
        self._auth_failure: AuthFailed | SessionRequiresSasl | None = None
        """Error for `run` to raise, if a server has refused the credentials, or requires other credentials."""
        # Not `new_event()` for each request: that costs 0.5 µs more on trio and 2.1 µs on asyncio, of 29 µs for a read.
        self._new_event = event_class()
        self._running_loop = loop_getter()
        self._loop = self._running_loop()

    @property
    def session_id(self) -> int:
        """Id of the session; `NO_SESSION` before the first connection and after an expiry."""
        return self.lifetime.session_id

    @property
    def timeout(self) -> float:
        """Session timeout in seconds: as requested before the first handshake, then as granted by the server."""
        return self.lifetime.timeout

    @property
    def deadline(self) -> float:
        """Latest time at which the session is known to be alive.

        Locks and ephemeral znodes must not be trusted after it.
        """
        return self.lifetime.deadline

    @property
    def last_zxid(self) -> int:
        """Highest zxid that an answer has shown."""
        return max(self._last_zxid, self.transport.connection.last_zxid if self.transport is not None else 0)

    @property
    def last_error(self) -> str:
        """Message that says why there is no connection, or else names the connected server."""
        return self.connector.last_error if self.transport is None else f"connected to {self.transport.address}"

    @property
    def has_extensions(self) -> bool:
        """Whether the server of the latest connection offers coord's extensions. ZooKeeper does not."""
        return self._handshake is not None and self._handshake.extensions > 0

    @property
    def is_read_only(self) -> bool:
        """Whether the server of the latest connection had no quorum."""
        return self._handshake is not None and self._handshake.is_read_only

    @property
    def accepts_read_only(self) -> bool:
        """Whether the next connection may be to a server without a quorum."""
        return self._accepts_read_only

    def require_quorum(self) -> None:
        """Make later connections only to servers with a quorum. The current connection stays open."""
        self._accepts_read_only = False

    def unique_name(self) -> str:
        """Return 32 random hex digits."""
        return self.rng.randbytes(16).hex()

    def start_soon(self, function: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None:
        """Run `function` with `args` in the background until the client is closed. Do nothing if it is closed.

        The function must handle its own errors. It belongs to the client, and not to the `with` block of a lock.
        """
        if not self.is_closed:
            with outside_of_blocks():
                self.tasks.start_soon(function, *args)

    # For callers.

    def require_own_loop(self) -> None:
        """Raise `LocalProtocolError` if the client is open, and the caller does not run in the client's event loop."""
        try:
            is_own = self._running_loop() is self._loop
        except RuntimeError:  # this thread runs no event loop, or a loop of the other library
            is_own = False
        if not is_own and not self.is_closed:
            raise LocalProtocolError(
                "this client belongs to another event loop, thread or process; call connect() again here, or share a"
                " client of coord_client.sync between threads"
            )

    async def call(self, request: Request, check: Request | None = None) -> Request:
        """Send a request, wait for its answer, and return the request with the answer filled in.

        `check`: a request that is sent directly before `request`, on the same connection.

        Raises the error in the answer to `check` or to `request`, or one of the errors in the module's docstring. A
        write from the block of a lost grant raises `LockLost` or `LeaseLost`: see `coord_client._runtime.blocks`.
        """
        self.require_own_loop()  # otherwise the call would never be woken
        request.blocks = () if request.opcode in _READS else current_blocks()
        give_up_at: float | None = None
        expiries = self.lifetime.expiries
        while True:
            transport = self.transport
            if transport is None:
                if request.blocks and (block := ended_block()) is not None:
                    await refuse_write(block)
                if give_up_at is None:
                    give_up_at = anyio.current_time() + self.options.retry_timeout
                transport = await self._next_transport(give_up_at, expiries)
            await self._poison_requests.admit(request)
            if transport is not self.transport:
                transport = await self._next_transport(anyio.current_time() + self.options.retry_timeout, expiries)
            if request.blocks and (block := ended_block()) is not None:
                await refuse_write(block)
            require_pinned_pasts()
            self._check_size(request)
            request.state = RequestState.WAITING
            done = request.done = self._new_event()
            if check is not None:
                transport.submit(check)
            transport.submit(request)
            await done.wait()
            if request.state is RequestState.ANSWERED:
                self._poison_requests.on_answered(request)
                if check is not None and check.err:
                    raise self._error_of(check)
                if request.err:
                    raise self._error_of(request)
                return request
            if self.is_closed:
                raise ClientClosed(definite=request.state is RequestState.UNSENT)
            if request.state is RequestState.LOST and not request.is_repeatable:
                raise ConnectionLost

    async def call_extension(self, request: Request, check: Request | None = None) -> Request:
        """Like `call`, for requests that a plain ZooKeeper does not know.

        Raises `ExtensionUnavailable`, and sends nothing, if the server is a plain ZooKeeper.
        """
        await self.wait_connected()
        if not self.has_extensions:
            name = OpCode((check or request).opcode).name
            raise ExtensionUnavailable(f"{name}: the server offers no extensions; it is a plain ZooKeeper")
        return await self.call(request, check)

    async def wait_connected(self, timeout: float | None = None) -> None:
        """Wait for a connection, by default for `retry_timeout` seconds.

        Raises `ConnectTimeout` after that time, `SessionExpired` and `ClientClosed`.
        """
        if self.transport is None:
            seconds = self.options.retry_timeout if timeout is None else timeout
            await self._next_transport(anyio.current_time() + seconds, self.lifetime.expiries)

    async def unwatch(self, full: str, mode: AddWatchMode) -> None:
        """Remove a persistent watch from the server. If that fails, the client ignores the watch's events."""
        if self.states.current is not SessionState.CONNECTED:
            return  # the watch is not set on the next connection
        try:
            await self._remove_watch(full, _REMOVE_TYPES[mode])
        except MarshallingError:
            # ZooKeeper before 3.9 does not know this type. ANY would also remove the one-shot watches.
            if not self.watches.has_one_shot(full):
                await self._remove_watch(full, WatcherType.ANY)
        except CoordError:
            return

    async def _remove_watch(self, full: str, kind: WatcherType) -> None:
        with suppress(NoWatcher, ConnectionLost):
            await self.call(Request(OpCode.REMOVE_WATCHES, RemoveWatchesRequest(full, kind).encode(), full))

    async def leave_server(self, reason: str) -> None:
        """Close the connection, as if it had broken. Even the same address may lead to another server next time."""
        if self.transport is not None:
            self.transport.abort(reason)
            await self.states.wait_changed()

    async def leave_if_unanswered(self, request: Request, reason: str) -> None:
        """Call `leave_server` unless the reply to a request has arrived, even if that reply was not read yet."""
        if self.transport is not None:
            await self.transport.read_arrived()
        if request.state is not RequestState.ANSWERED:
            await self.leave_server(reason)

    async def move_to(self, address: Address) -> None:
        """Close the connection, and try the server at `address` first for the next connection."""
        self.connector.host_provider.prefer(address)
        self._is_moving = self.transport is not None
        await self.leave_server(f"the client moves to {address}")

    async def close(self) -> None:
        """End the session. If there is a connection, the server deletes the session's ephemeral znodes at once.

        Never raises, and waits at most `CLOSE_TIMEOUT`.
        """
        transport, self.transport = self.transport, None
        self.is_closed = True
        self.lifetime.end_guarded(
            "the client was closed"
        )  # first, because closeSession lets other clients get the locks
        if transport is not None:
            log.info("closing session %#x", self.session_id)
            request = Request(OpCode.CLOSE_SESSION, b"")
            done = request.done = self._new_event()
            transport.submit(request)
            with anyio.move_on_after(CLOSE_TIMEOUT, shield=True):
                await done.wait()
        self.watches.fail(ClientClosed())
        self.states.close()

    def expire(self, error: SessionExpired | None = None) -> None:
        """Treat the session as expired: end its watches and locks. The next connection asks for a new session."""
        log.warning("session %#x has expired, with its locks and ephemeral znodes", self.session_id)
        self._last_zxid = 0
        self.watches.fail(error or SessionExpired())
        self.lifetime.on_expired()
        self.states.set(SessionState.LOST)

    async def _next_transport(self, give_up_at: float, expiries: int) -> Transport:
        """Wait for a connection. `expiries`: value of `SessionLifetime.expiries` when the caller's request began."""
        past = self.past
        with anyio.CancelScope(deadline=give_up_at):
            while True:
                if self.is_closed:
                    raise ClientClosed(definite=True)
                if self.lifetime.expiries != expiries:
                    raise SessionExpired(past.lost_because or "the session has expired", definite=True)
                if self.transport is not None:
                    return self.transport
                await self.states.wait_changed()
        raise ConnectTimeout(f"no server could be reached: {self.last_error}", definite=True)

    @property
    def max_request_bytes(self) -> int:
        """Size limit for a request at the server of the latest connection."""
        assert self._handshake is not None, "the size limit is known only after a handshake"
        return (self._handshake.server or self.options).max_request_bytes

    def _check_size(self, request: Request) -> None:
        if request.size > self.max_request_bytes:
            raise RequestTooLarge(self.chroot.to_client(request.path), request.size, self.max_request_bytes)

    def _error_of(self, request: Request) -> CoordError:
        path = self.chroot.to_client(request.path)
        if request.err <= Code.EXTENSION_ERROR:
            return extension_error(request.err, request.frame, ANSWER_OFFSET, path)
        is_change = request.opcode in (OpCode.CREATE, OpCode.CREATE2, OpCode.SET_DATA)
        return error_for(request.err, path, reason_for(request.err, request.path) if is_change else "")

    # The session's task.

    async def run(self) -> None:
        """Connect, serve and reconnect, until the session is closed or this task is cancelled.

        Raises `AuthFailed` if a server refuses the credentials, `SessionRequiresSasl` if it requires a login, and
        `RequestTooLarge` if the credentials are above its limit.
        """
        while not self.is_closed:
            transport = await self.connector.connect(
                self._do_handshake, self._round_timeout(), self.lifetime.next_deadline
            )
            log.info("connected to %s: session %#x, timeout %g s", transport.address, self.session_id, self.timeout)
            connection, connected_at = transport.connection, anyio.current_time()
            try:
                await transport.serve()
                if self._is_moving:
                    self._is_moving = False
                    log.info("left %s: %s", transport.address, connection.closed_because)
                elif not self.is_closed:
                    log.warning("lost connection of session %#x: %s", self.session_id, connection.closed_because)
            finally:
                self._on_disconnected(connection)
                await close_now(transport.stream)
            self.connector.host_provider.on_disconnected(anyio.current_time() - connected_at)
            if self._auth_failure is not None:
                raise self._auth_failure

    def _round_timeout(self) -> float:
        """Return the seconds in which each server should be tried once.

        This is two thirds of the session timeout, and for the first connection at most `connect_timeout`.
        """
        seconds = self.timeout * 2 / 3
        return seconds if self.connections else min(seconds, self.options.connect_timeout)

    async def _do_handshake(self, address: Address, stream: ByteStream, cancel_others: OnAnswer) -> Transport:
        if self._accepts_read_only and self.session_id != NO_SESSION and anyio.current_time() > self.deadline:
            # Only a quorum can tell whether the session is alive, and a server without one accepts only new sessions.
            await cancel_others()  # an earlier attempt must not resume the session after this
            self.expire()
        hello = Hello(
            timeout=self.options.session_timeout,
            session_id=self.session_id,
            password=self.lifetime.password,
            last_zxid=0 if self._may_be_ahead_of_zookeeper() else self._last_zxid,
            accepts_read_only=self._accepts_read_only,
            is_status_only=self.options.is_status_only,
        )
        transport = Transport(address, stream, Connection(hello, anyio.current_time()), self._on_events)
        await transport.do_handshake(cancel_others)
        if transport is not self.transport and transport.connection.phase is Phase.OPEN:
            await self._log_in(transport)
            self._submit_credentials(transport)
            if self._must_ask_for_zxid(transport):
                await self._check_zookeeper(transport, is_resumed=hello.session_id != NO_SESSION)
            if transport.connection.phase is Phase.OPEN:
                self._open(transport)
        # An accepted connection is returned even if the bytes behind the handshake have closed it already: callers may
        # use it, so `run` must end it like any other connection.
        if transport is not self.transport:
            raise self._auth_failure or ConnectionLost(transport.connection.closed_because)
        return transport

    def _may_be_ahead_of_zookeeper(self) -> bool:
        """Return whether to leave the zxid out of the handshake. A restored ZooKeeper would never answer otherwise."""
        return self.past.cluster == NO_CLUSTER and anyio.current_time() > self.deadline

    def _must_ask_for_zxid(self, transport: Transport) -> bool:
        """Return whether neither side of the handshake has compared the server's zxid with the client's past."""
        return not self.has_extensions and not self.is_read_only and transport.connection.last_zxid < self.past.zxid

    async def _check_zookeeper(self, transport: Transport, *, is_resumed: bool) -> None:
        """Close the connection unless the server has reached the zxid that the client has seen."""
        request = Request(OpCode.SYNC, SyncRequest("/").encode())
        await transport.ask(request)
        if request.state is not RequestState.ANSWERED or request.err:
            transport.connection.close("the server has not answered a sync")
        elif not is_resumed:
            self._check_past(transport, NO_CLUSTER, request.zxid)
        elif request.zxid < self.past.zxid:
            # A deposed leader also answers a sync. The creation of a new session needs a quorum, and so gives proof.
            transport.connection.close("the server lacks data that the session has seen")
            self.expire()

    def _check_past(self, transport: Transport, cluster: int, zxid: int | None) -> bool:
        """Return whether a server continues the past. If not, end that past, the session and the connection."""
        reason = self.past.contradiction(cluster, zxid)
        if reason is None:
            self.past.cluster = cluster
            return True
        message = f"the cluster's past has changed: {reason}; earlier writes may be lost, so read the data again"
        log.warning("%s: %s", transport.address, message)
        self.past.lost_because = message
        self.past = Past()
        transport.connection.close("the cluster's past has changed")
        self.expire(ExpiredWithPast(message))
        return False

    async def _log_in(self, transport: Transport) -> None:
        """Carry out the SASL logins on a connection that callers cannot use yet."""
        if self.options.renewable_auth is not None:
            # A new SASL password replaces the old password. A new password of the scheme digest is another identity,
            # and the session still needs the old identity for the znodes that it has created.
            kept = [each for each in self.credentials if each[0] not in SASL_SCHEMES]
            latest = map(credentials_of, await renewed(self.options.renewable_auth))
            self.credentials = [*kept, *(each for each in latest if each not in kept)]
        try:
            for scheme, data in self.credentials:
                if scheme in SASL_SCHEMES:
                    await log_in(scheme, data, transport.address.host, partial(_exchange_token, transport))
        except NoTicket as error:
            if self.connections:  # the session is kept, and the next attempt may get a ticket
                raise ConnectionLost(str(error)) from None
            raise AuthFailed(detail=str(error)) from None

    # Events of a connection.

    def _on_events(self, transport: Transport, events: list[ConnectionEvent]) -> None:
        connection = transport.connection
        for event in events if self._observer is None else self._observer.inspect(connection, events):
            match event:
                case Request():
                    self._on_answered(connection, event)
                case Notified():
                    self.watches.notify(event.type, event.path, event.zxid)
                case Connected():
                    if not self._continues_past(transport, event):
                        return
                    self._on_connected(transport, event)
                    self._on_confirmed(connection)
                case Pong():
                    self._on_confirmed(connection)
                case Expired(server):
                    if server is None or self._check_past(transport, server.cluster, server.zxid):
                        self.expire()
                    return
        self._last_zxid = max(self._last_zxid, connection.last_zxid)
        self.past.zxid = max(self.past.zxid, self._last_zxid)

    def _continues_past(self, transport: Transport, handshake: Connected) -> bool:
        server = handshake.server
        if self.options.is_status_only:
            return True
        if server is None:
            return self._check_past(transport, NO_CLUSTER, None)
        if self.past.cluster == NO_CLUSTER and handshake.session_id == self.session_id:
            self.past.cluster = server.cluster  # `coord migrate` has taken over ZooKeeper's data with this session
        return self._check_past(transport, server.cluster, None if handshake.is_read_only else server.zxid)

    def _on_answered(self, connection: Connection, request: Request) -> None:
        self._registration.on_answered(request)
        if request.done is not None:
            request.done.set()
        elif request.opcode == OpCode.AUTH and request.err:  # sent by `_on_connected`, so no caller waits for it
            self._auth_failure = AuthFailed(
                detail=f"{request.path} credentials were refused; credentials with a password have the form"
                " digest:USER:PASSWORD, or sasl:USER:PASSWORD for SASL"
            )
            connection.close("the credentials were refused")
        elif request.opcode != OpCode.SASL and request.err == Code.SESSION_CLOSED_REQUIRE_SASL_AUTH:
            self._auth_failure = SessionRequiresSasl()  # each new connection would begin with the same request
            connection.close("the server requires a login")

    def _on_confirmed(self, connection: Connection) -> None:
        self.lifetime.on_confirmed(connection.confirmed_at)
        self._poison_requests.forget_old(connection.confirmed_at)

    def _on_connected(self, transport: Transport, handshake: Connected) -> None:
        self._handshake = handshake
        self.lifetime.on_connected(handshake)
        needs_login = any(scheme in SASL_SCHEMES for scheme, _ in self.credentials)
        if not needs_login and not self._must_ask_for_zxid(transport):
            self._submit_credentials(transport)
            self._open(transport)

    def _submit_credentials(self, transport: Transport) -> None:
        for scheme, auth in self.credentials:
            if scheme in SASL_SCHEMES:
                continue
            request = Request(OpCode.AUTH, AuthPacket(0, scheme, auth).encode(), scheme)
            self._check_size(request)
            transport.submit(request)

    def _open(self, transport: Transport) -> None:
        """Queue the watches and the session's name, and then let callers use the connection."""
        self.connections += 1
        for request in self._registration.restore(self.max_request_bytes):
            transport.submit(request)
        if self.options.name and self.has_extensions:
            request = Request(OpCode.NAME_SESSION, NameSessionRequest(self.options.name).encode())
            if request.size <= self.max_request_bytes:  # a session also works without a name
                transport.submit(request)
        self.transport = transport
        self.states.set(SessionState.CONNECTED)

    def _on_disconnected(self, connection: Connection) -> None:
        connection.close("closed by the client")
        self.transport = None
        self.connector.on_disconnected(connection.closed_because)
        self._registration.on_disconnected(self._last_zxid)
        unanswered = connection.take_unanswered()
        lost = [request for request in unanswered if request.state is RequestState.LOST]
        self._poison_requests.on_lost(lost, connection.closed_because)
        for request in unanswered:
            if request.done is not None:
                request.done.set()
        self.states.set(SessionState.SUSPENDED)
        if self._observer is not None:
            self._observer.on_disconnected(connection, lost)


async def _exchange_token(transport: Transport, token: bytes) -> bytes | None:
    """Send a SASL token, and return the server's token. Raises `AuthFailed` and `ConnectionLost`."""
    request = Request(OpCode.SASL, GetSASLRequest(token).encode())
    await transport.ask(request)
    if request.state is not RequestState.ANSWERED:
        raise ConnectionLost(transport.connection.closed_because)
    if request.err:
        raise AuthFailed(
            detail=f"{transport.address} has refused the SASL login; check the user and the password, or the server's"
            " Kerberos principal; the server's log has the reason, in a line with `login failed`"
        )
    try:
        return SetSASLResponse.decode(request.frame, ANSWER_OFFSET).token
    except MarshallingError as error:
        raise ConnectionLost(f"the server sent an invalid SASL token: {error}") from None
