"""The load generator: many sessions in one thread, each with a window of outstanding requests.

The load is a closed loop: a session sends a new request whenever it gets a reply. The generator uses raw non-blocking
sockets and one poller, because it would limit the result if it needed more CPU time than the servers.

Where possible, work is done per received chunk rather than per request. Replies arrive in the order of the requests, so
all requests that were sent in one chunk and answered in one chunk have the same latency and are counted together. This
is why the generator parses replies itself: the client library's `Connection` would keep an object for each request.

Every reply is checked: its xid must be the next in order, its zxid must not be below the session's previous zxid, and
its error code is counted.

A session is in one of these states:

    CONNECTING   the TCP connection is not established yet
    SECURING     the TLS handshake is under way
    GREETING     the session handshake has been sent
    READY        requests flow
    WAITING      connection lost; reconnects after `RECONNECT_NS` (only with `survives_loss`)
"""

import errno
import math
import os
import socket
import ssl
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from itertools import islice
from struct import Struct

from coord.cli.bench.histogram import FINE_BELOW, FINE_SHIFT, Histogram
from coord.cli.bench.workloads import Template, Workload
from coord.platform.poll import READ, WRITE, open_poller
from coord.platform.sockets import send_without_delay
from coord_protocol.address import Address
from coord_protocol.dns import connect_blocking, look_up
from coord_protocol.errors import CoordError
from coord_protocol.frames import AUTH_XID, LENGTH, REQUEST_HEADER, frame
from coord_protocol.requests import AuthPacket, ConnectRequest, ConnectResponse, OpCode

REPLY = Struct(">iiqi")  # length, xid, zxid, error code
REPLY_BYTES = REPLY.size
unpack_reply = REPLY.unpack_from
pack_xid = LENGTH.pack
RECEIVE_BYTES = 2 * 1024 * 1024  # at least one whole reply, which may be one megabyte
GREETING_BYTES = 4096
SECOND_NS = 1_000_000_000
RECONNECT_NS = 10_000_000  # pause before a reconnect; a longer pause would count as downtime of the servers
CONNECT_TIMEOUT_NS = 10 * SECOND_NS  # to connect and open a session, without `survives_loss`
FAILOVER_TIMEOUT_NS = 1 * SECOND_NS  # the same with `survives_loss`; then the next server is tried
DRAIN_NS = 5 * SECOND_NS  # how long to wait for outstanding replies after the measurement
SESSION_TIMEOUT_MS = 30_000
CONNECTS_AT_ONCE = 64  # below the backlog of any listening socket


Meter = Callable[[], float]
"""Function that reads a growing quantity, such as the servers' CPU time. See `LoadResult.metered`."""

Action = tuple[float, Callable[[], None]]
"""Seconds after the end of the warm-up, and the function to call then."""


def nothing() -> float:
    """A meter that measures nothing."""
    return 0.0


class LoadError(Exception):
    """The load could not run. The message names the address and the remedy."""


@dataclass(frozen=True, slots=True)
class ConnectionOptions:
    """Settings of all connections of a scenario."""

    tls: ssl.SSLContext | None = None
    credentials: Sequence[tuple[str, bytes]] = ()
    chroot: str = ""


ANONYMOUS = ConnectionOptions()


def _resolve(address: Address) -> Address:
    """Return the first of the server's IP addresses that accepts connections, or its first address if none does."""
    try:
        ips = look_up(address.host).resolve_blocking()
    except OSError as error:
        raise LoadError(f"{error}. See --servers") from None
    if len(ips) > 1:
        with suppress(OSError), connect_blocking(address, CONNECT_TIMEOUT_NS / 1e9) as probe:
            return address._replace(host=probe.getpeername()[0])
    return address._replace(host=ips[0])


class LoadSessionState(Enum):
    CONNECTING = 1
    GREETING = 2
    READY = 3
    WAITING = 4
    SECURING = 5


@dataclass(slots=True)
class SentBatch:
    """Operations that a session has sent together."""

    unanswered: int
    sent_ns: int


