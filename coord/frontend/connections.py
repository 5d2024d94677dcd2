"""Connections of this server's clients, from the handshake to the last reply.

Sessions are replicated (`coord.tree.leases`). The state in this module is local: which clients are connected to this
server, with which session, and whether a reply may be sent (see `coord.frontend.connection`).
"""

from collections import OrderedDict, deque
from collections.abc import Callable
from math import inf

from coord.config import ReplicaConfig
from coord.frontend import reply_encoding
from coord.frontend.command_queue import CommandQueue
from coord.frontend.connection import MAX_LARGE_BYTES, SMALL_BYTES, Connection, Phase, Slot
from coord.frontend.events import LimitReached, RequestFailed
from coord.frontend.gates import Gates
from coord.frontend.inputs import ConnectionId, Opened, Replies
from coord.frontend.passwords import PASSWORD_BYTES, is_password_of, password_of
from coord.frontend.read_index import ReadIndexWaiters
from coord.replica.events import Event
from coord.tree import commands
from coord.tree.acl import MAX_ID_LENGTH, READ, SUPER, Acl, Identity, permits
from coord.tree.leases import MAX_SESSIONS_BYTES, Lease, grace_ms
from coord.tree.machine import Machine, Outcome
from coord.tree.watches import Watches
from coord_protocol.errors import Code, MarshallingError
from coord_protocol.extensions import EXTENSIONS_VERSION
from coord_protocol.frames import LENGTH, PING_XID, frame
from coord_protocol.requests import ConnectRequest, ConnectResponse

MAX_CHUNKS = 300
"""Number of connections that receive data in one turn, and that are closed. A system call takes up to 20 µs."""

MAX_EVENTS = 400_000
"""Number of watch events that the server sends while it answers no request: 0.7 s of work. One multi causes an event
for each operation and each watcher, which could take minutes. The clients of further events are disconnected."""

MAX_WITHHELD = 250_000
"""The same for events that ACLs withhold: 0.3 s of work. They are counted apart, so that strangers who watch a closed
subtree cannot get its readers disconnected."""

MAX_PINGS = 100
"""Number of pings of one client that are answered in one tick. Clients send a few per minute, and do not count the
answers."""

# Added to the number of the connection, which is never 0, this is the session id for a client of a read-only server.
# Real session ids are zxids, hence positive. ZooKeeper uses this value itself as ephemeral owner of containers, and a
# first byte of 0xff for znodes with a TTL.
READ_ONLY_SESSIONS = -(1 << 63)

_NO_REPLIES = Replies([])


