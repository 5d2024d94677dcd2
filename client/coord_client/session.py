"""A session with the cluster, over as many connections as necessary.

    CONNECTED  requests are sent
    SUSPENDED  no connection; the session may still be alive, and the client looks for a server to continue it
    LOST       the session has ended, with its ephemeral znodes, locks and watches; a new session is started at once

If a connection is lost, requests that were not sent wait for the next connection, and so do reads. A write that was
sent raises `ConnectionLost`, as it may have been applied. When the session is LOST, all requests raise
`SessionExpired`. No request waits longer than `retry_timeout` for a connection.

One task runs the session (`Session.run`). While there is a connection, it has a reader, a writer and a timer as
children. Callers only queue a request and wait for its event: all requests queued in one turn of the event loop are
sent together, and all answers received together wake their callers in the same turn.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum
from typing import TYPE_CHECKING, Final

import anyio

from coord_client.connection import (
    ANSWER_OFFSET,
    Connected,
    Connection,
    ConnectionEvent,
    Expired,
    Fate,
    Hello,
    Notified,
    Phase,
    Pong,
    Request,
)
from coord_client.dialing import ByteStream, Dial, Route, dial_tcp, routes_to
from coord_client.host_provider import HostProvider
from coord_client.logs import log
from coord_client.signals import Mailbox, event_class
from coord_client.suspects import Suspects
from coord_client.validity import ValidityScope
from coord_client.watches import Watches, WatchKind
from coord_protocol.address import Address
from coord_protocol.errors import (
    AuthFailed,
    ClientClosed,
    Code,
    ConnectionLost,
    CoordError,
    ExtensionUnavailable,
    MarshallingError,
    NoWatcher,
    RequestTooLarge,
    SessionExpired,
    error_for,
)
from coord_protocol.extensions import NameSessionRequest, extension_error
from coord_protocol.frames import REQUEST_HEADER
from coord_protocol.policies import reason_for
from coord_protocol.requests import AddWatchMode, AuthPacket, OpCode, RemoveWatchesRequest, WatcherType

if TYPE_CHECKING:
    from random import Random
    from ssl import SSLContext

_NO_QUORUM: Final = "it may have no quorum"
RECEIVE_BYTES: Final = 1 << 16
STATES_KEPT: Final = 64  # number of state changes that are kept for an observer
LONGEST_ATTEMPT: Final = 5.0  # seconds to connect to one server, with handshake; less if the session's timeout is short
SHORTEST_ATTEMPT: Final = 0.5
CLOSE_TIMEOUT: Final = 2.0  # seconds to wait until the server has ended the session; else its timeout ends it
_REMOVE_TYPES: Final = {
    AddWatchMode.PERSISTENT: WatcherType.PERSISTENT,
    AddWatchMode.PERSISTENT_RECURSIVE: WatcherType.PERSISTENT_RECURSIVE,
}
_KINDS: Final[dict[int, WatchKind]] = {
    OpCode.GET_DATA: WatchKind.DATA,
    OpCode.EXISTS: WatchKind.DATA,
    OpCode.GET_CHILDREN2: WatchKind.CHILD,
}


class SessionState(Enum):
    """State of a session, see the module's docstring."""

    CONNECTED = "connected"
    SUSPENDED = "suspended"
    LOST = "lost"


