"""Splits the bytes from clients into frames, and serves them in order, within the time budget of a turn.

Bytes that cannot be served yet stay in the connection's `ClientInbox`, for one of these reasons:

* The rest of the frame has not arrived.
* The connection is paused: see `Pause`.
* The turn's budget is spent. The connection is then scheduled in the `Backlog`.

Scheduled connections are served in rotation, each for one slice, so a client whose short requests are expensive to
serve delays no heartbeat, and delays other clients by at most one slice.

While more than `MAX_UNREAD_BYTES` of a connection's requests wait, the hub reads nothing from its socket.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Annotated, Final

from coord.core.frontend.connection import Connection, Pause, Phase, Served, Steps
from coord.core.frontend.connections import Connections
from coord.core.frontend.dispatcher import Dispatcher
from coord.core.frontend.events import ClientEvent, FrameTooLong
from coord.core.frontend.flow.backlog import SLICE_BYTES, Backlog
from coord.core.frontend.flow.output import ClientOutput
from coord.core.frontend.inputs import Received
from coord.core.frontend.sessions.keep_alives import KeepAlives
from coord.core.frontend.turn.budget import Budget
from coord.core.limits import Limit
from coord_protocol.frames import LENGTH, PING_XID, REQUEST_HEADER, frame
from coord_protocol.numbering import TRAILER
from coord_protocol.requests import OpCode

MAX_UNREAD_BYTES: Final[Annotated[int, Limit(is_scaled=True, smallest=1)]] = 256 * 1024
"""Bytes of one client's requests that may wait in its inbox: four reads from its socket. The rest stays in the
socket."""

MAX_OVERTAKEN: Final = 128
"""Number of unread requests that a ping can overtake. Searching that far costs as much as a few reads from a socket."""

_PING: Final = frame(REQUEST_HEADER.pack(PING_XID, OpCode.PING))

# Python binds the method of an imported object anew for each call. For the length and the header of a request together,
# that takes 7 % of the time that the replica needs for a pipelined read (measured).
_unpack_length = LENGTH.unpack_from


class Intake:
    """Decides when each frame of each connection is given to the dispatcher."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        connections: Connections,
        output: ClientOutput,
        backlog: Backlog,
        keep_alives: KeepAlives,
        budget: Budget,
        max_frame_bytes: int,
        on_event: Callable[[ClientEvent], None],
    ) -> None:
        self._dispatcher = dispatcher
        self._connections = connections
        self._output = output
        self._backlog = backlog
        self._keep_alives = keep_alives
        self._budget = budget
        self._max_frame_bytes = max_frame_bytes
        self._on_event = on_event
        self._served_bytes = 0
        """Bytes of requests, of all connections, that were served since the budget was last checked."""
        self.is_spent = False
        """Whether this turn serves no more requests, except pings. The frontend sets it when a turn begins."""

    def receive(self, item: Received) -> None:
        """Serve the requests in bytes from a client, or keep them for later."""
        connection = self._connections.table.get(item.connection)
        data = item.data

        if connection is None:
            return
        if connection.inbox.unread or connection.pauses or self._backlog.short or self.is_spent:
            self._add_to_inbox(connection, data)
            return

        # Anything other than exactly one short frame takes the general path.
        size = len(data)
        if size > SLICE_BYTES or size < 4 or _unpack_length(data)[0] != size - 4 or size > self._max_frame_bytes:
            if size > SLICE_BYTES and self._backlog.long:
                self._add_to_inbox(connection, data)
            else:
                self._serve_frames(connection, data)
            return

        # Nearly always, the bytes are one short request. `_serve_frames` would do the same, but would add 0.4 µs to the
        # 12 µs that such a read costs a server.
        try:
            served = self._dispatcher.serve(connection, data[4:])
        except Exception as error:  # a defect in one handler must not stop the server
            self._connections.close_failed(connection, error)
            return

        self._served_bytes += size
        if served is Served.BLOCKED:
            connection.inbox.unread += data
            self._backlog.count(size)
        if served is Served.SLOW or self._served_bytes > SLICE_BYTES:
            self._check_budget()

    def on_drained(self, connection: Connection) -> None:
        """Serve a connection again, because its client has read all its output."""
        connection.outbox.large_bytes = 0
        self._backlog.resume(connection, Pause.OUTPUT_FULL)

    def serve_scheduled(self) -> None:
        """Serve the scheduled connections, each for one slice, until none is left or the budget is spent. At least one
        connection of each queue is served."""
        self._serve_in_rotation(self._backlog.short)
        self._serve_in_rotation(self._backlog.long)

    def _serve_in_rotation(self, scheduled: deque[Connection]) -> None:
        while scheduled:
            connection = scheduled.popleft()
            inbox = connection.inbox
            assert inbox.is_scheduled, "a connection is scheduled at most once"
            inbox.is_scheduled = False
            if inbox.steps is not None:
                self._take_steps(connection, inbox.steps)
            elif not connection.pauses:
                self._serve_unread(connection)
            else:
                continue
            if self.is_spent or self._budget.is_spent:
                break

    def _take_steps(self, connection: Connection, steps: Steps) -> None:
        """Continue a request that is served in steps, until it finishes, has to wait, or has spent the turn's
        budget."""
        try:
            for wait in steps:
                if wait is not None:
                    wait(partial(self._backlog.continue_later, connection, steps))
                    return
                if self._budget.is_spent:
                    self._backlog.continue_later(connection, steps)
                    return
        except Exception as error:  # a defect in one handler must not stop the server
            self._connections.close_failed(connection, error)
            return

        connection.inbox.steps = None
        # The command of a long multi may still wait for its admission, and counts until it is applied.
        connection.queue.weight = sum(slot.weight for slot in connection.queue.pending)
        self._backlog.resume(connection, Pause.IN_STEPS)

    def _add_to_inbox(self, connection: Connection, data: bytes) -> None:
        """Append bytes to a connection's inbox, and serve or schedule its requests if a frame is now complete.

        On an open connection, a ping among the bytes may overtake up to `MAX_OVERTAKEN` waiting requests.
        """
        inbox = connection.inbox
        inbox.unread += data

        may_ping = connection.phase is Phase.OPEN and Pause.ENDING not in connection.pauses
        if may_ping and _PING in data and _remove_ping(inbox.unread):
            # A ping is cheap, and its reply keeps the client connected.
            self._dispatcher.serve(connection, _PING[LENGTH.size :])
            if data == _PING:
                return

        self._backlog.count(len(data))
        if connection.phase is Phase.CLOSING:  # the memory limit may have closed this connection
            return
        if connection.pauses:
            self._defer_requests(connection)
        elif len(inbox.unread) >= inbox.needed:
            if self._backlog.has_work or self.is_spent:
                self._defer_requests(connection)
            else:
                self._serve_unread(connection)

    def _defer_requests(self, connection: Connection) -> None:
        """Leave the unread requests of a connection for later. They already count as a heartbeat."""
        if connection.phase is Phase.OPEN:
            self._keep_alives.touch(connection)
        self._backlog.schedule(connection)
        self._limit_reading(connection)

    def _limit_reading(self, connection: Connection) -> None:
        """Read from a socket only while few of its requests wait. The rest of an incomplete frame is always read."""
        inbox = connection.inbox
        self._output.set_reading(connection, may_read=len(inbox.unread) <= max(MAX_UNREAD_BYTES, inbox.needed))

    def _check_budget(self) -> None:
        self._served_bytes = 0
        self.is_spent = self.is_spent or self._budget.is_spent

    def _serve_unread(self, connection: Connection) -> None:
        assert not connection.pauses, "no request of a paused connection is served"
        inbox = connection.inbox
        data = bytes(inbox.unread)
        inbox.unread.clear()
        inbox.needed = 0
        self._serve_frames(connection, data)
        if inbox.is_stopped:
            self._limit_reading(connection)

    def _fits_without_number(self, connection: Connection, length: int) -> bool:
        """Return whether a frame may be a numbered write of the largest size. Its number does not count for the limit,
        so that coord's client can write the same data as ZooKeeper's clients."""
        return connection.caller.has_extensions and 0 <= length <= self._max_frame_bytes + TRAILER.size

    def _serve_frames(self, connection: Connection, data: bytes) -> None:
        """Serve the complete frames in `data`, as far as the connection and the budget allow, and store the rest."""
        offset = 0
        size = len(data)
        needed: int | None = LENGTH.size  # length of the incomplete frame at `offset`; None if the loop stops early
        slice_end = SLICE_BYTES

        while offset + 4 <= size:
            # Find the end of the next frame.
            (length,) = _unpack_length(data, offset)
            if not 0 <= length <= self._max_frame_bytes and not self._fits_without_number(connection, length):
                self._on_event(FrameTooLong(connection.caller.address, length, self._max_frame_bytes))
                self._connections.close(connection)
                return
            end = offset + 4 + length
            if end > size:
                needed = 4 + length
                break

            # Serve the frame. A blocked request stays unread, so that it is served again.
            try:
                served = self._dispatcher.serve(connection, data[offset + 4 : end])
            except Exception as error:  # a defect in one handler must not stop the server
                self._connections.close_failed(connection, error)
                return
            if served is not Served.BLOCKED:
                offset = end

            # After each slice, stop if the budget is spent or other connections are waiting.
            if served is Served.SLOW or offset > slice_end:
                slice_end = offset + SLICE_BYTES
                self._check_budget()
                if self.is_spent or self._backlog.has_work:
                    needed = None
                    break
            if connection.pauses:
                needed = None
                break

        self._served_bytes += offset
        if self._served_bytes > SLICE_BYTES:
            self._check_budget()

        # Store the rest. If only the end of a slice stopped the loop, schedule the connection again.
        if offset < size and connection.phase is not Phase.CLOSING:
            connection.inbox.needed = needed or 0
            connection.inbox.unread += data[offset:]
            self._backlog.count(size - offset)
            if needed is None and not connection.pauses:
                self._defer_requests(connection)


def _remove_ping(unread: bytearray) -> bool:
    """Remove the first ping that has at most `MAX_OVERTAKEN` frames before it. Return whether there was such a ping."""
    offset = 0
    for _ in range(MAX_OVERTAKEN + 1):
        if offset + len(_PING) > len(unread):
            break
        if unread.startswith(_PING, offset):
            del unread[offset : offset + len(_PING)]
            return True
        offset += LENGTH.size + max(0, _unpack_length(unread, offset)[0])
    return False
