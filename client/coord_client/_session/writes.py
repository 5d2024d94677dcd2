"""Keeps the writes of a session in order across its connections, and gives each write its one outcome. No I/O.

`coord_protocol.numbering` describes the protocol. A write changes its `RequestState` in these ways:

    WAITING    → ANSWERED   the server has answered
    WAITING    → UNSENT     the caller has stopped waiting, or its grant or session has ended, before it was sent
    WAITING    → RECALLING  the write was sent, and the connection has ended
    WAITING    → LOST       the same, but the server remembers no outcomes: it is a ZooKeeper, or has no quorum
    RECALLING  → ANSWERED   the next server has the outcome
    RECALLING  → WAITING    the write was not applied, and never will be; it is sent again, before all later writes
    RECALLING  → LOST       the session has ended

A write that was never sent continues in the next session, unless it is bound to its own session (`Request.is_bound`).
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
        """The numbered writes in the order of their numbers, from the oldest write that had no outcome."""
        self._pending_bytes = 0
        self._unacknowledged_bytes = 0
        """Memory of the outcomes that the client has, and that the servers still remember."""

    def assign(self, request: Request, connection: int) -> WriteNumber | None:
        """Return the number with which a write is sent now. Return None if the write must wait for earlier replies."""
        if request.number is not None:
            return request.number._replace(is_sent_again=True)
        acknowledged = self._oldest_pending()
        if len(self._pending) >= MAX_PENDING_WRITES or self._pending_bytes >= MAX_PENDING_BYTES:
            return None
        request.number = WriteNumber(self._next, acknowledged, connection, is_sent_again=False)
        self._next += 1
        self._pending.append(request)
        self._pending_bytes += request.size
        self._unacknowledged_bytes = 0
        return request.number

    def new_recall(self) -> Request:
        """Return the request for the outcomes that the client lacks. It also acknowledges the other outcomes."""
        request = Request(OpCode.RECALL, RecallRequest(self._oldest_pending()).encode())
        self._unacknowledged_bytes = 0
        return request

    def should_acknowledge(self) -> bool:
        """Return whether the unacknowledged outcomes are too large to wait for the client's next write."""
        self._oldest_pending()
        return self._unacknowledged_bytes > SMALL_OUTCOMES_BYTES

    def _oldest_pending(self) -> int:
        """Drop the oldest writes that have outcomes. Return the number below which all writes have outcomes."""
        pending = self._pending
        while pending and pending[0].has_outcome:
            request = pending.popleft()
            self._pending_bytes -= request.size
            self._unacknowledged_bytes += OUTCOME_BYTES + len(request.frame)
        return self._next - len(pending)


class HeldWrites:
    """The writes that wait for the session's next connection, in the order of their calls."""

    def __init__(self) -> None:
        self._requests: dict[Request, None] = {}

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
        outcomes = {each.number: each for each in RecallResponse.decode(recall.frame, ANSWER_OFFSET).outcomes}
        for request in list(self._requests):
            if request.number is not None and (outcome := outcomes.get(request.number.number)) is not None:
                header = REPLY_HEADER.pack(request.xid, outcome.zxid, outcome.err)
                request.on_answer(outcome.zxid, outcome.err, header + (outcome.body or b""))
                del self._requests[request]
            else:
                request.state = RequestState.WAITING

    def take_all(self) -> list[Request]:
        """Remove and return the writes for a new connection."""
        assert not self.needs_recall, "a write is sent again only if the log has not applied it"
        requests, self._requests = list(self._requests), {}
        return requests

    def on_expired(self, new_error: Callable[[], CoordError], *, is_reset: bool) -> None:
        """End the writes that cannot continue in the next session. `is_reset`: the cluster was restored or replaced."""
        ends_all = is_reset
        for request in list(self._requests):
            is_sent = request.number is not None
            if ends_all or is_sent or request.is_bound or request.is_withdrawn:
                request.state = RequestState.LOST if is_sent else RequestState.UNSENT
                request.failure = new_error()
                request.failure.definite = not is_sent
                del self._requests[request]
            # A later write must not take effect without this write, unless the caller has given up this write.
            ends_all |= is_sent and not request.is_abandoned