class Connections:
    def __init__(
        self,
        config: ReplicaConfig,
        machine: Machine,
        watches: Watches,
        command_queue: CommandQueue,
        read_waiters: ReadIndexWaiters,
        on_event: Callable[[Event], None],
    ) -> None:
        self._config = config
        self._machine = machine
        self._watches = watches
        watches.deliver = self._notify
        self._command_queue = command_queue
        self._read_waiters = read_waiters
        self._on_event = on_event
        self.now = 0.0
        self.table: dict[ConnectionId, Connection] = {}
        self.by_session: dict[int, Connection] = {}
        self._strangers: OrderedDict[ConnectionId, Connection] = OrderedDict()
        """Connections without a handshake yet, in order of arrival."""
        self._speaking: list[Connection] = []
        self.held: dict[ConnectionId, Connection] = {}
        """Connections whose replies and events may not be sent at present: see `Connection.is_covered` and `gates`."""
        self.gates = Gates()
        self.held_bytes = 0
        """Bytes that were held since `Intake` last checked the limit."""
        self.events = self.withheld = 0
        """Numbers of watch events that were sent and withheld since `Intake` could last serve requests."""
        self._closing: deque[tuple[Connection, bool]] = deque()
        """Connections to close, and whether their replies were held: those are never sent."""
        self.waiting: deque[Connection] = deque()
        """Connections with requests that can be served as soon as a turn has time (`coord.frontend.intake`)."""
        self._reading: dict[ConnectionId, bool] = {}
        """Next value of `Replies.reading`."""
        self._touched: list[Connection] = []
        self.arriving: dict[ConnectionId, tuple[Connection, ConnectRequest]] = {}
        """Handshakes that wait until a leader is known. They leave no state behind if their clients disconnect."""
        self.accepting_read_only: dict[ConnectionId, tuple[Connection, ConnectRequest]] = {}
        """Unanswered handshakes that accept read-only mode, including those that a leader was asked to commit."""
        self._has_leader = False
        self._unconfirmed_at = inf
        """Time at which `close_unconfirmed` may have work."""
        self._flush_at = 0.0
        self._is_flush_urgent = False
        self._received_before = 0
        self._sent_before = 0

    def count_traffic(self) -> tuple[int, int]:
        """Return the numbers of requests received, and of replies and notifications sent, since the start."""
        connections = self.table.values()
        return (
            self._received_before + sum(connection.received for connection in connections),
            self._sent_before + sum(connection.sent for connection in connections),
        )

    def restart_counts(self) -> None:
        """Reset the counters of all connections. The totals continue."""
        self._received_before, self._sent_before = self.count_traffic()
        for connection in self.table.values():
            connection.received = connection.sent = 0

    # -- open and close connections

    def open(self, opened: Opened) -> None:
        assert opened.connection not in self.table, "connection ids never repeat"
        connection = Connection(opened.connection, opened.address, self.now, opened.subject, opened.is_operator)
        self.table[connection.id] = self._strangers[connection.id] = connection
        if len(opened.subject) > MAX_ID_LENGTH:
            self.close_at_limit(connection, f"the certificate's subject has more than {MAX_ID_LENGTH} characters")

    def forget(self, connection: ConnectionId) -> None:
        """Remove a connection that the hub has closed, with its watches. Its session continues."""
        gone = self.table.pop(connection, None)
        if gone is None:
            return
        gone.phase = Phase.CLOSING
        gone.is_halted = True
        gone.steps = None
        gone.unread.clear()
        gone.pending.clear()
        gone.held.clear()
        self.gates.drop_output(gone)
        self._received_before += gone.received
        self._sent_before += gone.sent
        self._strangers.pop(connection, None)
        self.held.pop(connection, None)
        self.arriving.pop(connection, None)
        self.accepting_read_only.pop(connection, None)
        if self.by_session.get(gone.session) is gone:
            del self.by_session[gone.session]
        self._watches.drop(connection)

    def close(self, connection: Connection) -> None:
        """Send the remaining replies, then close the connection. Nothing more is read from it."""
        if connection.phase is not Phase.CLOSING:
            self._closing.append((connection, connection.id in self.held))
            self.forget(connection.id)

    def close_if_finished(self, connection: Connection) -> None:
        """Close a connection if its last request is answered, and no reply waits behind a gate."""
        if connection.is_ending and not connection.pending and connection not in self.gates.closed:
            self.close(connection)

    def close_at_limit(self, connection: Connection, limit: str) -> None:
        """Close a connection because of a limit, whose name and value are logged."""
        self._on_event(LimitReached(connection.address, "disconnected", limit))
        self.close(connection)

    def close_failed(self, connection: Connection, error: Exception) -> None:
        """Close a connection because serving its request raised `error`."""
        self._on_event(RequestFailed(connection.address, error))
        self.close(connection)

    def close_strangers(self) -> None:
        """Close connections that have not sent a handshake in time."""
        while self._strangers:
            first = next(iter(self._strangers.values()))
            if first.opened_at > self.now - self._config.handshake_deadline:
                break
            self.close(first)

    def close_unconfirmed(self) -> None:
        """Close the connections whose sessions other members could soon end. Called in each turn.

        A known leader may be unreachable too. But then only clients with unconfirmed messages are closed: a silent
        client keeps its connection until its session expires.
        """
        if self.now < self._unconfirmed_at:
            return
        tick, earliest = self._config.tick, inf
        # The reply to a closeSession may wait behind a gate when its session is gone.
        ending = [connection for connection in self.gates.closed if connection.is_ending]
        for connection in dict.fromkeys([*self.by_session.values(), *ending]):
            deadline = connection.covered_at + connection.timeout_ms / 1000 - tick
            is_waiting = connection.touched_at > connection.covered_at or connection.pending or connection.is_ending
            if deadline <= self.now and (is_waiting or not self._has_leader):
                self.close(connection)
            elif deadline < earliest:
                earliest = deadline
        self._unconfirmed_at = max(earliest, self.now + tick)  # one scan per tick, not one per connection

    def close_departed(self) -> None:
        """Close the connections in `Machine.departed`, and clear that list."""
        for session, _ in self._machine.departed:
            self.session_changed(session)
        self._machine.departed.clear()

    def session_changed(self, session: int) -> None:
        """Close our connection of a session that has ended or has moved to another connection."""
        connection = self.by_session.get(session)
        if connection is not None:
            lease = self._machine.leases.session(session)
            if lease is None or lease.epoch > connection.epoch:
                self.close(connection)

    # -- the handshake

    def greet(self, connection: Connection, first_frame: bytes) -> ConnectRequest | None:
        """Decode the handshake of a new client. Return None, and close the connection, if it is invalid."""
        assert connection.phase is Phase.HANDSHAKE, "a connection has one handshake"
        try:
            request = ConnectRequest.decode(first_frame)
        except MarshallingError:
            self.close(connection)
            return None
        self._strangers.pop(connection.id, None)
        connection.phase = Phase.ATTACHING
        connection.is_halted = True
        connection.knows_read_only = request.read_only is not None
        connection.has_extensions = request.protocol_version == EXTENSIONS_VERSION
        low, high = self._config.min_session_timeout, self._config.max_session_timeout
        connection.timeout_ms = round(min(max(request.timeout_ms / 1000, low), high) * 1000)
        return request

    def arrive(self, connection: Connection, request: ConnectRequest) -> None:
        """Attach the connection to the requested session, or to a new one, as soon as a leader is known."""
        assert connection.phase is Phase.ATTACHING, "its handshake was decoded"
        if request.read_only:
            self.accepting_read_only[connection.id] = connection, request
        if self._has_leader:
            self._attach_later(connection, request)
        else:
            self.arriving[connection.id] = connection, request

    def leader_is(self, is_known: bool) -> None:
        """Set whether a leader is known. Must be called after every change."""
        self._has_leader = is_known
        if is_known:
            arriving, self.arriving = self.arriving, {}
            for connection, request in arriving.values():
                self._attach_later(connection, request)

    def _attach_later(self, connection: Connection, request: ConnectRequest) -> None:
        if self.is_newcomer(request) and request.last_zxid_seen <= self._machine.applied_index:
            self._create_session(connection)
            return
        # A returning client must not see older data than before, so wait for everything that is committed. If even that
        # is older, data was lost or restored from a backup, and the client needs a new session (python-zk/kazoo#42).
        self._read_waiters.add(lambda index: self._attach(connection, request, seen_by_all=index))

    def _attach(self, connection: Connection, request: ConnectRequest, seen_by_all: int) -> None:
        if connection.phase is not Phase.ATTACHING:
            return
        if request.last_zxid_seen > seen_by_all:
            self._refuse(connection)
        elif self.is_newcomer(request):
            self._create_session(connection)
        elif not self._knows_password(request):
            self._refuse(connection)
        else:
            command = commands.attach_session(request.session_id, connection.timeout_ms, connection.address)
            self._command_queue.add(command, Slot(connection, 0, self.now, finish=self._attached))

    def is_newcomer(self, request: ConnectRequest) -> bool:
        """Return whether the client has no session, or one of a read-only server, which owned nothing and can be
        replaced."""
        return not request.session_id or (request.session_id < 0 and self._knows_password(request))

    def _knows_password(self, request: ConnectRequest) -> bool:
        cluster = self._machine.cluster
        return cluster is not None and is_password_of(request.password, cluster.secret, request.session_id)

    def _create_session(self, connection: Connection) -> None:
        command = commands.create_session(connection.timeout_ms, connection.address)
        self._command_queue.add(command, Slot(connection, 0, self.now, finish=self._attached))

    def _attached(self, slot: Slot, zxid: int, outcome: Outcome) -> None:
        connection = slot.connection
        assert connection is not None
        if connection.phase is not Phase.ATTACHING:
            return  # it has disconnected or is read-only by now; its session expires if no client attaches to it
        if outcome == Code.QUOTA_EXCEEDED:
            self.close_at_limit(connection, f"MAX_SESSIONS_BYTES = {MAX_SESSIONS_BYTES}")
        elif not isinstance(outcome, Lease):
            self._refuse(connection)
        elif (identity := _identity_of_socket(connection)) is not None:
            self._identify(connection, outcome, identity, slot.received_at)
        else:
            self._serve(connection, outcome, slot.received_at)

    def _identify(self, connection: Connection, session: Lease, identity: Identity, heard_at: float) -> None:
        """Add an identity through the log before the handshake is answered, because the client's first request, which
        may have arrived already, must have it. The session's next connection starts without it."""

        def identified(slot: Slot, zxid: int, outcome: Outcome) -> None:
            if connection.phase is not Phase.ATTACHING:
                return
            if outcome is None:
                self._serve(connection, session, heard_at)
            else:
                self.close(connection)  # the session has ended since, or has another connection

        command = commands.add_auth(session.id, session.epoch, *identity)
        self._command_queue.add(command, Slot(connection, 0, self.now, finish=identified))

    def _serve(self, connection: Connection, session: Lease, heard_at: float) -> None:
        """Answer the handshake, which arrived at `heard_at`."""
        assert connection.phase is Phase.ATTACHING, "a connection is attached once"
        assert session.is_session, "a plain lease has no connection"
        connection.phase = Phase.OPEN
        connection.session, connection.epoch = session.id, session.epoch
        connection.patience = (session.ttl_ms / 3 + grace_ms(session.ttl_ms)) / 1000
        connection.covered_at = heard_at
        connection.identities = session.identities
        former = self.by_session.get(session.id)
        assert former is None or former.epoch <= session.epoch, "the newest connection keeps the session"
        if former is not None:
            self.close(former)
        self.by_session[session.id] = connection
        self._unconfirmed_at = min(self._unconfirmed_at, heard_at + connection.timeout_ms / 1000 - self._config.tick)
        self._welcome(connection)

    def serve_read_only(self, connection: Connection) -> None:
        """Answer the handshake with a placeholder session (`coord.frontend.read_only`). It owns nothing, so no
        reply can keep the client believing in something that it has lost."""
        assert connection.phase is Phase.ATTACHING, "its handshake was decoded"
        assert not self._has_leader, "with a leader, clients get real sessions"
        connection.phase = Phase.READ_ONLY
        connection.session = READ_ONLY_SESSIONS + connection.id
        connection.identities = (("ip", connection.address),)
        if (identity := _identity_of_socket(connection)) is not None:
            connection.identities += (identity,)
        connection.touched_at = self.now
        self._welcome(connection)

    def _welcome(self, connection: Connection) -> None:
        cluster = self._machine.cluster
        assert cluster is not None, "the first leader puts the secret into the log before anything else"
        self.accepting_read_only.pop(connection.id, None)
        self.resume(connection)
        password = password_of(cluster.secret, connection.session)
        self._answer_handshake(connection, connection.timeout_ms, connection.session, password)

    def resume(self, connection: Connection) -> None:
        """Allow the next requests to be served, in this turn or a later one, unless the connection must still wait."""
        if connection.is_full or connection.is_blocked or connection.is_ending or connection.steps is not None:
            return
        if connection.phase is Phase.ATTACHING or connection.phase is Phase.CLOSING:
            return
        connection.is_halted = False
        if connection.unread and not connection.is_waiting:
            connection.is_waiting = True
            self.waiting.append(connection)

    def read_on(self, connection: Connection, may_read: bool) -> None:
        """Start or stop reading from the connection's socket at the end of this turn."""
        if connection.is_stopped == may_read:
            connection.is_stopped = not may_read
            self._reading[connection.id] = may_read

    def _refuse(self, connection: Connection) -> None:
        """Answer the handshake without a session, because the session has ended or the password is wrong. The client
        then creates a new session."""
        self._answer_handshake(connection, 0, 0, bytes(PASSWORD_BYTES))
        self.close(connection)

    def _answer_handshake(self, connection: Connection, timeout_ms: int, session: int, password: bytes) -> None:
        response = ConnectResponse(
            protocol_version=EXTENSIONS_VERSION if connection.has_extensions else 0,
            timeout_ms=timeout_ms,
            session_id=session,
            password=password,
            read_only=connection.phase is Phase.READ_ONLY if connection.knows_read_only else None,
        )
        has_limit = connection.has_extensions and connection.knows_read_only
        limit = LENGTH.pack(self._config.max_frame_bytes) if has_limit else b""
        self.say(connection, frame(response.encode() + limit))

    # -- keep-alives

    def touch(self, connection: Connection) -> None:
        """Record that a message of the client arrived just now."""
        connection.touched_at = self.now
        if not connection.is_touched:
            connection.is_touched = True
            self._touched.append(connection)
            if connection.id in self.held and not connection.is_covered(self.now):
                self._is_flush_urgent = True

    def flush_touches(self) -> None:
        """Write one keep-alive command for all clients heard since the last one. Done once per tick, or at once if a
        reply waits for it. Without a leader the clients stay on the list, which has one item per connection."""
        if not self._touched or not self._has_leader or not (self._is_flush_urgent or self.now >= self._flush_at):
            return
        # At multiples of the tick, so that the commands of a member and of its readers share a commit.
        self._flush_at = (self.now // self._config.tick + 1) * self._config.tick
        if self._flush_at <= self.now:  # by rounding
            self._flush_at += self._config.tick
        self._is_flush_urgent = False
        promises = []
        for connection in self._touched:
            connection.is_touched = False
            promises.append((connection, connection.touched_at, min(connection.pings, MAX_PINGS)))
            connection.pings = 0
        self._touched = []

        def keep(slot: Slot, zxid: int, outcome: Outcome) -> None:
            if outcome is not None:  # refused: it extends no session
                return
            for connection, touched_at, pings in promises:
                if connection.phase is Phase.OPEN:
                    connection.covered_at = max(connection.covered_at, touched_at)
                    self.release(connection)
                    if pings:
                        self.answer_pings(connection, pings)

        alive = [(one.session, one.epoch) for one, _, _ in promises if one.session]
        self._command_queue.add(commands.keep_alive(alive), Slot(None, 0, self.now, finish=keep))

    def release(self, connection: Connection) -> None:
        """Try again to send the held replies of a connection, because `covered_at` has advanced or a gate is open."""
        if self.held.pop(connection.id, None) is not None:
            self._speaking.append(connection)

    def open_gates(self, stable: int) -> None:
        """Send the output that has waited for this stable index."""
        for connection in self.gates.open(stable):
            self.release(connection)
            self.close_if_finished(connection)

    def next_deadline(self) -> float:
        deadline = inf if self._has_leader else self._unconfirmed_at  # heartbeats and requests cause enough turns
        if self._touched and self._has_leader:
            deadline = self.now if self._is_flush_urgent else self._flush_at
        if not self._strangers:
            return deadline
        first = next(iter(self._strangers.values()))
        return min(deadline, first.opened_at + self._config.handshake_deadline)

    # -- replies

    def say(self, connection: Connection, data: bytes) -> None:
        if self.held and connection.id in self.held:
            connection.owe(len(data))
            connection.held_bytes += len(data)
            self.held_bytes += len(data)
        elif len(data) > SMALL_BYTES:
            connection.owe(len(data))
        connection.out.append(data)
        connection.sent += 1
        if not connection.is_speaking:
            connection.is_speaking = True
            self._speaking.append(connection)

    def answer_pings(self, connection: Connection, count: int) -> None:
        """Reply to pings. The replies pass closed gates, so that a client that waits for the chain stays connected."""
        if connection not in self.gates.closed:
            self.say(connection, reply_encoding.ok(PING_XID, self._machine.applied_index) * count)
            return
        # Zxid 0: after a higher one, a client that reconnects would not ask for the events behind the gates.
        self.say(connection, reply_encoding.ok(PING_XID, 0) * count)
        self.gates.pass_last_output(connection)
        self.release(connection)

    def _notify(self, connection_id: int, event_type: int, path: str, zxid: int, acl: Acl) -> None:
        """Send a watch event to a client, unless it may not read the znode (CVE-2024-23944)."""
        connection = self.table.get(connection_id)  # type: ignore[call-overload]
        if connection is None:
            return
        if permits(acl, READ, connection.identities):
            self.events += 1
            if self.events <= MAX_EVENTS:
                policies = self._machine.tree.policies
                if policies is not None and policies.is_in_chain(path):
                    self.gates.close(connection, zxid)
                self.say(connection, reply_encoding.notification(zxid, event_type, path))
            else:
                self.close_at_limit(connection, f"too many watch events at once: MAX_EVENTS = {MAX_EVENTS}")
        elif self.withheld < MAX_WITHHELD:
            self.withheld += 1
        else:
            self.close_at_limit(connection, f"it watches znodes that it may not read: MAX_WITHHELD = {MAX_WITHHELD}")

    @property
    def has_more(self) -> bool:
        """Whether replies, connections to close, or watches to remove, are left after `take_replies`."""
        return bool(self._speaking or self._closing or self._watches.dropped)

    def take_replies(self) -> Replies:
        """Return one chunk for each connection that may receive data now. The others are held (`held`).

        If more than `MAX_CHUNKS` connections have output, as after a change that thousands of clients watch, the rest
        follows in the next turn.
        """
        now = self.now
        self.gates.turn += 1
        if self._watches.dropped:
            self._watches.drop_some()
        if not (self._speaking or self._closing or self._reading):
            return _NO_REPLIES
        speaking, self._speaking = self._speaking, []
        if len(speaking) > MAX_CHUNKS:
            speaking, self._speaking = speaking[:MAX_CHUNKS], speaking
            del self._speaking[:MAX_CHUNKS]
        chunks: list[tuple[ConnectionId, bytes]] = []
        full: list[ConnectionId] = []
        replies = Replies(chunks, [], full)
        gated = self.gates.closed
        for connection in speaking:
            is_recent = now - connection.covered_at <= connection.patience  # nearly always; saves the call
            if not (is_recent or connection.is_covered(now) or connection.phase is Phase.CLOSING):
                self._is_flush_urgent |= connection.is_touched
                self._hold(connection)
            elif gated and connection in gated:
                self._send_until_gate(connection, replies)
            else:
                chunks.append((connection.id, b"".join(connection.out)))
                connection.out.clear()
                connection.is_speaking = False
                if connection.is_full:
                    full.append(connection.id)
        while self._closing and len(replies.closing) < MAX_CHUNKS:
            connection, was_held = self._closing[0]
            if connection.is_speaking and not was_held:
                break  # it receives its last replies first
            self._closing.popleft()
            replies.closing.append(connection.id)
        if self._reading:
            replies.reading, self._reading = self._reading, {}
        return replies

    def _send_until_gate(self, connection: Connection, replies: Replies) -> None:
        output = self.gates.take_output(connection)
        self._hold(connection)
        if output:
            replies.chunks.append((connection.id, output))
            # Watch events may close one gate after the other. The client's requests must not wait for the last gate.
            if connection.is_full and connection.held_bytes <= MAX_LARGE_BYTES:
                replies.full.append(connection.id)

    def _hold(self, connection: Connection) -> None:
        self.held[connection.id] = connection
        connection.held_bytes = size = sum(map(len, connection.out))
        connection.owe(max(0, size - connection.large_bytes))  # the large answers among them are counted already
        self.held_bytes += size


def _identity_of_socket(connection: Connection) -> Identity | None:
    """Return the identity that a new connection has without a request: by the operator socket, or by a certificate."""
    if connection.is_operator:
        return SUPER
    return ("x509", connection.subject) if connection.subject else None