class Session:
    """A session and its connections, see the module's docstring. Times are those of `anyio.current_time()`."""

    def __init__(
        self,
        host_provider: HostProvider,
        *,
        timeout: float,
        retry_timeout: float,
        connect_timeout: float,
        max_request_bytes: int,
        drift: float,
        rng: Random,
        chroot: str = "",
        name: str | None = None,
        credentials: list[tuple[str, bytes]],
        dial: Dial = dial_tcp,
        tls: SSLContext | None = None,
        accepts_read_only: bool = False,
    ) -> None:
        self.state = SessionState.SUSPENDED
        self.session_id = 0
        self.timeout = timeout
        """Timeout of the session in seconds: first as requested, after the handshake as granted by the server."""
        self.drift = drift
        self.rng = rng
        """The only source of randomness of the client and its recipes."""
        self.extensions = 0
        self.watches = Watches(chroot)
        self.credentials = credentials
        """Authentication schemes with their data; sent first on each connection."""
        self._errors: dict[Address | str, str] = {}
        self._new_event = event_class()
        self.host_provider = host_provider
        self._requested_timeout = timeout
        self.retry_timeout = retry_timeout
        self.accepts_read_only = accepts_read_only
        self.is_read_only = False
        """Whether the server of the latest connection had no quorum."""
        self.connections = 0
        """Number of connections so far."""
        self.server: tuple[Address, ByteStream] | None = None
        """Address and stream of the connection; None without a connection."""
        self._routes = 0
        """Number of IP addresses of the host that was tried last."""
        self._name = name
        self.dial = dial
        self.tls = tls
        self.chroot = chroot
        self.connect_timeout = connect_timeout
        self._assumed_limit = max_request_bytes
        self._max_body = 0
        """Bytes that the connected server accepts after the header of a request."""
        self._suspects = Suspects(rng)
        self._password = bytes(16)
        self._last_zxid = 0
        self._confirmed_at = float("-inf")
        self._connection: Connection | None = None
        self._serving: anyio.CancelScope | None = None
        """Cancel scope of the tasks that serve the connection; None without a connection."""
        self._wake_writer = self._new_event()
        self._is_writer_awake = False
        self._state_changed = self._new_event()
        self._tenures: list[ValidityScope] = []
        """Rights that end with the session, such as locks. They are told each new deadline, and the end."""
        self._observers: list[Mailbox[SessionState]] = []
        self._losses = 0
        """Number of sessions lost so far. A waiting caller compares it to detect a loss."""
        self.is_closed = False
        """True if the client is being closed, or is closed."""
        self._refused: AuthFailed | None = None
        self._last_rearm: Request | None = None
        self._watched_zxid = 0
        """State up to which the watches have missed no event. Answers before that to `_last_rearm` do not count."""

    @property
    def deadline(self) -> float:
        """Latest time at which the session is known to be alive.

        Locks and ephemeral znodes must not be trusted after it.
        """
        return self._confirmed_at + self.timeout * (1 - self.drift)

    @property
    def last_error(self) -> str:
        """Why there is no connection, for each server that was tried."""
        return " | ".join(f"{server}: {error}" for server, error in self._errors.items()) or "no server was tried yet"

    @property
    def may_lack_quorum(self) -> bool:
        """Whether a server has failed to connect in the way of a server without a quorum."""
        return any(error.endswith(_NO_QUORUM) for error in self._errors.values())

    def unique_name(self) -> str:
        """Return 32 random hex digits."""
        return self.rng.randbytes(16).hex()

    # For callers.

    async def call(self, request: Request, check: Request | None = None) -> Request:
        """Send a request and wait for its answer.

        `check`: a request that is sent before it on the same connection. Raises the error in one of the answers, or
        those listed in the module's docstring.
        """
        give_up_at: float | None = None
        losses = self._losses
        while True:
            connection = self._connection
            if connection is None:
                if give_up_at is None:
                    give_up_at = anyio.current_time() + self.retry_timeout
                connection = await self._next_connection(give_up_at, losses)
            if self._suspects.losses:
                await self._suspects.admit(request)
                if connection is not self._connection:
                    connection = await self._next_connection(anyio.current_time() + self.retry_timeout, losses)
            if len(request.body) > self._max_body:
                raise self._too_large(request)
            request.fate = Fate.WAITING
            done = request.done = self._new_event()
            if check is not None:
                connection.submit(check)
            connection.submit(request)
            if not self._is_writer_awake:
                self._awake_writer()
            await done.wait()
            if request.fate is Fate.ANSWERED:
                if self._suspects.losses:
                    self._suspects.on_answered(request)
                if check is not None and check.err:
                    raise self._error_of(check)
                if request.err:
                    raise self._error_of(request)
                return request
            if self.is_closed:
                raise ClientClosed(definite=request.fate is Fate.UNSENT)
            if request.fate is Fate.LOST and not request.is_repeatable:
                raise ConnectionLost

    async def call_extension(self, request: Request, check: Request | None = None) -> Request:
        """Like `call`, for requests that a plain ZooKeeper does not know.

        Raises `ExtensionUnavailable`, and sends nothing, if the server is a plain ZooKeeper.
        """
        await self.wait_connected()
        if not self.extensions:
            name = OpCode((check or request).opcode).name
            raise ExtensionUnavailable(f"{name}: the server offers no extensions; it is a plain ZooKeeper")
        return await self.call(request, check)

    async def wait_connected(self, timeout: float | None = None) -> None:
        """Wait for a connection, by default for `retry_timeout`. Raises the same errors as a request that waits."""
        if self._connection is None:
            patience = self.retry_timeout if timeout is None else timeout
            await self._next_connection(anyio.current_time() + patience, self._losses)

    @property
    def last_zxid(self) -> int:
        """Highest zxid that an answer has shown."""
        return max(self._last_zxid, self._connection.last_zxid if self._connection is not None else 0)

    async def unwatch(self, full: str, mode: AddWatchMode) -> None:
        """Remove a persistent watch from the server. If that fails, its events are ignored."""
        if self.state is not SessionState.CONNECTED:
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
        try:
            await self.call(Request(OpCode.REMOVE_WATCHES, RemoveWatchesRequest(full, kind).encode(), full))
        except (NoWatcher, ConnectionLost):
            return

    async def leave_server(self, reason: str) -> None:
        """Close the connection, as if it had broken, if there is another server to connect to."""
        if len(self.host_provider.addresses) > 1 or self._routes > 1:
            await self._leave(reason)

    async def move_to(self, address: Address) -> None:
        """Close the connection, and try this server first for the next one."""
        self.host_provider.prefer(address)
        await self._leave(f"another server is needed: {address}")

    async def _leave(self, reason: str) -> None:
        if self._connection is not None and self._serving is not None:
            self._connection.close(reason)
            self._serving.cancel()
            await self._state_changed.wait()

    @contextmanager
    def observe(self) -> Iterator[Mailbox[SessionState]]:
        """Return a mailbox with the current state and each later one. If it is full, the oldest state is dropped."""
        box: Mailbox[SessionState] = Mailbox(STATES_KEPT)
        box.put(self.state)
        self._observers.append(box)
        try:
            yield box
        finally:
            self._observers.remove(box)

    @contextmanager
    def guarding(self, validity: ValidityScope, session_id: int) -> Iterator[None]:
        """While the scope lasts, `validity` follows this session's deadline. It ends with the session `session_id`."""
        self._tenures.append(validity)
        if session_id != self.session_id:
            validity.end("the session has expired")
        else:
            validity.extend(self.deadline)
        try:
            yield
        finally:
            self._tenures.remove(validity)

    async def close(self) -> None:
        """End the session. If a server can be reached, it deletes the session's ephemeral znodes at once.

        Never raises, and waits at most `CLOSE_TIMEOUT`.
        """
        connection = self._connection
        self._connection = None
        self.is_closed = True
        for validity in self._tenures:  # first: the request passes their locks to other clients
            validity.end("the client was closed")
        if connection is not None:
            log.info("closing session %#x", self.session_id)
            request = Request(OpCode.CLOSE_SESSION, b"")
            done = request.done = self._new_event()
            connection.submit(request)
            self._awake_writer()
            with anyio.move_on_after(CLOSE_TIMEOUT, shield=True):
                await done.wait()
        failure = ClientClosed()
        self.watches.fail(failure)
        for box in self._observers:
            box.close()
        self._announce()

    async def _next_connection(self, give_up_at: float, losses: int) -> Connection:
        """Wait for a connection of the current session. `losses`: value of `_losses` when the caller began."""
        with anyio.CancelScope(deadline=give_up_at):
            while True:
                if self.is_closed:
                    raise ClientClosed(definite=True)
                if self._losses != losses:
                    raise SessionExpired(definite=True)
                if self._connection is not None:
                    return self._connection
                await self._state_changed.wait()
        raise ConnectionLost(f"not sent, as no server could be reached: {self.last_error}", definite=True)

    def _too_large(self, request: Request) -> RequestTooLarge:
        return RequestTooLarge(self.watches.shown(request.path), request.size, REQUEST_HEADER.size + self._max_body)

    def _error_of(self, request: Request) -> CoordError:
        path = self.watches.shown(request.path)
        if request.err <= Code.EXTENSION_ERROR:
            return extension_error(request.err, request.frame, ANSWER_OFFSET, path)
        is_change = request.opcode in (OpCode.CREATE, OpCode.CREATE2, OpCode.SET_DATA)
        return error_for(request.err, path, reason_for(request.err, request.path) if is_change else "")

    # The session's task.

    async def run(self) -> None:
        """Connect, serve and reconnect, until cancelled.

        Raises `AuthFailed` if a server refuses the credentials, and `RequestTooLarge` if they are above its limit.
        """
        while not self.is_closed:
            stream, connection = await self._establish()
            connected_at = anyio.current_time()
            try:
                await self._serve(stream, connection)
                if not self.is_closed:
                    log.warning("lost connection of session %#x: %s", self.session_id, connection.closed_because)
            finally:
                self._on_disconnected(connection)
                await _close_now(stream)
            self.host_provider.on_disconnected(anyio.current_time() - connected_at)
            if self._refused is not None:
                raise self._refused

    async def _establish(self) -> tuple[ByteStream, Connection]:
        """Try servers until one accepts the connection."""
        while True:
            pause, address = self.host_provider.next_attempt()
            await anyio.sleep(pause)
            routes: list[Route] = []
            with self._attempt(address, self._attempt_timeout(1)):
                routes = await routes_to(address, self.dial, self.tls)
            self.rng.shuffle(routes)
            self._routes = len(routes)
            for route in routes:
                with self._attempt(address, self._attempt_timeout(len(routes))):
                    stream = await route()
                    try:
                        connection = await self._shake_hands(stream)
                    except BaseException:
                        await _close_now(stream)
                        raise
                    log.info("connected to %s: session %#x, timeout %g s", address, self.session_id, self.timeout)
                    self.server = address, stream
                    return stream, connection

    @contextmanager
    def _attempt(self, address: Address, timeout: float) -> Iterator[None]:
        """Limit the time of the body. If it fails, store the reason in `last_error` and do not raise."""
        previous = self._errors.setdefault(address, f"no answer yet; {_NO_QUORUM}")
        try:
            with anyio.fail_after(timeout):
                yield
        except anyio.EndOfStream:
            self._errors[address] = "it closed the connection during the handshake"
        except TimeoutError:
            self._errors[address] = f"no answer in {timeout:g} s; {_NO_QUORUM}"
        except (OSError, ValueError, anyio.BrokenResourceError, ConnectionLost) as error:
            self._errors[address] = str(error) or type(error).__name__
        if self._errors.get(address, previous) != previous:  # one line for each reason, not for each attempt
            log.warning("cannot connect to %s: %s", address, self._errors[address])

    def _attempt_timeout(self, routes: int) -> float:
        """Return a timeout that allows to try each server in 2/3 of the session's timeout, and in `connect_timeout`."""
        total = self.timeout * 2 / 3
        if not self.connections:
            total = min(total, self.connect_timeout)
        share = total / len(self.host_provider.addresses) / routes
        return max(SHORTEST_ATTEMPT, min(LONGEST_ATTEMPT, share))

    async def _shake_hands(self, stream: ByteStream) -> Connection:
        if self.accepts_read_only and self.session_id and anyio.current_time() > self.deadline:
            self._on_expired()  # only a quorum could tell, and a server without one serves only new sessions
        hello = Hello(self._requested_timeout, self.session_id, self._password, self._last_zxid, self.accepts_read_only)
        connection = Connection(hello, anyio.current_time())
        await stream.send(connection.take_bytes())
        while connection.phase is Phase.HANDSHAKE:
            data = await stream.receive(RECEIVE_BYTES)
            self._on_events(connection, connection.receive(data, anyio.current_time()))
        if connection.phase is Phase.CLOSED:
            raise ConnectionLost(connection.closed_because)
        return connection

    async def _serve(self, stream: ByteStream, connection: Connection) -> None:
        """Run the reader, writer and timer until the connection is closed."""
        async with anyio.create_task_group() as tasks:
            self._serving = tasks.cancel_scope
            tasks.start_soon(self._write, stream, connection)
            tasks.start_soon(self._keep_time, connection, tasks.cancel_scope)
            await self._read(stream, connection)
            tasks.cancel_scope.cancel()

    async def _read(self, stream: ByteStream, connection: Connection) -> None:
        try:
            while connection.phase is Phase.OPEN:
                data = await stream.receive(RECEIVE_BYTES)
                self._on_events(connection, connection.receive(data, anyio.current_time()))
        except anyio.EndOfStream:
            connection.close("the server closed the connection")
        except (OSError, anyio.BrokenResourceError, anyio.ClosedResourceError) as error:
            connection.close(f"the connection broke: {error}")

    async def _write(self, stream: ByteStream, connection: Connection) -> None:
        try:
            while True:
                data = connection.take_bytes()
                if data:
                    await stream.send(data)
                else:
                    self._wake_writer = self._new_event()
                    self._is_writer_awake = False
                    await self._wake_writer.wait()
        except (OSError, anyio.BrokenResourceError, anyio.ClosedResourceError):
            await _close_now(stream)  # the reader then reports that it is closed

    async def _keep_time(self, connection: Connection, scope: anyio.CancelScope) -> None:
        while connection.phase is Phase.OPEN:
            await anyio.sleep_until(connection.next_deadline())
            if connection.advance_time(anyio.current_time()):
                self._awake_writer()
        scope.cancel()

    def _awake_writer(self) -> None:
        self._is_writer_awake = True
        self._wake_writer.set()

    # Events of a connection.

    def _on_events(self, connection: Connection, events: list[ConnectionEvent]) -> None:
        for event in events:
            if isinstance(event, Request):
                done = event.done
                if event.watch is not None:
                    self._arm(event)
                if done is None:
                    self._on_own_answer(connection, event)
                else:
                    done.set()
            elif type(event) is Notified:
                self.watches.notify(event.type, event.path, event.zxid)
            elif type(event) is Connected:
                self._on_connected(connection, event)
                self._on_confirmed(connection)
            elif type(event) is Pong:
                self._on_confirmed(connection)
            elif type(event) is Expired:
                self._on_expired()
                return
        self._last_zxid = max(self._last_zxid, connection.last_zxid)

    def _on_confirmed(self, connection: Connection) -> None:
        """Extend all rights that end with the session."""
        self._confirmed_at = connection.confirmed_at
        self._suspects.forget_old(self._confirmed_at)
        for validity in self._tenures:
            validity.extend(self.deadline)

    def _arm(self, request: Request) -> None:
        """Register the watch of a read that succeeded, or of an `exists` without a znode."""
        assert request.watch is not None, "no watch to arm"
        if request.err == Code.OK:
            self.watches.arm(_KINDS[request.opcode], request.path, request.watch)
        elif request.err == Code.NO_NODE and request.opcode == OpCode.EXISTS:
            self.watches.arm(WatchKind.EXIST, request.path, request.watch)

    def _on_connected(self, connection: Connection, event: Connected) -> None:
        self.connections += 1
        self.is_read_only = event.is_read_only
        self.session_id = event.session_id
        self._password = event.password
        self.timeout = event.timeout
        self.extensions = event.extensions
        limit = event.max_request_bytes or self._assumed_limit
        self._max_body = limit - REQUEST_HEADER.size
        for scheme, auth in self.credentials:
            request = Request(OpCode.AUTH, AuthPacket(0, scheme, auth).encode(), scheme)
            if request.size > limit:
                raise self._too_large(request)
            connection.submit(request)
        self._last_rearm = None
        for packet in self.watches.rearm(self._watched_zxid, limit):
            self._last_rearm = Request(OpCode.SET_WATCHES2, packet.encode())
            connection.submit(self._last_rearm)
        if self._name and self.extensions:
            request = Request(OpCode.NAME_SESSION, NameSessionRequest(self._name).encode())
            if request.size <= limit:  # a session also works without a name
                connection.submit(request)
        self._connection = connection
        self._become(SessionState.CONNECTED)

    def _on_own_answer(self, connection: Connection, request: Request) -> None:
        """Handle the answer to a request that `_on_connected` sent."""
        if request.opcode == OpCode.AUTH and request.err:
            self._refused = AuthFailed(detail=f"{request.path} credentials were refused")
            connection.close("the credentials were refused")
        elif request is self._last_rearm and not request.err:
            self.watches.tell_gap()

    def _on_expired(self) -> None:
        log.warning("session %#x has expired, with its locks and ephemeral znodes", self.session_id)
        self._losses += 1
        self.session_id = 0
        self._password = bytes(16)
        self._last_zxid = 0
        self._confirmed_at = float("-inf")
        self.watches.fail(SessionExpired())
        for validity in self._tenures:
            validity.end("the session has expired")
        self._become(SessionState.LOST)

    def _on_disconnected(self, connection: Connection) -> None:
        connection.close("closed by the client")
        self._connection = None
        self.server = None
        self._serving = None
        self._errors = {"last connection": connection.closed_because}
        if self._last_rearm is None or self._last_rearm.fate is Fate.ANSWERED:
            self._watched_zxid = self._last_zxid
        unanswered = connection.take_unanswered()
        self._suspects.on_lost([each for each in unanswered if each.fate is Fate.LOST], connection.closed_because)
        for request in unanswered:
            if request.done is not None:
                request.done.set()
        self._become(SessionState.SUSPENDED)

    def _become(self, state: SessionState) -> None:
        self.state = state
        for box in self._observers:
            box.put_over_oldest(state)
        self._announce()

    def _announce(self) -> None:
        """Wake all tasks that wait for a change of state."""
        self._state_changed.set()
        self._state_changed = self._new_event()


async def _close_now(stream: ByteStream) -> None:
    """Close the stream without waiting, also if the task is cancelled."""
    with anyio.CancelScope() as scope:
        scope.cancel()
        await stream.aclose()
