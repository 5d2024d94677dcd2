"""Pairs each request that changes something with its reply, for the audit log (`coord.server.logs.audit_log`).

The table of operations says which requests are audited. A request is reported when its reply is decided, not when the
reply is sent, so a client cannot hide a change by disconnecting.

No record is dropped here. Instead, the auditor is *full* while its requests and the unwritten records take too much
memory. Further audited requests then wait in the frontend's `Backlog`.
"""

from collections import OrderedDict, deque
from collections.abc import Iterator
from functools import partial
from itertools import count
from math import inf
from typing import Annotated, Final, NamedTuple

from coord.core.features.audit.records import AuditedRequest, records_of_request
from coord.core.frontend.connection import SLOT_BYTES
from coord.core.frontend.events import RequestFailed
from coord.core.frontend.operations import Operation
from coord.core.frontend.reply import Observer, RequestListener
from coord.core.frontend.request import Caller
from coord.core.limits import Limit
from coord.core.replica.context import ReplicaContext
from coord.core.replica.reporting.events import Audited
from coord.core.replica.subsystem import Subsystem
from coord_protocol.requests import OpCode

FULL_BYTES: Final[Annotated[int, Limit(is_scaled=True)]] = 16 * 1024 * 1024
"""Memory of the requests without a record, and of the unwritten records, above which the auditor is full. A record can
be longer than its request, so no record is made while the unwritten records alone exceed this limit."""

STEPWISE_BYTES: Final = 8192
"""A multi with more bytes than this is recorded in steps. A shorter multi takes up to 3 ms."""

SHORT_BYTES: Final = 1024
"""Length in bytes up to which a request is recorded at once, even if the turn's time is spent. This keeps the records
of common requests in order."""

UNDECIDED_TIMEOUT: Final = 30.0
"""Seconds after which a request without a reply is recorded with an unknown result. A request gets no reply if the
server installs a snapshot that contains its command. A later reply gets a second record."""

DISK_POLL: Final = 0.01
"""Seconds between two checks whether the disk has caught up."""


class _Undecided(NamedTuple):
    caller: Caller
    opcode: int
    frame: bytes
    received_at: float


class Auditor(RequestListener, Subsystem):
    """Emits the `Audited` events for each audited request."""

    is_urgent = True

    def __init__(self, context: ReplicaContext) -> None:
        self._clock = context.clock
        self._budget = context.budget
        self._machine = context.machine
        self._on_event = context.environment.on_event
        self._unwritten_bytes = context.environment.unwritten_audit_bytes
        self._numbers = count()
        self._undecided: OrderedDict[int, _Undecided] = OrderedDict()
        """Requests that wait for their replies, by their number, the oldest first."""
        self._unfinished: deque[Iterator[None]] = deque()
        """For each decided request whose records are not complete, the steps that make them."""
        self._held_bytes = 0
        """Memory of the requests in `_undecided` and `_unfinished`."""

    def is_full(self) -> bool:
        return self._held_bytes + self._unwritten_bytes() > FULL_BYTES

    # Records

    def on_request(self, caller: Caller, operation: Operation, frame: bytes) -> Observer | None:
        if not operation.is_audited:
            return None
        number = next(self._numbers)
        request = self._undecided[number] = _Undecided(caller, operation.opcode, frame, self._clock.now)
        self._held_bytes += _count_memory(frame)
        self.is_idle = False
        return partial(self._on_reply, number, request)

    def _on_reply(self, number: int, request: _Undecided, reply: bytes | None, zxid: int) -> None:
        """Record a request with its reply. `reply` is None if the request was discarded, which needs no record."""
        if self._undecided.pop(number, None) is None:  # the request was reported without its reply, and is held again
            self._held_bytes += _count_memory(request.frame)
            self.is_idle = False
        if reply is None:
            self._held_bytes -= _count_memory(request.frame)
        else:
            self._report(request, reply, zxid)

    def _report(self, request: _Undecided, reply: bytes | None, zxid: int) -> None:
        """Make the records of a request, now or in later turns. `reply` is None if the outcome is unknown."""
        caller = request.caller
        session = self._machine.leases.session(caller.session)
        identities = caller.identities
        name = "" if session is None else session.name
        if session is not None and session.epoch == caller.epoch:
            # The session is more recent than the caller, which lacks an `auth` that is applied after a disconnect.
            identities = session.identities

        audited = AuditedRequest(
            session=caller.session,
            session_name=name,
            address=caller.address,
            identities=identities,
            is_operator=caller.is_operator,
            opcode=request.opcode,
            frame=request.frame,
            reply=reply,
            zxid=zxid,
        )

        # Defer the records if they would take too long in this turn, or if the disk is behind.
        steps = self._record_in_steps(audited, self._clock.wall_ms)
        is_late = len(request.frame) > SHORT_BYTES and self._budget.is_overspent
        if is_late or _is_long_multi(request.opcode, request.frame) or self._unwritten_bytes() > FULL_BYTES:
            self._unfinished.append(steps)
        else:
            _run_all_steps(steps)

    def _record_in_steps(self, request: AuditedRequest, at_ms: int) -> Iterator[None]:
        try:
            for fields in records_of_request(request):
                if fields is not None:
                    self._on_event(Audited(at_ms, fields))
                yield
        except Exception as error:  # a defect in the record of one request must not stop the server
            self._on_event(RequestFailed(request.address, error))
            self._on_event(Audited(at_ms, {"operation": "records_lost", "count": 1}))
        self._held_bytes -= _count_memory(request.frame)

    def _report_oldest(self) -> None:
        """Record the oldest request that has no reply, with an unknown result."""
        self._report(self._undecided.popitem(last=False)[1], None, 0)

    def finish(self) -> None:
        """Make all remaining records at once, because the server stops."""
        while self._undecided:
            self._report_oldest()
        while self._unfinished:
            _run_all_steps(self._unfinished.popleft())

    # Turns

    def tick(self, now: float) -> None:
        if self._unfinished or now >= self._next_timeout():
            self._budget.begin()  # a flood of requests must not take the time from their records
            while now >= self._next_timeout() and not self._budget.is_spent:
                self._report_oldest()
            self._continue_unfinished()
        self.is_idle = not (self._undecided or self._unfinished)

    def _continue_unfinished(self) -> None:
        while self._unfinished and self._unwritten_bytes() <= FULL_BYTES:
            for _ in self._unfinished[0]:
                if self._budget.is_spent:
                    return
            self._unfinished.popleft()

    def _next_timeout(self) -> float:
        return next(iter(self._undecided.values())).received_at + UNDECIDED_TIMEOUT if self._undecided else inf

    def next_deadline(self) -> float:
        now = self._clock.now
        if self._unfinished and self._unwritten_bytes() <= FULL_BYTES:
            return now
        return now + DISK_POLL if self._unfinished else self._next_timeout()


def _count_memory(frame: bytes) -> int:
    return SLOT_BYTES + len(frame)


def _is_long_multi(opcode: int, frame: bytes) -> bool:
    return len(frame) > STEPWISE_BYTES and opcode == OpCode.MULTI


def _run_all_steps(steps: Iterator[None]) -> None:
    for _ in steps:
        pass
