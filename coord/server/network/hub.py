"""All sockets of a server in one task. The hub waits on its own selectors and then handles all sockets that are ready.

One task per connection would be slower: 9.5 k echoes/s with a trio stream and task each, 108 k/s with the hub (measured
on one core with 64 connections). The hub can wait for a whole selector in trio (`coord.platform.poll`), so
nurseries, cancellation and timers work as usual.

There are two selectors. `_links` contains the peers, the wake-up pipe and, as one descriptor, `_gate`, which contains
the listeners and all clients. A turn that must not read from clients (back-pressure) ignores `_gate`.

Sleeping in trio costs about 50 µs of CPU time for each wake-up. A server that was just busy is usually busy again
within a fraction of a millisecond, so the hub first waits in its own selector, for at most `LINGER`. Other tasks
(signals, connecting to peers) run at least every `SHARE` seconds. An idle server always sleeps in trio.
"""

import logging
import math
import socket
from collections import OrderedDict, deque
from collections.abc import Iterable, Sequence
from functools import partial

import trio

from coord.admin.four_letter_words import WORDS, FourLetterWords
from coord.frontend.inputs import Closed, ConnectionId, Opened, Received, Replies
from coord.platform.clock import monotonic
from coord.platform.descriptors import is_among_last, max_file_descriptors
from coord.platform.poll import Wakeup
from coord.platform.sockets import accept, limit_unsent, send_without_delay, user_of_peer
from coord.raft.types import MemberId
from coord.replica.inputs import Input, PeerLost, PeerUp
from coord.replica.messages import PeerMessage
from coord.server.configuration.settings import Limits
from coord.server.network.admission import Admission
from coord.server.network.operator_socket import PEER_ADDRESS, may_operate
from coord.server.network.poll import Poll
from coord.server.network.sockets import CONNECTION_BYTES, ClientSocket, PeerSocket, work_since
from coord.server.network.unread import Unread
from coord.server.security.certificates import Certificates
from coord.server.security.tls import FIRST_BYTE, TlsConnection
from coord.transport.authentication import LinkGuard
from coord.transport.codec import encode_frame
from coord_protocol.address import Address

log = logging.getLogger("coord.server")

# Limit for the input of one turn. A megabyte of 150-byte writes is 7,000 commands, about 100 ms of work: enough for
# efficient batches, but not so much that heartbeats are late.
MAX_TURN_BYTES = 1024 * 1024

# Unread output of a client above which nothing more is read from it. A client that asks faster than it reads is thus
# not disconnected, as long as it reads at all. The limit is large enough to keep the client busy while its next
# requests are answered.
MAX_AHEAD_BYTES = 1024 * 1024

LINGER = 0.003
SHARE = 0.020

# Connections accepted at once. Thousands may arrive when another member stops, or in an attack.
MAX_ACCEPTED = 64

# Size limit for the first request of a client, which creates a session and normally takes 45 bytes. The hub stores it
# until it is complete, so a larger limit would let idle connections use much memory.
MAX_FIRST_BYTES = 1024

# Unsent output that the kernel buffers for a client. By default this can be 4 MB for each client that does not read,
# and none of our limits would count it.
MAX_UNSENT_BYTES = 256 * 1024

MAX_CLOSED = 64
"""Connections closed at once because they timed out."""

# Seconds within which a connection must send its first request, or read its last replies before it is closed.
PATIENCE = 10.0

# Seconds until connections are accepted again after the process ran out of file descriptors.
ACCEPT_PAUSE = 0.1


