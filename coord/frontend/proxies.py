"""Connections whose sockets belong to another process of the server.

The process with the socket serves most requests itself. For the remaining requests, it opens a *proxy* of the client's
connection in this frontend, and passes these requests on as `Received` inputs. A proxy is an ordinary `Connection`, so
all rules for order and all limits apply to it. Its replies and its watches go to a `Sink` at once, in the order of the
log.
"""

from coord.frontend.clock import TurnClock
from coord.frontend.connection import ClientOutbox, Connection, Pause, Phase, Sink
from coord.frontend.connections import Connections
from coord.frontend.flow.backlog import Backlog
from coord.frontend.inputs import ConnectionId
from coord.frontend.request import Caller

__all__ = ["Proxies", "Sink"]


class Proxies:
    """Opens and controls proxies. Each method does nothing for a proxy that the frontend has closed."""

    def __init__(self, clock: TurnClock, connections: Connections, backlog: Backlog) -> None:
        self._clock = clock
        self._connections = connections
        self._backlog = backlog

    def open(self, caller: Caller, sink: Sink) -> None:
        """Open a proxy for a client whose handshake the other process has answered. The input `Closed` ends it."""
        phase = Phase.OPEN if caller.has_session else Phase.READ_ONLY
        self._connections.add(
            Connection(caller.connection, caller, self._clock.now, phase, outbox=ClientOutbox(sink=sink))
        )

    def update(self, caller: Caller) -> None:
        """Give a proxy the identities that a client has proved since the proxy was opened."""
        if (connection := self._connections.table.get(caller.connection)) is not None:
            connection.caller.identities, connection.caller.is_operator = caller.identities, caller.is_operator

    def is_busy(self, proxy: ConnectionId) -> bool:
        """Return whether a proxy has a request without a reply."""
        connection = self._connections.table.get(proxy)
        if connection is None:
            return False
        return bool(connection.queue.pending or connection.inbox.unread or connection.inbox.steps)

    def pause(self, proxy: ConnectionId) -> None:
        """Serve no further request of a proxy, because its sink is full."""
        if (connection := self._connections.table.get(proxy)) is not None:
            connection.pause(Pause.SINK_FULL)

    def resume(self, proxy: ConnectionId) -> None:
        """Undo `pause`."""
        if (connection := self._connections.table.get(proxy)) is not None:
            self._backlog.resume(connection, Pause.SINK_FULL)
