"""Collects the replies and watch events of each connection, and gives them to the hub at the end of the turn.

The output of a connection is *held* instead of sent in two cases:

* The log has not recorded a recent heartbeat of the client (`coord.core.frontend.sessions.keep_alives`).
* The output is behind a closed gate (`coord.core.frontend.subtrees.gates`).
"""

from collections import deque
from typing import Annotated, Final, NamedTuple

from coord.core.frontend.connection import MAX_LARGE_BYTES, SMALL_BYTES, Connection, Pause, Phase
from coord.core.frontend.inputs import NO_REPLIES, ConnectionId, Replies
from coord.core.frontend.subtrees.gates import Gates
from coord.core.frontend.turn.clock import TurnClock
from coord.core.limits import Limit

MAX_CHUNKS: Final[Annotated[int, Limit(smallest=1)]] = 300
"""Limit for the connections that receive data in one turn, and for the connections that are closed in one turn. Each
connection needs a system call of up to 20 µs."""


class _Closing(NamedTuple):
    """A closed connection that the hub has not been told to close yet."""

    connection: Connection
    was_held: bool
    """Whether the connection's output was held when it was closed. Such output is never sent."""


class ClientOutput:
    """The output of all connections."""

    def __init__(self, clock: TurnClock, gates: Gates) -> None:
        self._clock = clock
        self.gates = gates
        self._ready: list[Connection] = []
        """Connections with output that the next call of `take_replies` tries to send."""
        self.held: dict[ConnectionId, Connection] = {}
        """Connections with output that may not be sent at present."""
        self.held_bytes = 0
        """Bytes that were held since `Backlog` last counted them."""
        self.needs_keep_alive = False
        """Whether held output waits for a keep-alive command that is not proposed yet."""
        self._closing: deque[_Closing] = deque()
        self._reading: dict[ConnectionId, bool] = {}
        """Connections from which the hub must start (True) or stop (False) reading at the end of this turn."""

    def enqueue(self, connection: Connection, data: bytes) -> None:
        """Add complete frames to the output of a connection."""
        outbox = connection.outbox

        # Held output always counts towards the connection's limit. Other output counts only if it is large.
        if self.held and connection.id in self.held:
            connection.count_unsent(len(data))
            outbox.held_bytes += len(data)
            self.held_bytes += len(data)
        elif len(data) > SMALL_BYTES:
            connection.count_unsent(len(data))

        outbox.frames.append(data)
        outbox.sent += 1
        if not outbox.is_listed:
            outbox.is_listed = True
            self._ready.append(connection)

    def release_held(self, connection: Connection) -> None:
        """Try again to send a connection's held output, because a heartbeat was confirmed or a gate has opened."""
        if self.held.pop(connection.id, None) is not None:
            self._ready.append(connection)

    def set_reading(self, connection: Connection, *, may_read: bool) -> None:
        """Tell the hub at the end of this turn to start or to stop reading from the connection's socket."""
        if connection.inbox.is_stopped == may_read:
            connection.inbox.is_stopped = not may_read
            self._reading[connection.id] = may_read

    def close(self, connection: Connection) -> None:
        """Tell the hub to close a connection after it has sent the output that is not held."""
        self._closing.append(_Closing(connection, was_held=connection.id in self.held))

    def forget(self, connection: Connection) -> None:
        """Stop holding the output of a closed connection."""
        self.gates.drop_output(connection)
        self.held.pop(connection.id, None)

    def has_more(self) -> bool:
        """Return whether output can be sent, or connections can be closed, in another turn."""
        return bool(self._ready or self._closing or (self.gates.closed and self.gates.may_open))

    def take_replies(self) -> Replies:
        """Return one chunk for each connection that may receive data now, and hold the output of the other connections.

        If more than `MAX_CHUNKS` connections have output, as after a change that thousands of clients watch, the rest
        follows in the next turn.
        """
        self.gates.turn += 1
        if not (self._ready or self._closing or self._reading):
            return NO_REPLIES

        ready = self._ready
        self._ready = self._ready[MAX_CHUNKS:]
        del ready[MAX_CHUNKS:]

        replies = Replies([])
        now = self._clock.now
        gated = self.gates.closed
        for connection in ready:
            if not connection.may_reply(now) and connection.phase is not Phase.CLOSING:
                # The session may have expired. Hold the output until the log confirms a heartbeat.
                self.needs_keep_alive |= connection.liveness.is_in_next_keep_alive
                self._hold(connection)
            elif gated and connection in gated:
                self._send_until_gate(connection, replies)
            else:
                outbox = connection.outbox
                replies.chunks.append((connection.id, b"".join(outbox.frames)))
                outbox.frames.clear()
                outbox.is_listed = False
                if connection.pauses and Pause.OUTPUT_FULL in connection.pauses:
                    replies.full.append(connection.id)

        if self._closing:
            self._take_closing(replies)
        if self._reading:
            replies.reading = self._reading
            self._reading = {}
        return replies

    def _take_closing(self, replies: Replies) -> None:
        while self._closing and len(replies.closing) < MAX_CHUNKS:
            connection, was_held = self._closing[0]
            if connection.outbox.is_listed and not was_held:
                break  # the client receives its last replies first
            self._closing.popleft()
            replies.closing.append(connection.id)

    def _send_until_gate(self, connection: Connection, replies: Replies) -> None:
        """Add the output before a connection's first closed gate to `replies`, and hold the rest."""
        output = self.gates.take_output(connection)
        self._hold(connection)
        if output:
            replies.chunks.append((connection.id, output))
            # Watch events may close one gate after the other. The client's requests must not wait for the last gate.
            if Pause.OUTPUT_FULL in connection.pauses and connection.outbox.held_bytes <= MAX_LARGE_BYTES:
                replies.full.append(connection.id)

    def _hold(self, connection: Connection) -> None:
        """Keep a connection's output back until `release_held` is called, and count it towards the memory limits."""
        outbox = connection.outbox
        self.held[connection.id] = connection
        outbox.held_bytes = size = sum(map(len, outbox.frames))
        connection.count_unsent(max(0, size - outbox.large_bytes))  # the large replies are counted already
        self.held_bytes += size