@dataclass(slots=True, eq=False)
class LoadSession:
    """One session of a load, with its connection and its outstanding operations."""

    number: int
    requests: Iterator[Template]
    target: int
    """Position of the session's server in the load's addresses. It moves to the next server when a connection is
    lost."""
    connection: socket.socket | None = None
    state: LoadSessionState = LoadSessionState.WAITING
    deadline: int = 0
    """Time in nanoseconds at which to connect (in WAITING), or at which to give up connecting. Unused in READY."""
    session_id: int = 0
    password: bytes = bytes(16)
    zxid: int = 0
    """Zxid of the last reply."""

    next_xid: int = 0
    awaited_xid: int = 0
    """Xid that the next reply must have."""

    batches: deque[SentBatch] = field(default_factory=deque)
    """Outstanding operations, in the order in which they were sent."""
    partial_reply: bytes = b""
    """The first part of a reply that is not complete yet."""
    unsent: bytes = b""
    """Bytes of requests that the socket has not accepted yet."""


@dataclass(slots=True)
class LoadResult:
    """Results from the end of the warm-up to the end of the load."""

    seconds: float = 0.0
    latencies: Histogram = field(default_factory=Histogram)
    """Latencies of successful operations, in nanoseconds."""
    errors: Counter[int] = field(default_factory=Counter)
    """Number of failed replies by error code."""
    out_of_order: int = 0
    """Number of replies whose xid was not the next in order."""

    went_back: int = 0
    """Number of replies with a lower zxid than the session's previous reply."""
    lost: int = 0
    """Number of operations that were outstanding on a connection when it broke."""
    reconnects: int = 0
    expired: int = 0
    """Number of sessions that expired during the measurement."""
    unanswered: int = 0
    """Number of operations that still had no reply `DRAIN_NS` after the end of the measurement."""
    longest_gap_ns: int = 0
    """Longest time without any successful operation."""
    gap_started: float = 0.0
    """Start of the longest gap, in seconds after the end of the warm-up."""
    generator_cpu: float = 0.0
    """CPU time of the generator's thread, in seconds."""
    metered: float = 0.0
    """Increase of the value of the `meter` of `Load.run` during the measurement."""