class SocketHub:
    def __init__(self, limits: Limits, words: FourLetterWords, certificates: Certificates | None = None) -> None:
        """With `certificates`, clients may use TLS."""
        self._limits = limits
        self.words = words
        self.certificates = certificates
        self._links: Poll[list[Input]] = Poll()
        self._gate = _Gate()
        self._links.add(self._gate.clients.poller, self._gate)
        self._clients: dict[ConnectionId, ClientSocket] = {}
        self._admission = Admission(limits, self.drop)
        self._unread = Unread(limits.max_total_output_bytes)
        self._peers: dict[MemberId, PeerSocket] = {}
        self._peer_gone: dict[MemberId, trio.Event] = {}
        self._posted: deque[Input] = deque()
        self._wake = _Wake()
        self._links.add(self._wake.signal, self._wake)
        self._is_waiting = False
        self._expiring: OrderedDict[ConnectionId, tuple[float, ClientSocket]] = OrderedDict()
        """Clients that must send their first request, or read their last replies, with their deadlines; earliest
        first."""
        self._resting: dict[socket.socket, _Listener] = {}
        self._rests_until = math.inf
        self._next_id = 0
        self._busy_until = 0.0
        self._shared_at = 0.0
        self.refused_connections = 0
        self.dropped_connections = 0
        """Accepted connections that were closed because they left too much unread, or broke while data was sent."""

    # -- called by the driver

    async def gather(self, until: float, take_clients: bool) -> Sequence[Input]:
        """See `coord.server.driver.Hub`."""
        batch: list[Input] = []
        now = monotonic()
        if now - self._shared_at > SHARE:
            await trio.lowlevel.checkpoint()
            self._shared_at = now
        if self._expiring or self._resting or self._unread.look_at < math.inf:
            until = min(until, self._tidy_up(now))
        self._gate.is_open = take_clients
        if now < self._busy_until and now < until:
            self._collect(batch, until - now if until - now < LINGER else LINGER)
        else:
            self._collect(batch, 0.0)
        if not batch and until > monotonic():
            await self._sleep(until)
            self._collect(batch, 0.0)
        if batch:
            self._busy_until = monotonic() + LINGER
        return batch

    def send(self, messages: Sequence[tuple[MemberId, Sequence[PeerMessage]]]) -> None:
        for member, parts in messages:
            peer = self._peers.get(member)
            if peer is not None and not peer.send(encode_frame(parts)):
                self.lose_peer(peer)

    def reply(self, replies: Replies) -> None:
        clients = self._clients
        if not self._gate.is_open:  # it reports no writable sockets, so a client that reads could reach its limit
            for connection, _ in replies.chunks:
                if connection in clients and clients[connection].output.size:
                    clients[connection].on_writable()
        for connection, data in replies.chunks:
            client = clients.get(connection)
            if client is None:
                continue
            if not client.send(data):
                self.lose(client)
            elif client.output.size > MAX_AHEAD_BYTES:
                self._tell_when_sent(client, is_paused=True)
        if not (replies.full or replies.reading or replies.closing):
            return
        for connection in replies.full:
            client = clients.get(connection)
            if client is not None:
                self._tell_when_sent(client, is_paused=False)
        for connection, may_read in replies.reading.items():
            client = clients.get(connection)
            if client is not None:
                client.is_stopped = not may_read
                self.want_write(client, bool(client.output.size))
        for connection in replies.closing:
            client = clients.get(connection)
            if client is not None:
                self._close_when_sent(client)

    def post(self, item: Input) -> None:
        """Add an input to the next turn's batch. May be called from other tasks and threads."""
        self._posted.append(item)
        if self._is_waiting:
            self._wake.signal.set()

    # -- open and close connections

    def listen(self, listener: socket.socket, tls_setting: str = "") -> None:
        """Accept clients from this listening, non-blocking socket. `tls_setting`: see `ClientSocket`."""
        self._gate.clients.add(listener, _Listener(listener, self, tls_setting))

    def stop_listening(self, listener: socket.socket) -> None:
        if self._resting.pop(listener, None) is None:
            self._gate.clients.remove(listener)
        listener.close()

    def rest(self, listener: "_Listener") -> None:
        """Stop accepting connections for a while, because no file descriptors are left. The waiting connections would
        otherwise wake the hub continuously."""
        self._gate.clients.remove(listener)
        self._resting[listener.socket] = listener
        self._rests_until = monotonic() + ACCEPT_PAUSE

    def accept(self, sock: socket.socket, address: str, tls_setting: str) -> None:
        """Add a client's connection, or close it at once if a limit is reached."""
        if is_among_last(sock.fileno()):
            reason = f"the limit of {max_file_descriptors()} open files (ulimit -n)"
        elif sock.family == socket.AF_UNIX:
            reason = ""  # operators must be able to connect even if clients use all connections
        else:
            reason = self._admission.make_room(address)
        if reason:
            self.refused_connections += 1
            sock.close()
            text = "refused a client from %s: %s is reached (%d so far)"
            log.warning(text, address, reason, self.refused_connections)
            return
        self._next_id += 1
        self._add_client(sock, ConnectionId(self._next_id), address, tls_setting)

    def _add_client(self, sock: socket.socket, id_: ConnectionId, address: str, tls_setting: str) -> ClientSocket:
        client = ClientSocket(sock, id_, address, self, self._limits.max_output_bytes, tls_setting)
        self._admission.entered(client)
        self._clients[client.id] = client
        self._expiring[client.id] = monotonic() + PATIENCE, client
        self._gate.clients.add(sock, client)
        return client

    def reload_certificates(self) -> None:
        if self.certificates is not None:
            self.certificates.reload()

    def adopt_peer(self, member: MemberId, sock: socket.socket, guard: LinkGuard | None = None) -> trio.Event:
        """Add an established link to `member`, which replaces an older one. The returned event is set when the link is
        lost."""
        old = self._peers.get(member)
        if old is not None:
            self.lose_peer(old)
        peer = PeerSocket(sock, member, self, guard)
        self._peers[member] = peer
        gone = self._peer_gone[member] = trio.Event()
        self._links.add(sock, peer)
        self.post(PeerUp(member))
        return gone

    def drop_peer(self, member: MemberId) -> None:
        """Close the link to `member`, if there is one."""
        peer = self._peers.get(member)
        if peer is not None:
            self.lose_peer(peer)

    def refuse_peer(self, member: MemberId, reason: str) -> None:
        """Close the link to `member` because it sent an invalid message. The link is then established again."""
        log.warning("closed the link to member %d: %s", member, reason)
        self.drop_peer(member)

    @property
    def connections(self) -> int:
        return len(self._clients)

    @property
    def connection_ids(self) -> Iterable[ConnectionId]:
        """Ids of all clients, including those without a complete first request."""
        return self._clients.keys()

    def is_secure(self, connection: ConnectionId) -> bool:
        """Return whether the connection uses TLS."""
        client = self._clients.get(connection)
        return client is not None and client.tls is not None

    def endpoint(self, connection: ConnectionId) -> str:
        """Return a client's `host:port`, or "" if it has disconnected."""
        client = self._clients.get(connection)
        if client is None:
            return ""
        if client.is_operator:
            return f"{client.address}:0"  # a Unix socket has no port, and monitoring tools expect one
        try:
            return str(Address(*client.socket.getpeername()[:2]))
        except OSError:
            return client.address

    def close(self) -> None:
        """Close all sockets. Pending output is dropped."""
        for client in list(self._clients.values()):
            self.drop(client)
        for peer in list(self._peers.values()):
            self.lose_peer(peer)
        self._gate.clients.close()
        self._links.close()
        self._wake.signal.close()

    # -- called by the sockets

    def want_write(self, client: ClientSocket, on: bool) -> None:
        if on:
            self._unread.begins(client, monotonic())
        else:
            self._unread.ends(client)
        self._gate.clients.want(client.socket, client.is_read, on)

    def want_peer_write(self, peer: PeerSocket, on: bool) -> None:
        self._links.want(peer.socket, True, on)

    def resume(self, client: ClientSocket) -> None:
        """Continue with the client's requests, because it has read everything that it was sent."""
        client.is_paused = client.is_full = False
        self.want_write(client, False)
        self._posted.append(Received(client.id, b""))

    def introduce(self, client: ClientSocket, data: bytes, batch: list[Input]) -> int:
        """Handle data from a client whose first request is not complete. Return the number of bytes that this counts
        as."""
        begin = monotonic()
        data = client.first_bytes + data
        if client.tls is None and (client.tls_setting or data.startswith(FIRST_BYTE)):
            self._start_tls(client, data)
            return work_since(begin)
        length = int.from_bytes(data[:4], "big")  # length of the first request, unless it is a four-letter word
        if len(data) < 4:
            client.first_bytes = data
        elif data[:4].decode("latin-1") in WORDS:
            self._answer_word(client, data[:4])
        elif length > MAX_FIRST_BYTES:
            log.warning("disconnected the client at %s: its first bytes are not a ZooKeeper request", client.address)
            self.drop(client)
        elif len(data) < 4 + length:
            client.first_bytes = data
        else:
            self._open(client, data, batch)
            return CONNECTION_BYTES + work_since(begin)
        return len(data) + work_since(begin)

    def drop(self, client: ClientSocket) -> None:
        """Close the connection without notifying the replica."""
        if self._clients.pop(client.id, None) is None:
            return
        self._admission.left(client)
        self._unread.ends(client)
        self._expiring.pop(client.id, None)
        self._gate.clients.remove(client.socket)
        client.close()

    def lose(self, client: ClientSocket) -> None:
        """Close the connection and notify the replica."""
        self.dropped_connections += 1
        if client.output.size > self._limits.max_output_bytes:
            log.warning(
                "disconnected the client at %s: it left more unread than limits.max_output_bytes = %d",
                client.address,
                self._limits.max_output_bytes,
            )
        if client.is_known:
            self._posted.append(Closed(client.id))
        self.drop(client)

    def lose_peer(self, peer: PeerSocket) -> None:
        if self._peers.get(peer.member) is not peer:
            return
        del self._peers[peer.member]
        self._links.remove(peer.socket)
        peer.socket.close()
        self._peer_gone.pop(peer.member).set()
        self.post(PeerLost(peer.member))

    # -- internal

    def _open(self, client: ClientSocket, data: bytes, batch: list[Input]) -> None:
        """Pass a client to the replica. `data` begins with its complete first request."""
        client.first_bytes = b""
        client.is_known = True
        if client.tls is not None:
            client.send = client.tls.send_frames
        del self._expiring[client.id]
        self._admission.spoke(client)
        batch.append(Opened(client.id, client.address, client.subject, client.is_operator))
        batch.append(Received(client.id, data))

    def _answer_word(self, client: ClientSocket, word: bytes) -> None:
        self._send_last(client, self.words.answer(word) or b"")

    def _send_last(self, client: ClientSocket, data: bytes) -> None:
        if client.send(data):
            self._close_when_sent(client)
        else:
            self.drop(client)

    def _tell_when_sent(self, client: ClientSocket, is_paused: bool) -> None:
        """Notify the replica when the client has read everything that it was sent, which may already be the case. See
        `ClientSocket`."""
        if not client.output.size:
            self._posted.append(Received(client.id, b""))
            return
        client.is_full = True
        if client.is_paused != is_paused:
            client.is_paused = is_paused
            self._gate.clients.want(client.socket, client.is_read, True)

    def _start_tls(self, client: ClientSocket, data: bytes) -> None:
        """Start TLS with the bytes that the client has sent so far."""
        client.first_bytes = b""
        if not data.startswith(FIRST_BYTE):
            text = "disconnected the client at %s: it speaks plain text, and %s allows only TLS"
            log.warning(text, client.address, client.tls_setting)
        elif self.certificates is None:
            log.warning("disconnected the client at %s: it wants TLS, but there is no tls.cert", client.address)
        else:
            self._admission.starts_tls(client)
            complain = partial(log.warning, "TLS with the client at %s failed: %s", client.address)
            tls = TlsConnection(self.certificates.context, client.socket.recv, client.output.send, complain)
            client.start_tls(tls)
            if tls.take(data) != b"":
                return
        self.drop(client)

    def _close_when_sent(self, client: ClientSocket) -> None:
        client.closing = True
        if not client.output.size:
            self.drop(client)
            return
        # Nothing more is read from it: neither another request nor the end of input, which `echo cons | nc` sends
        # before it reads the answer.
        client.is_paused = True
        self._gate.clients.want(client.socket, False, True)
        self._expiring.pop(client.id, None)
        self._expiring[client.id] = monotonic() + PATIENCE, client

    def _tidy_up(self, now: float) -> float:
        """Close connections that timed out or do not read, and resume accepting. Return the time of the next call."""
        if now >= self._unread.look_at:
            for client in self._unread.take_stalled(now):
                text = "disconnected the client at %s: it left %d bytes unread, and all together more than %s = %d"
                limit = self._limits.max_total_output_bytes
                log.warning(text, client.address, client.output.size, "limits.max_total_output_bytes", limit)
                self.lose(client)
        deadline = self._unread.look_at
        if self._expiring:
            deadline = min(deadline, self._drop_silent(now))
        if not self._resting:
            return deadline
        if now >= self._rests_until:
            for listener in self._resting.values():
                self._gate.clients.add(listener, listener)
            self._resting.clear()
        return min(deadline, self._rests_until)

    def _drop_silent(self, now: float) -> float:
        """Close connections whose deadline has passed. Return the next deadline."""
        deadline = math.inf
        for _ in range(min(MAX_CLOSED, len(self._expiring))):
            deadline, client = next(iter(self._expiring.values()))
            if deadline > now:
                break
            self.drop(client)
        return deadline

    def _collect(self, batch: list[Input], wait: float) -> None:
        """Take the inputs that are ready within `wait` seconds, without trio. As in `_sleep`, `_is_waiting` is set
        before `_posted` is checked, so no posted input is missed."""
        posted = self._posted
        self._is_waiting = wait > 0.0
        try:
            self._links.dispatch(batch, 0.0 if posted else wait, math.inf)
        finally:
            self._is_waiting = False
        while posted:
            batch.append(posted.popleft())

    async def _sleep(self, until: float) -> None:
        """Wait in trio until a socket is ready, an input is posted, or the clock reads `until`."""
        if not self._gate.is_open:
            self._links.remove(self._gate.clients.poller)
        self._is_waiting = True
        try:
            if not self._posted:
                with trio.move_on_after(max(0.0, until - monotonic())):
                    await self._links.wait()
        finally:
            self._is_waiting = False
            self._shared_at = monotonic()
            if not self._gate.is_open:
                self._links.add(self._gate.clients.poller, self._gate)


