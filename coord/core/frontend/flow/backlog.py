"""Requests that wait for a later turn: the order in which they are served, and the limit for their memory.

Connections with few unread bytes are served first, so a flood on many connections delays the short request of another
client by one slice, and not by one slice for each of these connections.

If the waiting or incomplete requests of all connections, together with the held output, take more memory than
`limits.max_waiting_bytes`, the connections that take the most memory are closed.
"""

from collections import deque
from typing import Annotated, Final

from coord.core.frontend.connection import SMALL_BYTES, Connection, Pause, Phase, Served, Steps
from coord.core.frontend.connections import Connections
from coord.core.frontend.flow.output import ClientOutput
from coord.core.limits import Limit

SLICE_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 2048
"""Bytes of requests after which the time budget is checked. It is also checked after each expensive request."""

RETRY_PAUSE: Final = 0.05
"""Seconds after which postponed requests are tried again."""

_DECODED_FACTOR: Final = 7
"""Memory of a decoded request with many short strings, as a multiple of the length of its frame (measured)."""


class Backlog:
    """The connections that have requests to serve, and the memory of all waiting requests."""

    def __init__(self, connections: Connections, output: ClientOutput, max_bytes: int) -> None:
        self._connections = connections
        self._output = output
        self._max_bytes = max_bytes
        self.short: deque[Connection] = deque()
        """Connections with at most one slice of requests. They are served in this order when a turn has time."""
        self.long: deque[Connection] = deque()
        """Connections with more requests, or with a request that is served in steps. They are served in rotation."""
        self.postponed: list[Connection] = []
        """Connections whose next request waits until the `RequestListener` has room. They are scheduled again at
        `retry_at`, in this order."""
        self.retry_at = 0.0
        self._new_bytes = 0
        """Bytes that have begun to wait since the memory of all connections was last added up. That sum visits each
        connection, so it is repeated only after a quarter of the limit has arrived."""

    @property
    def has_work(self) -> bool:
        """Whether any connection is scheduled."""
        return bool(self.short or self.long)

    def resume(self, connection: Connection, reason: Pause) -> None:
        """End one pause of a connection. Its requests are served in this turn or later, unless it has other pauses."""
        connection.pauses.discard(reason)
        self.schedule(connection)

    def schedule(self, connection: Connection, queue: deque[Connection] | None = None) -> None:
        """Put a connection at the end of a queue if it has unread bytes and no pause. By default, the number of these
        bytes chooses the queue."""
        inbox = connection.inbox
        if inbox.unread and not inbox.is_scheduled and not connection.pauses:
            inbox.is_scheduled = True
            if queue is None:
                queue = self.short if len(inbox.unread) <= SLICE_BYTES else self.long
            queue.append(connection)

    def postpone(self, connection: Connection, now: float) -> Served:
        """Leave the current request of a connection and all its later requests unserved until `retry_at`."""
        if not self.postponed:
            self.retry_at = now + RETRY_PAUSE
        self.postponed.append(connection)
        connection.pause(Pause.LISTENER_FULL)
        return Served.BLOCKED

    def retry_postponed(self, now: float) -> None:
        """Schedule the postponed connections again, if their pause is over.

        All of them enter `short`, and so keep their order. Otherwise the connections with few requests could fill the
        listener on every retry, and starve the others.
        """
        if now >= self.retry_at:
            for connection in self.postponed:
                connection.pauses.discard(Pause.LISTENER_FULL)
                self.schedule(connection, self.short)
            self.postponed.clear()

    def serve_in_steps(self, connection: Connection, steps: Steps, size: int) -> None:
        """Serve a request of `size` bytes over as many turns as it needs. The connection's next request waits."""
        connection.queue.weight = _DECODED_FACTOR * size
        self.count(connection.queue.weight)
        self.continue_later(connection, steps)

    def continue_later(self, connection: Connection, steps: Steps) -> None:
        """Schedule the remaining steps of a request, unless its connection was closed."""
        if connection.phase is Phase.CLOSING:
            return
        inbox = connection.inbox
        assert inbox.steps in (None, steps), "a connection has at most one request that is served in steps"
        assert not inbox.is_scheduled, "a connection is scheduled at most once"
        connection.pause(Pause.IN_STEPS)
        inbox.steps = steps
        inbox.is_scheduled = True
        self.long.append(connection)

    def count_held_output(self) -> None:
        """Count the output that was held since the last call."""
        self.count(self._output.held_bytes)
        self._output.held_bytes = 0

    def count(self, size: int) -> None:
        """Count bytes that begin to wait, and enforce the limit. This may close any connection."""
        self._new_bytes += size
        if self._new_bytes > self._max_bytes // 4:
            self._new_bytes = 0
            self._close_largest()

    def _close_largest(self) -> None:
        """Close the connections with the most waiting bytes until the total is within the limit."""
        total = 0
        candidates = []
        for connection in self._connections.table.values():
            size = len(connection.inbox.unread) + connection.queue.weight
            if connection.id in self._output.held:
                size += connection.outbox.held_bytes
            total += size
            if size > SMALL_BYTES:
                candidates.append((size, connection.id, connection))
        if total <= self._max_bytes:
            return

        for size, _, connection in sorted(candidates, reverse=True):
            self._connections.close_at_limit(connection, f"limits.max_waiting_bytes = {self._max_bytes}")
            total -= size
            if total <= self._max_bytes:
                break
