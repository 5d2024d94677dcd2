"""The table of this server's connections: it opens and closes them, and sends them their watch events.

Sessions are replicated (`coord.core.state.sessions.leases`). The state in this module is local: which clients are
connected to this server, with which session, and which znodes they watch.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple

from coord.core.frontend import reply_encoding
from coord.core.frontend.connection import Connection, HeldCommand, Pause, Phase, Slot
from coord.core.frontend.events import ClientEvent, LimitReached, LoginFailed, RequestFailed
from coord.core.frontend.flow.output import ClientOutput
from coord.core.frontend.inputs import ConnectionId
from coord.core.state.machine import Machine
from coord.core.state.znodes.acl import READ, Acl, permits
from coord.core.state.znodes.watches import Watches
from coord_protocol.records import EventType
from coord_protocol.requests import ConnectRequest

MAX_EVENTS = 400_000
"""Limit for the watch events that the server sends between two turns that serve requests: 0.7 s of work. One multi
causes an event for each operation and each watcher, which could take minutes. The clients of further events are
disconnected."""

MAX_WITHHELD = 250_000
"""Limit for the watch events that ACLs withhold between two turns that serve requests: 0.3 s of work. These events have
a limit of their own, so that clients that watch a subtree without permission cannot get its authorized watchers
disconnected."""

_WAKE_UPS = (EventType.HISTORY_GREW, EventType.ITEM_FREE)
"""Events that only tell a client to ask again. A client that an adoption has shut out gets them too, so that its next
request fails with `NoAuth`. Otherwise it would wait for ever, and its watch's position would pass changes."""


class Traffic(NamedTuple):
    """Numbers of frames that were exchanged with clients."""

    received: int = 0
    """Number of requests."""
    sent: int = 0
    """Number of replies and watch events."""


class PendingHandshake(NamedTuple):
    """A connection whose handshake is not answered yet."""

    connection: Connection
    request: ConnectRequest


