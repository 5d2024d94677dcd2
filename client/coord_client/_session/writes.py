"""Keeps the writes of a session in order across its connections, so that each takes effect exactly once. No I/O.

`coord_protocol.numbering` describes the protocol. A write changes its `RequestState` in these ways:

    WAITING    → ANSWERED   the server has answered
    WAITING    → UNSENT     the caller has stopped waiting, or its grant or session has ended, before it was sent
    WAITING    → RECALLING  the write was sent, and the connection has ended
    WAITING    → LOST       the same, but the server remembers no outcomes: it is a ZooKeeper, or has no quorum
    RECALLING  → ANSWERED   the next server has the outcome
    RECALLING  → WAITING    the write was not applied, and never will be; it is sent again, before all later writes
    RECALLING  → LOST       the session has ended

A write that was never sent continues in the next session, unless `Request.is_session_bound` is set.
"""

from collections import deque
from collections.abc import Callable

from coord_client._session.request import ANSWER_OFFSET, Request, RequestState
from coord_protocol.errors import CoordError
from coord_protocol.frames import REPLY_HEADER
from coord_protocol.numbering import (
    MAX_PENDING_BYTES,
    MAX_PENDING_WRITES,
    OUTCOME_BYTES,
    SMALL_OUTCOMES_BYTES,
    RecallRequest,
    RecallResponse,
    WriteNumber,
)
from coord_protocol.requests import OpCode


class WriteNumbers:
    """Numbers the writes, and limits how many of them have no outcome."""

    def __init__(self) -> None:
        self._next = 1
        self._pending: deque[Request] = deque()
        """The numbered writes in ascending order, beginning with the oldest write that may still lack an outcome."""
        self._pending_bytes = 0
        self._unacknowledged_bytes = 0
        """Size of the outcomes that the client has received, and that the servers still keep in memory."""

    def assign(self, request: Request, connection: int) -> WriteNumber | None:
        """Return the number with which a write is sent now. Return None if the write must wait for earlier replies."""
        if request.number is not None:
            return request.number._replace(is_sent_again=True)

        self._drop_finished()
        if len(self._pending) >= MAX_PENDING_WRITES or self._pending_bytes >= MAX_PENDING_BYTES:
            return None

        oldest_pending = self._next - len(self._pending)
        request.number = WriteNumber(self._next, oldest_pending, connection, is_sent_again=False)
        self._next += 1
        self._pending.append(request)
        self._pending_bytes += request.size
        self._unacknowledged_bytes = 0  # this write acknowledges all outcomes before `oldest_pending`
        return request.number

    def new_recall(self) -> Request:
        """Return the request for the outcomes that the client lacks. It also acknowledges the other outcomes."""
        self._drop_finished()
        oldest_pending = self._next - len(self._pending)
        request = Request(OpCode.RECALL, RecallRequest(oldest_pending).encode())
        self._unacknowledged_bytes = 0
        return request

    def should_acknowledge(self) -> bool:
        """Return whether the unacknowledged outcomes are too large to wait for the client's next write."""
        self._drop_finished()
        return self._unacknowledged_bytes > SMALL_OUTCOMES_BYTES

    def _drop_finished(self) -> None:
        """Drop the writes before the oldest write that has no outcome."""
        pending = self._pending
        while pending and pending[0].has_outcome:
            request = pending.popleft()
            self._pending_bytes -= request.size
            self._unacknowledged_bytes += OUTCOME_BYTES + len(request.frame)


class HeldWrites:
    """The writes that wait for the session's next connection, in the order of their calls."""

    def __init__(self) -> None:
        self._requests: dict[Request, None] = {}

    @property
    def is_empty(self) -> bool:
        return not self._requests

    @property
    def needs_recall(self) -> bool:
        """Whether the next connection must begin with a recall."""
        return any(request.state is RequestState.RECALLING for request in self._requests)

    def add(self, request: Request) -> None:
        """Hold a new write, or a write of a connection that has ended. A lost write without a number stays lost."""
        if request.state is RequestState.LOST and request.number is not None:
            request.state = RequestState.RECALLING
        elif request.state is RequestState.UNSENT:
            request.state = RequestState.WAITING
        if not request.has_outcome:
            self._requests[request] = None

    def abandon(self, request: Request) -> None:
        """Never send a write, because its caller has stopped waiting. A write that was sent still gets its outcome."""
        request.is_abandoned = True
        if request in self._requests and request.state is RequestState.WAITING:
            del self._requests[request]
            request.state = RequestState.UNSENT

    def on_recalled(self, recall: Request) -> None:
        """Answer the writes that the log has applied. Raises `MarshallingError`."""
        response = RecallResponse.decode(recall.frame, ANSWER_OFFSET)
        outcomes = {outcome.number: outcome for outcome in response.outcomes}
        for request in list(self._requests):
            if request.number is None or request.number.number not in outcomes:
                request.state = RequestState.WAITING  # it was not applied, so it is safe to send
                continue

            outcome = outcomes[request.number.number]
            header = REPLY_HEADER.pack(request.xid, outcome.zxid, outcome.err)
            request.on_answer(outcome.zxid, outcome.err, header + (outcome.body or b""))
            del self._requests[request]

    def take_all(self) -> list[Request]:
        """Remove and return the writes for a new connection."""
        assert not self.needs_recall, "a write is sent again only if the log has not applied it"
        requests = list(self._requests)
        self._requests = {}
        return requests

    def on_expired(self, new_error: Callable[[], CoordError], *, is_reset: bool) -> None:
        """End the writes that cannot continue in the next session. `is_reset`: the cluster was restored or replaced."""
        ends_all_remaining = is_reset
        for request in list(self._requests):
            is_sent = request.number is not None
            if ends_all_remaining or is_sent or request.is_session_bound or request.is_withdrawn:
                request.state = RequestState.LOST if is_sent else RequestState.UNSENT
                request.failure = new_error()
                request.failure.definite = not is_sent
                del self._requests[request]

            # A later write must not take effect without this write, unless the caller has given up this write.
            if is_sent and not request.is_abandoned:
                ends_all_remaining = True