class Load:
    """One run of a workload against a list of servers."""

    def __init__(
        self,
        addresses: Sequence[Address],
        workload: Workload,
        *,
        sessions: int,
        outstanding: int,
        survives_loss: bool = False,
        access: ConnectionOptions = ANONYMOUS,
    ) -> None:
        """Resolve the host names, once for all connections. Raises `LoadError`."""
        self._addresses = addresses
        self._resolved = [_resolve(address) for address in addresses]
        self._access = access
        self._outstanding = outstanding
        self._survives_loss = survives_loss
        self._sessions = [
            LoadSession(number, workload.requests(number), number % len(addresses)) for number in range(sessions)
        ]
        self._requests_per_operation = workload.requests_per_operation
        self._has_one_outstanding = outstanding == 1 and workload.requests_per_operation == 1
        """Whether each session has at most one outstanding request, so that `_poll` can use its fast path."""
        self._buffer = memoryview(bytearray(RECEIVE_BYTES))
        """Receive buffer shared by all sessions: allocating one for each recv would cost more than the recv."""
        self._by_file: dict[int, LoadSession] = {}
        self._poller = open_poller()
        self._connecting_count = 0
        """Number of sessions in the states CONNECTING, SECURING and GREETING."""
        self._ready_count = 0
        """Number of sessions in the state READY."""
        self._is_issuing = False
        self._last_success = 0
        """Time of the last successful operation, in nanoseconds of `time.perf_counter_ns`."""
        self._gap_started_ns = 0
        """Start of the longest time without a successful operation, on the same clock."""
        self._measured = LoadResult()

    @property
    def issued(self) -> list[int]:
        """Number of operations started, by session."""
        return [session.next_xid // self._requests_per_operation for session in self._sessions]

    def run(
        self,
        warmup: float,
        duration: float,
        meter: Meter = nothing,
        actions: Sequence[Action] = (),
    ) -> LoadResult:
        """Connect, warm up, measure, drain and close. Raises `LoadError`.

        `warmup` and `duration` are in seconds. `meter` is read at the start and at the end of the measurement. Each of
        `actions` is called at its time during the measurement.
        """
        try:
            return self._run(warmup, duration, meter, actions)
        finally:
            for session in self._sessions:
                if session.connection is not None:
                    session.connection.close()
            self._poller.close()

    def _run(self, warmup: float, duration: float, meter: Meter, actions: Sequence[Action]) -> LoadResult:
        self._open_sessions()

        self._is_issuing = True
        for session in self._sessions:
            self._issue(session, self._outstanding)
        self._poll_until(time.perf_counter_ns() + int(warmup * SECOND_NS))

        measured = self._measure(duration, meter, actions)
        measured.unanswered = self._drain()
        self._close_sessions()
        return measured

    def _open_sessions(self) -> None:
        """Wait until all sessions are open. They send no heartbeats, so the wait ends after the session timeout."""
        seconds = SESSION_TIMEOUT_MS / 1000
        deadline = time.perf_counter_ns() + int(seconds * SECOND_NS)
        while self._ready_count < len(self._sessions):
            now = time.perf_counter_ns()
            if now >= deadline:
                raise LoadError(
                    f"only {self._ready_count} of {len(self._sessions)} sessions are open after {seconds:g} s."
                    " Do the servers allow that many connections from one address? See --sessions"
                )
            next_check = self._advance_connections(now)
            self._poll(next_check)

    def _measure(self, duration: float, meter: Meter, actions: Sequence[Action]) -> LoadResult:
        """Discard the results of the warm-up, and keep the load running for `duration` seconds."""
        measured = LoadResult()
        self._measured = measured
        start = time.perf_counter_ns()
        self._last_success = start
        cpu_at_start = time.thread_time()
        meter_at_start = meter()

        for delay, action in sorted(actions, key=lambda timed_action: timed_action[0]):
            self._poll_until(start + int(delay * SECOND_NS))
            action()
        self._poll_until(start + int(duration * SECOND_NS))

        end = time.perf_counter_ns()
        measured.generator_cpu = time.thread_time() - cpu_at_start
        measured.metered = meter() - meter_at_start
        measured.seconds = (end - start) / SECOND_NS
        self._note_gap(end)
        measured.gap_started = (self._gap_started_ns - start) / SECOND_NS
        return measured

    def _drain(self) -> int:
        """Stop sending, wait up to `DRAIN_NS` for outstanding replies, and return the number of missing replies."""
        self._is_issuing = False
        self._measured = LoadResult()  # later replies are not counted
        deadline = time.perf_counter_ns() + DRAIN_NS
        while any(session.batches for session in self._sessions) and time.perf_counter_ns() < deadline:
            self._poll(deadline)
        return sum(batch.unanswered for session in self._sessions for batch in session.batches)

    def _poll_until(self, deadline: int) -> None:
        now = time.perf_counter_ns()
        while now < deadline:
            next_check = self._advance_connections(now)
            self._poll(min(deadline, next_check))
            now = time.perf_counter_ns()

    def _poll(self, deadline: int) -> None:
        """Handle all sockets that are ready. If no socket is ready, wait for one, at most until `deadline`.

        The generator's cost per operation is highest with one outstanding request. A single complete, successful reply
        to such a request therefore has a fast path here, which repeats the checks of `_on_replies` without method
        calls.

        Measured with 64 sessions that read from one server, on shared cores: the generator takes 15.5 instead of
        19.1 µs per operation, and the throughput is 13 % higher.
        """
        clock = time.perf_counter_ns
        by_file = self._by_file
        buffer = self._buffer
        measured = self._measured
        fine = measured.latencies.fine
        ready = LoadSessionState.READY
        fast_path_event = READ if self._has_one_outstanding and self._is_issuing else 0

        for file, event in self._poller.poll(max(0.0, (deadline - clock()) / SECOND_NS)):
            session = by_file.get(file)
            if session is None or (connection := session.connection) is None:
                continue
            try:
                if event != fast_path_event or session.state is not ready or session.partial_reply or session.unsent:
                    self._on_event(session, event)
                    continue

                # Receive the reply. Anything unusual leaves the fast path.
                size = connection.recv_into(buffer)
                now = clock()
                length, xid, zxid, code = unpack_reply(buffer)
                batch = session.batches[0]
                latency = now - batch.sent_ns
                if (
                    length + 4 != size
                    or size < REPLY_BYTES
                    or xid != session.awaited_xid
                    or code
                    or zxid < session.zxid
                    or latency >= FINE_BELOW
                ):
                    self._on_replies(session, size, now)
                    continue

                # Count the operation.
                fine[latency >> FINE_SHIFT] += 1
                if now - self._last_success > measured.longest_gap_ns:
                    self._note_gap(now)
                self._last_success = now
                session.zxid = zxid

                # Send the next request, which reuses the batch.
                batch.sent_ns = now
                xid = session.next_xid
                session.awaited_xid = xid
                session.next_xid = xid + 1
                request = pack_xid(xid).join(next(session.requests))  # puts the xid between the template's two parts
                try:
                    sent = connection.send(request)
                except BlockingIOError, ssl.SSLWantWriteError:
                    sent = 0
                if sent < len(request):
                    self._send(session, request[sent:])
            except ssl.SSLWantReadError, ssl.SSLWantWriteError:
                continue  # a TLS record is not complete; the poller reports the socket again
            except (OSError, EOFError) as error:
                self._on_connection_lost(session, error)

    def _on_event(self, session: LoadSession, event: int) -> None:
        if session.state is LoadSessionState.READY:
            if event & WRITE:
                self._send_unsent(session)
            if event != WRITE:
                assert session.connection is not None
                # An incomplete reply goes to the start of the buffer, and the new bytes follow it.
                free_space = self._buffer
                partial_size = len(session.partial_reply)
                if partial_size:
                    free_space[:partial_size] = session.partial_reply
                    free_space = free_space[partial_size:]
                received = session.connection.recv_into(free_space)
                self._on_replies(session, partial_size + received, time.perf_counter_ns())
        elif session.state is LoadSessionState.CONNECTING:
            self._on_connected(session)
        elif session.state is LoadSessionState.SECURING:
            self._greet(session)
        else:
            self._on_greeting(session)

    def _on_replies(self, session: LoadSession, size: int, now: int) -> None:
        """Check and count the replies in the first `size` bytes of the buffer, and send as many new requests."""
        if size == len(session.partial_reply):  # nothing was received, so the server has closed the connection
            raise EOFError

        # Check each complete reply, and keep a partial one for the next call.
        data = self._buffer
        offset = 0
        last_zxid = session.zxid
        awaited_xid = session.awaited_xid
        failed = 0
        while size - offset >= REPLY_BYTES:
            length, xid, zxid, code = unpack_reply(data, offset)
            end = offset + length + 4
            if end > size:
                break
            offset = end
            if xid != awaited_xid:
                if xid < 0:  # a watch event, or the reply to a ping or to credentials
                    continue
                self._measured.out_of_order += 1
            awaited_xid += 1
            if zxid < last_zxid:
                self._measured.went_back += 1
            last_zxid = zxid
            if code:
                failed += 1
                self._measured.errors[code] += 1
        session.partial_reply = bytes(data[offset:size]) if offset < size else b""
        session.zxid = last_zxid

        # An operation may consist of several requests, and is done when the last one is answered.
        done_before = session.awaited_xid // self._requests_per_operation
        done = awaited_xid // self._requests_per_operation - done_before
        session.awaited_xid = awaited_xid
        if done:
            self._count(session, done, failed, now)
            if self._is_issuing:
                self._issue(session, done)

    def _count(self, session: LoadSession, done: int, failed: int, now: int) -> None:
        """Record `done` completed operations. Their replies arrived at `now`, and `failed` of them were errors."""
        failed = min(failed, done)  # several requests of one operation may have failed
        if failed < done:
            self._note_gap(now)
            self._last_success = now

        # Match the operations to their batches, oldest first. Failures are assigned to the oldest operations, and get
        # no latency.
        while done:
            batch = session.batches[0]
            answered = min(batch.unanswered, done)
            if answered > failed:
                self._measured.latencies.add(now - batch.sent_ns, answered - failed)
                failed = 0
            else:
                failed -= answered
            done -= answered
            if answered == batch.unanswered:
                session.batches.popleft()
            else:
                batch.unanswered -= answered

    def _issue(self, session: LoadSession, count: int) -> None:
        """Start `count` operations."""
        parts: list[bytes] = []
        xid = session.next_xid
        for before, after in islice(session.requests, count * self._requests_per_operation):
            parts += (before, pack_xid(xid), after)
            xid += 1
        session.next_xid = xid
        session.batches.append(SentBatch(count, time.perf_counter_ns()))
        self._send(session, b"".join(parts))

    def _send(self, session: LoadSession, data: bytes) -> None:
        assert session.connection is not None
        if session.unsent:
            session.unsent += data
            return
        try:
            sent = session.connection.send(data)
        except BlockingIOError, ssl.SSLWantWriteError:
            sent = 0
        if sent < len(data):
            session.unsent = data[sent:]
            self._poller.modify(session.connection, READ | WRITE)

    def _send_unsent(self, session: LoadSession) -> None:
        assert session.connection is not None
        sent = session.connection.send(session.unsent)
        session.unsent = session.unsent[sent:]
        if not session.unsent:
            self._poller.modify(session.connection, READ)

    def _note_gap(self, now: int) -> None:
        """Record the time since the last successful operation, if it is the longest such time so far."""
        if now - self._last_success > self._measured.longest_gap_ns:
            self._measured.longest_gap_ns = now - self._last_success
            self._gap_started_ns = self._last_success

    def _advance_connections(self, now: int) -> int:
        """Connect waiting sessions, abort connection attempts that have timed out, and return when to call again."""
        if self._ready_count == len(self._sessions):
            return now + SECOND_NS
        for session in self._sessions:
            if session.state is LoadSessionState.READY or now < session.deadline:
                continue
            try:
                if session.state is not LoadSessionState.WAITING:
                    raise TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT))
                if self._connecting_count < CONNECTS_AT_ONCE:
                    self._connect(session, now)
            except OSError as error:
                self._on_connection_lost(session, error)
        return now + RECONNECT_NS // 10

    def _connect(self, session: LoadSession, now: int) -> None:
        family = socket.AF_INET6 if ":" in self._resolved[session.target].host else socket.AF_INET
        session.connection = socket.socket(family, socket.SOCK_STREAM)
        session.connection.setblocking(False)
        send_without_delay(session.connection)

        timeout = FAILOVER_TIMEOUT_NS if self._survives_loss else CONNECT_TIMEOUT_NS
        session.state = LoadSessionState.CONNECTING
        session.deadline = now + timeout
        self._connecting_count += 1
        self._by_file[session.connection.fileno()] = session
        self._poller.register(session.connection, READ | WRITE)

        code = session.connection.connect_ex(self._resolved[session.target])
        if code not in {0, errno.EINPROGRESS}:
            raise OSError(code, os.strerror(code))

    def _on_connected(self, session: LoadSession) -> None:
        assert session.connection is not None
        code = session.connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            raise OSError(code, os.strerror(code))

        tls = self._access.tls
        if tls is not None:
            name = self._addresses[session.target].host
            self._poller.unregister(session.connection)  # `wrap_socket` closes it if it fails
            session.connection = tls.wrap_socket(
                session.connection, server_hostname=name, do_handshake_on_connect=False
            )
            self._poller.register(session.connection, READ)
            session.state = LoadSessionState.SECURING
        self._greet(session)

    def _greet(self, session: LoadSession) -> None:
        """Continue the TLS handshake, if there is one, and then request the session."""
        assert session.connection is not None
        self._poller.modify(session.connection, READ)
        if isinstance(session.connection, ssl.SSLSocket):
            # The handshake waits only for input: its output fits into the empty send buffer.
            session.connection.do_handshake()
        session.state = LoadSessionState.GREETING
        hello = ConnectRequest(0, session.zxid, SESSION_TIMEOUT_MS, session.session_id, session.password, False)
        session.connection.send(frame(hello.encode()))

    def _on_greeting(self, session: LoadSession) -> None:
        """Read the reply to the session handshake. Once it is complete, send the credentials and join the load."""
        assert session.connection is not None
        data = session.connection.recv(GREETING_BYTES)
        if not data:
            raise EOFError
        session.partial_reply += data
        if len(session.partial_reply) < LENGTH.size:
            return
        (length,) = LENGTH.unpack_from(session.partial_reply)
        if len(session.partial_reply) < LENGTH.size + length:
            return

        try:
            answer = ConnectResponse.decode(session.partial_reply, LENGTH.size)
        except CoordError:
            raise OSError(errno.EPROTO, "it does not speak ZooKeeper's protocol") from None
        session.partial_reply = b""
        if answer.timeout_ms <= 0:  # the session has expired, so the next connection asks for a new one
            self._measured.expired += 1
            session.session_id = 0
            session.password = bytes(16)
            session.zxid = 0
            raise EOFError

        session.session_id = answer.session_id
        session.password = answer.password or b""
        session.state = LoadSessionState.READY
        self._connecting_count -= 1
        self._ready_count += 1

        for scheme, secret in self._access.credentials:
            header = REQUEST_HEADER.pack(AUTH_XID, OpCode.AUTH)
            body = AuthPacket(0, scheme, secret).encode()
            self._send(session, frame(header + body))
        if self._is_issuing:
            self._issue(session, self._outstanding)

    def _on_connection_lost(self, session: LoadSession, error: OSError | EOFError) -> None:
        """Close the connection. Raises `LoadError`, or schedules a reconnect if the load survives losses."""
        if not self._survives_loss:
            raise LoadError(self._explain(session, error)) from None

        if session.connection is not None:
            # If `wrap_socket` has failed, `fileno()` is -1 and the connection is no longer registered.
            registered = self._by_file.pop(session.connection.fileno(), None)
            if registered is not None:
                self._poller.unregister(session.connection)
            session.connection.close()
            session.connection = None

        if session.state is LoadSessionState.READY:
            self._ready_count -= 1
            self._measured.reconnects += 1
        elif session.state is not LoadSessionState.WAITING:
            self._connecting_count -= 1

        # Give up the outstanding operations, and continue with the first xid of the next operation.
        self._measured.lost += sum(batch.unanswered for batch in session.batches)
        session.batches.clear()
        session.partial_reply = b""
        session.unsent = b""
        started = math.ceil(session.next_xid / self._requests_per_operation)
        session.next_xid = started * self._requests_per_operation
        session.awaited_xid = session.next_xid

        session.target = (session.target + 1) % len(self._addresses)
        session.state = LoadSessionState.WAITING
        session.deadline = time.perf_counter_ns() + RECONNECT_NS

    def _explain(self, session: LoadSession, error: OSError | EOFError) -> str:
        address = self._addresses[session.target]
        if isinstance(error, EOFError):
            reason = "it closed the connection"
        else:
            reason = error.strerror or str(error)

        if session.state is LoadSessionState.READY:
            operations = session.awaited_xid // self._requests_per_operation
            return (
                f"session {session.number} lost its connection to {address} after {operations} operations: {reason}."
                " See the server's log; with --survive-loss sessions connect again"
            )
        if session.state is LoadSessionState.GREETING:
            return (
                f"no session at {address}: {reason}. Does the cluster have a quorum (echo srvr | nc HOST PORT),"
                f" and does the server allow {len(self._sessions)} connections from one address?"
            )
        return f"cannot connect to {address}: {reason}. Is a server listening there? See --servers"

    def _close_sessions(self) -> None:
        """Close the sessions, so that the servers need not wait for them to expire. Best effort."""
        request = frame(REQUEST_HEADER.pack(0, OpCode.CLOSE_SESSION))
        waiting = []
        for session in self._sessions:
            if session.state is LoadSessionState.READY and session.connection is not None:
                try:
                    session.connection.setblocking(True)
                    session.connection.settimeout(1.0)
                    session.connection.sendall(request)
                    waiting.append(session.connection)
                except OSError:
                    continue  # the session will expire

        # Give the servers a moment to close the connections.
        deadline = time.perf_counter_ns() + SECOND_NS
        for connection in waiting:
            try:
                while time.perf_counter_ns() < deadline and connection.recv(GREETING_BYTES):
                    pass
            except OSError:
                continue