class _Gate:
    """All clients and listeners as one source in `_links`. While it is closed, nothing is read from them."""

    def __init__(self) -> None:
        self.is_open = True
        self.clients: Poll[list[Input]] = Poll()

    def on_readable(self, batch: list[Input]) -> int:
        return self.clients.dispatch(batch, 0.0, MAX_TURN_BYTES) if self.is_open else 0

    def on_writable(self) -> int:
        raise AssertionError("never registered for writing")


class _Listener:
    """Accepts clients from a listening socket."""

    def __init__(self, sock: socket.socket, hub: SocketHub, tls_setting: str) -> None:
        self.socket = sock
        self._hub = hub
        self._tls_setting = tls_setting
        self.fileno = sock.fileno

    def on_readable(self, batch: list[Input]) -> int:
        begin = monotonic()
        for _ in range(MAX_ACCEPTED):
            try:
                sock, address = accept(self.socket)
            except ConnectionAbortedError:
                continue
            except (BlockingIOError, InterruptedError):
                break
            except OSError as error:
                # Most likely the process has no file descriptors left. The client stays in the backlog and is accepted
                # later.
                log.warning("cannot accept a client: %s; raise the limit of open files (ulimit -n)", error)
                self._hub.rest(self)
                break
            if sock.family == socket.AF_UNIX:
                self._accept_operator(sock)
                continue
            send_without_delay(sock)
            limit_unsent(sock, MAX_UNSENT_BYTES)
            self._hub.accept(sock, address[0], self._tls_setting)
        return work_since(begin)

    def _accept_operator(self, sock: socket.socket) -> None:
        user = user_of_peer(sock)
        if may_operate(user):
            self._hub.accept(sock, PEER_ADDRESS, self._tls_setting)
        else:
            sock.close()
            log.warning("refused user %s on the socket for operators: only root and the server's user may", user)

    def on_writable(self) -> int:
        raise AssertionError("never registered for writing")


class _Wake:
    """Wakes the hub from another task or thread."""

    def __init__(self) -> None:
        self.signal = Wakeup()

    def on_readable(self, batch: list[Input]) -> int:
        self.signal.clear()
        return 0

    def on_writable(self) -> int:
        raise AssertionError("never registered for writing")
