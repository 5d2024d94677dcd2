"""Split bytes from clients into frames and serve them in order, within the time budget of a turn.

Bytes that cannot be served yet stay in `Connection.unread`, for one of these reasons:

  incomplete frame        the rest of the frame has not arrived
  `is_halted`             the connection attaches or ends, the client must read its replies first, or the next request
                          must wait for earlier answers (`Requests`)
  end of the turn         the budget is spent; the connection is in `Connections.waiting`

Waiting connections are served in rotation, a slice each. A client that sends short requests that are expensive to serve
therefore delays neither heartbeats nor, by more than its slice, other clients.

While more than `MAX_UNREAD_BYTES` of a connection's requests wait, nothing is read from it. If the waiting or
incomplete requests of all connections, and the answers and events that may not be sent yet, take more than
`limits.max_waiting_bytes`, the connections with the most of them are closed.
"""

from collections.abc import Callable, Iterator
from typing import Final

from coord.frontend.budget import Budget
from coord.frontend.connection import SMALL_BYTES, Connection, Phase
from coord.frontend.connections import Connections
from coord.frontend.events import FrameTooLong
from coord.replica.events import Event
from coord_protocol.frames import LENGTH, PING_XID, REQUEST_HEADER, frame
from coord_protocol.requests import OpCode

MAX_UNREAD_BYTES: Final = 256 * 1024
"""Bytes of one client's requests that may wait here; the rest waits in its socket. Four times the size of one read."""

_SLICE_BYTES: Final = 2048
"""Bytes of requests after which the stopwatch is read. It is also read after each request that may have been
expensive."""

_DECODED: Final = 7
"""Memory of a decoded request with many short strings, as a multiple of its frame length (measured)."""

_unpack_length: Final = LENGTH.unpack_from

_PING: Final = frame(REQUEST_HEADER.pack(PING_XID, OpCode.PING))