class Connections:
    """All connections of one server, by id, by session, and by the state of their handshake. `forget` removes a
    connection from all these tables."""

    def __init__(
        self, machine: Machine, output: ClientOutput, max_watch_bytes: int, on_event: Callable[[ClientEvent], None]
    ) -> None:
        self._machine = machine
        self._output = output
        self._on_event = on_event
        self.table: dict[ConnectionId, Connection] = {}
        self.by_session: dict[int, Connection] = {}
        self.without_handshake: OrderedDict[ConnectionId, Connection] = OrderedDict()
        """Connections whose clients have not sent a handshake yet, and status-only connections; the oldest first."""
        self.attaching: dict[ConnectionId, float] = {}
        """Deadline of each handshake that is not answered yet (`coord.core.frontend.sessions.deadlines`)."""
        self.without_leader: dict[ConnectionId, PendingHandshake] = {}
        """Handshakes that wait until a leader is known. They leave no state behind if their clients disconnect."""
        self.accepting_read_only: dict[ConnectionId, PendingHandshake] = {}
        """Unanswered handshakes that accept read-only mode, including handshakes that were sent to a leader."""
        self.watches = Watches(self._send_event, max_watch_bytes)
        self.has_leader = False
        """Whether the server knows a leader."""
        self.is_removed = False
        """Whether the server knows that it was removed from the cluster. It then serves only its status."""
        self.sent_events = self.withheld_events = 0
        """Numbers of watch events since the last turn that could serve requests: see `MAX_EVENTS` and
        `MAX_WITHHELD`."""
        self._closed_traffic = Traffic()
        """Traffic of closed connections, and from before a reset of the connections' counters. Without it, the server's
        totals would decrease when a client leaves."""

    # Statistics

    def count_traffic(self) -> Traffic:
        """Return the traffic with the clients of this server since its start."""
        received = sum(connection.inbox.received for connection in self.table.values())
        sent = sum(connection.outbox.sent for connection in self.table.values())
        return Traffic(self._closed_traffic.received + received, self._closed_traffic.sent + sent)

    def reset_counters(self) -> None:
        """Reset the counters of all connections. The totals of `count_traffic` continue."""
        self._closed_traffic = self.count_traffic()
        for connection in self.table.values():
            connection.inbox.received = connection.outbox.sent = 0

    # Opening and closing

    def add(self, connection: Connection) -> None:
        """Add a new connection to the table."""
        assert connection.id not in self.table, "connection ids never repeat"
        self.table[connection.id] = connection
        self.without_handshake[connection.id] = connection

    def forget(self, connection_id: ConnectionId) -> None:
        """Remove a closed connection with its requests and watches. Its session continues."""
        connection = self.table.pop(connection_id, None)
        if connection is None:
            return

        # Discard the requests. Observers learn which commands never entered the log.
        connection.phase = Phase.CLOSING
        connection.pause(Pause.CLOSED)
        connection.inbox.steps = None
        connection.inbox.unread.clear()
        connection.queue.pending.clear()
        for held in (*connection.queue.waiting, *connection.queue.held):
            if isinstance(held, HeldCommand) and isinstance(held.receiver, Slot) and held.receiver.observer is not None:
                held.receiver.observer(None, 0)
        connection.queue.held.clear()
        connection.queue.waiting.clear()
        self._output.forget(connection)

        received, sent = self._closed_traffic
        self._closed_traffic = Traffic(received + connection.inbox.received, sent + connection.outbox.sent)

        self.without_handshake.pop(connection_id, None)
        self.attaching.pop(connection_id, None)
        self.without_leader.pop(connection_id, None)
        self.accepting_read_only.pop(connection_id, None)
        if self.by_session.get(connection.caller.session) is connection:
            del self.by_session[connection.caller.session]
        self.watches.drop(connection_id)

    def close(self, connection: Connection) -> None:
        """Send the remaining output of a connection, and then close the connection. No further request is served."""
        if connection.phase is not Phase.CLOSING:
            self._output.close(connection)
            self.forget(connection.id)

    def close_if_finished(self, connection: Connection) -> None:
        """Close a connection if its last request is answered, and none of its output is held or behind a gate."""
        is_answered = Pause.ENDING in connection.pauses and not connection.queue.pending
        if is_answered and connection.id not in self._output.held and connection not in self._output.gates.closed:
            self.close(connection)

    def close_at_limit(self, connection: Connection, limit: str) -> None:
        """Close a connection because of a limit. `limit` has the limit's name and value, for the server's log."""
        self._on_event(LimitReached(connection.caller.address, "disconnected", limit))
        self.close(connection)

    def report_failed_login(self, connection: Connection, scheme: str, reason: str) -> None:
        """Report for the server's log that a client has failed to prove an identity: see `LoginFailed`."""
        self._on_event(LoginFailed(connection.caller.address, scheme, reason))

    def close_failed(self, connection: Connection, error: Exception) -> None:
        """Close a connection because serving its request has raised an unexpected error."""
        self._on_event(RequestFailed(connection.caller.address, error))
        self.close(connection)

    def close_departed(self) -> None:
        """Close the connections whose sessions have ended or moved to another connection (`Machine.departed`)."""
        for session, _ in self._machine.departed:
            connection = self.by_session.get(session)
            if connection is not None:
                lease = self._machine.leases.session(session)
                if lease is None or lease.epoch > connection.caller.epoch:
                    self.close(connection)
        self._machine.departed.clear()

    def open_gates(self) -> None:
        """Release the output that has waited for the present stable index."""
        for connection in self._output.gates.open():
            self._output.release_held(connection)
            self.close_if_finished(connection)

    # Watch events

    def _send_event(self, connection_id: int, event_type: int, path: str, zxid: int, acl: Acl) -> None:
        """Send a watch event to a client, unless the client may not read the znode (CVE-2024-23944).

        Disconnects the client instead if the server has reached `MAX_EVENTS` or `MAX_WITHHELD`.
        """
        connection = self.table.get(connection_id)  # type: ignore[call-overload]  # `Watches` has plain ints
        if connection is None:
            return

        caller = connection.caller
        passes_boundary = caller.reaches(self._machine.znodes, path) or event_type in _WAKE_UPS
        if passes_boundary and permits(acl, READ, caller.identities):
            self.sent_events += 1
            if self.sent_events <= MAX_EVENTS:
                gates = self._output.gates
                if gate := gates.barrier.gate_for_event(path, zxid):
                    gates.close(connection, gate)
                self._output.enqueue(connection, reply_encoding.notification(zxid, event_type, path))
            else:
                self.close_at_limit(connection, f"too many watch events at once: MAX_EVENTS = {MAX_EVENTS}")
        elif self.withheld_events < MAX_WITHHELD:
            self.withheld_events += 1
        else:
            self.close_at_limit(connection, f"it watches znodes that it may not read: MAX_WITHHELD = {MAX_WITHHELD}")