class Intake:
    def __init__(
        self,
        connections: Connections,
        budget: Budget,
        serve: Callable[[Connection, bytes], bool],
        max_frame: int,
        max_waiting: int,
        on_event: Callable[[Event], None],
    ) -> None:
        """`serve` serves a frame and returns whether this may have been expensive. If the frame must wait, it sets
        `is_blocked` instead."""
        self._connections = connections
        self._waiting = connections.waiting
        self._budget = budget
        self._serve = serve
        self._max_frame = max_frame
        self._max_waiting = max_waiting
        self._served = 0
        """Bytes of requests of all connections that were served since the stopwatch was last read."""
        self._kept = 0
        """Bytes of requests that had to wait since `_limit_all` last checked all connections."""
        self._on_event = on_event
        self._is_spent = False
        """Whether the budget of this turn is spent. Requests that arrive now must wait."""

    def begin(self, is_held: bool) -> None:
        """Begin a turn. If `is_held`, a command is partly applied, and only pings are served."""
        self._is_spent = is_held
        if not is_held:
            self._connections.events = self._connections.withheld = 0
        if self._connections.held_bytes:
            self.count_kept(self._connections.held_bytes)
            self._connections.held_bytes = 0

    def receive(self, connection: Connection, data: bytes) -> None:
        """Handle bytes from a client. No bytes mean that the client has read everything that it was sent."""
        if connection.unread or connection.is_halted or self._waiting or self._is_spent:
            self._keep(connection, data)
            return
        size = len(data)
        if size > _SLICE_BYTES or size < 4 or _unpack_length(data)[0] != size - 4 or size > self._max_frame:
            self._serve_frames(connection, data)
            return
        # One short request, as nearly always. `_serve_frames` does the same, more slowly.
        try:
            is_expensive = self._serve(connection, data[4:])
        except Exception as error:  # must not stop the server
            self._connections.close_failed(connection, error)
            return
        self._served += size
        if is_expensive or self._served > _SLICE_BYTES:
            self._check_budget()
        if connection.is_blocked:
            connection.unread += data
            self.count_kept(size)

    def go_on(self) -> None:
        """Serve waiting connections, a slice each, until none is left or the budget is spent. At least one is
        served."""
        waiting = self._waiting
        while waiting:
            connection = waiting.popleft()
            assert connection.is_waiting, "a connection waits once"
            connection.is_waiting = False
            if connection.steps is not None:
                self._take_steps(connection, connection.steps)
            elif not connection.is_halted:
                self._serve_unread(connection)
            else:
                continue
            if self._is_spent or self._budget.is_spent:
                break

    def serve_in_steps(self, connection: Connection, steps: Iterator[None], size: int) -> None:
        """Serve a request of `size` bytes over as many turns as it needs. The connection's next request waits for
        it."""
        connection.queued_bytes = _DECODED * size
        self.count_kept(connection.queued_bytes)
        if connection.phase is not Phase.CLOSING:
            self._continue_later(connection, steps)

    def _continue_later(self, connection: Connection, steps: Iterator[None]) -> None:
        assert connection.steps in (None, steps), "a connection has one request at a time that is served in steps"
        assert not connection.is_waiting, "a connection waits once"
        connection.steps = steps
        connection.is_halted = connection.is_waiting = True
        self._waiting.append(connection)

    def _take_steps(self, connection: Connection, steps: Iterator[None]) -> None:
        try:
            for _ in steps:
                if self._budget.is_spent:
                    self._continue_later(connection, steps)
                    return
        except Exception as error:  # as in `_serve_frames`
            self._connections.close_failed(connection, error)
            return
        connection.steps = None
        connection.queued_bytes = 0
        self._connections.resume(connection)

    def _keep(self, connection: Connection, data: bytes) -> None:
        """Store bytes that cannot be served at once, or only together with earlier ones."""
        if not data:
            connection.is_full = False
            connection.large_bytes = 0
            self._connections.resume(connection)
            return
        unread = connection.unread
        is_open = connection.phase is Phase.OPEN
        if data == _PING and is_open and not unread and not connection.is_ending:
            self._serve(connection, data[LENGTH.size :])  # cheap, and keeps the client connected
            return
        unread += data
        self.count_kept(len(data))
        if connection.phase is Phase.CLOSING:
            return
        if connection.is_halted:
            if is_open:
                self._connections.touch(connection)
            self._limit(connection)
        elif len(unread) >= connection.needed:
            if self._waiting or self._is_spent:
                self._wait(connection)
            else:
                self._serve_unread(connection)

    def count_kept(self, size: int) -> None:
        """Count bytes of requests that wait, here or in `Connection.pending`, and enforce the limit."""
        self._kept += size
        if self._kept > self._max_waiting // 4:
            self._limit_all()

    def _wait(self, connection: Connection) -> None:
        """Put the connection on the list for a later turn."""
        if connection.phase is Phase.OPEN:
            self._connections.touch(connection)
        self._connections.resume(connection)
        self._limit(connection)

    def _limit(self, connection: Connection) -> None:
        """Stop reading from a client that has too many waiting requests. A frame that has begun may always be
        completed."""
        self._connections.read_on(connection, len(connection.unread) <= max(MAX_UNREAD_BYTES, connection.needed))

    def _limit_all(self) -> None:
        self._kept = 0
        total = 0
        holders = []
        for connection in self._connections.table.values():
            size = len(connection.unread) + connection.queued_bytes
            if connection.id in self._connections.held:
                size += connection.held_bytes
            total += size
            if size > SMALL_BYTES:
                holders.append((size, connection.id, connection))
        if total <= self._max_waiting:
            return
        for size, _, connection in sorted(holders, reverse=True):
            self._connections.close_at_limit(connection, f"limits.max_waiting_bytes = {self._max_waiting}")
            total -= size
            if total <= self._max_waiting:
                break

    def _check_budget(self) -> None:
        self._served = 0
        self._is_spent = self._is_spent or self._budget.is_spent

    def _serve_unread(self, connection: Connection) -> None:
        assert not connection.is_halted, "its next request may be served"
        data = bytes(connection.unread)
        connection.unread.clear()
        connection.needed = 0
        self._serve_frames(connection, data)
        if connection.is_stopped:
            self._limit(connection)

    def _serve_frames(self, connection: Connection, data: bytes) -> None:
        """Serve all complete frames, as far as the connection and the budget allow, and store the rest."""
        offset, size = 0, len(data)
        needed = LENGTH.size
        pause = _SLICE_BYTES
        while offset + 4 <= size:
            (length,) = _unpack_length(data, offset)
            if not 0 <= length <= self._max_frame:
                self._on_event(FrameTooLong(connection.address, length, self._max_frame))
                self._connections.close(connection)
                return
            end = offset + 4 + length
            if end > size:
                needed = 4 + length
                break
            try:
                is_expensive = self._serve(connection, data[offset + 4 : end])
            except Exception as error:  # must not stop the server
                self._connections.close_failed(connection, error)
                return
            if connection.is_halted:
                if is_expensive:  # its first step, or its answer, may have been expensive
                    self._check_budget()
                if not connection.is_blocked:
                    offset = end
                needed = 0
                break
            offset = end
            if is_expensive or offset > pause:
                pause = offset + _SLICE_BYTES
                self._check_budget()
                if self._is_spent or self._waiting:
                    needed = 0
                    break
        self._served += offset
        if self._served > _SLICE_BYTES:
            self._check_budget()
        if offset < size and connection.phase is not Phase.CLOSING:
            connection.needed = needed
            connection.unread += data[offset:]
            self.count_kept(size - offset)
            if not connection.is_halted and not needed:
                self._wait(connection)
