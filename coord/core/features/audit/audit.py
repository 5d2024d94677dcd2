"""Pairs each request that changes something with its reply, for the audit log (`coord.server.logs.audit_log`).

The table of operations says which requests are audited. A request is reported when its reply is decided, not when the
reply is sent, so a client cannot hide a change by disconnecting.

No record is dropped here. Instead, a request waits before it is served, under two rules:

* The records of a long multi are made in steps. Further long multis wait until these records are complete.
* While the audit log is *behind*, the connections share `MAX_HELD_BYTES` for further requests. Each connection may use
  a fraction of the unused rest, so connections that flood the log leave room for the other connections (Choudhury and
  Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998).
"""

from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from math import inf
from typing import Annotated, Final, NamedTuple

from coord.core.features.audit.records import AuditedRequest, records_of_request
from coord.core.frontend.connection import SLOT_BYTES
from coord.core.frontend.events import RequestFailed
from coord.core.frontend.inputs import ConnectionId
from coord.core.frontend.operations import Operation
from coord.core.frontend.reply import Observer, RequestListener
from coord.core.frontend.request import Caller
from coord.core.limits import Limit
from coord.core.replica.context import ReplicaContext
from coord.core.replica.reporting.events import Audited
from coord.core.replica.subsystem import Subsystem
from coord_protocol.requests import OpCode

MAX_HELD_BYTES: Final[Annotated[int, Limit(is_scaled=True)]] = 32 * 1024 * 1024
"""Memory of the requests without a record above which the audit log is behind. The same amount is admitted until the
log has caught up."""

BEHIND_BYTES: Final = 2 * 1024 * 1024
"""Bytes of unwritten records above which the audit log is behind: about 8,000 small records."""

FULL_BYTES: Final = 16 * 1024 * 1024
"""Bytes of unwritten records above which no more records are made. A record can be longer than its request."""

SHARES: Final = 64
"""Divisor for the share of one connection. The first connection gets 512 KiB, which is 900 small requests."""

STEPWISE_BYTES: Final = 8192
"""Length in bytes above which the records of a multi are made in steps. A shorter multi takes up to 3 ms."""

SHORT_BYTES: Final = 1024
"""Length in bytes up to which a request is recorded at once, even if the turn's time is spent. The records of common
requests so keep their order."""

UNDECIDED_TIMEOUT: Final = 30.0
"""Seconds after which a request without a reply is recorded with an unknown result. A request gets no reply if the
server installs a snapshot that contains its command. A later reply gets a second record."""

RETRY_PAUSE: Final = 1.0
"""Seconds after which the waiting requests are tried again. Each waiting connection may then exceed its share by one
request, so that its client gets a reply and stays connected."""

DISK_POLL: Final = 0.01
"""Seconds between two checks whether the disk has caught up."""


class _Undecided(NamedTuple):
    caller: Caller
    opcode: int
    frame: bytes
    received_at: float


class Auditor(RequestListener, Subsystem):
    """Emits the `Audited` events for each audited request, and slows down the clients that cause too many."""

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
        self._postponed: deque[Iterator[None]] = deque()
        """For each decided request whose records are not complete, the steps that make them."""
        self._held_bytes = 0
        """Memory of the requests in `_undecided` and `_postponed`."""
        self._admitted: Counter[ConnectionId] = Counter()
        """Memory of the requests that each connection has added since the audit log fell behind."""
        self._admitted_bytes = 0
        """Sum of `_admitted`."""
        self._waiting: dict[ConnectionId, Callable[[], None]] = {}
        """The function that resumes each waiting connection, in the order in which the connections began to wait."""
        self._overdue: set[ConnectionId] = set()
        """Connections that may exceed their share by one request."""
        self._retry_at = inf

    # Admission

    def admits(self, caller: Caller, operation: Operation, frame: bytes) -> bool:
        if not operation.is_audited:
            return True
        if _is_long_multi(operation.opcode, frame):
            return self._has_caught_up()
        if not self._is_behind():
            return True
        size, rest = _memory_of(frame), MAX_HELD_BYTES - self._admitted_bytes
        earlier = 0 if caller.connection in self._overdue else self._admitted[caller.connection]
        return earlier + size <= rest // SHARES

    def call_when_ready(self, caller: Caller, resume: Callable[[], None]) -> None:
        self._waiting[caller.connection] = resume
        self._retry_at = min(self._retry_at, self._clock.now + RETRY_PAUSE)
        self.is_idle = False

    def _is_behind(self) -> bool:
        return self._held_bytes > MAX_HELD_BYTES or self._unwritten_bytes() > BEHIND_BYTES

    def _has_caught_up(self) -> bool:
        return not self._postponed and not self._is_behind()

    def _resume_waiting(self, now: float) -> None:
        """Let the waiting connections try again if the audit log has made room, or if they have waited long."""
        has_new_shares = bool(self._admitted) and not self._is_behind()
        if has_new_shares:
            self._admitted.clear()
            self._admitted_bytes = 0
        if self._waiting and (has_new_shares or now >= self._retry_at or self._has_caught_up()):
            waiting, self._waiting, self._retry_at = self._waiting, {}, inf
            self._overdue = set(waiting)
            for resume in waiting.values():
                resume()

    # Records

    def on_request(self, caller: Caller, operation: Operation, frame: bytes) -> Observer | None:
        if not operation.is_audited:
            return None
        size = _memory_of(frame)
        if self._is_behind():
            self._admitted[caller.connection] += size
            self._admitted_bytes += size
            self._overdue.discard(caller.connection)
        number = next(self._numbers)
        request = self._undecided[number] = _Undecided(caller, operation.opcode, frame, self._clock.now)
        self._held_bytes += size
        self.is_idle = False
        return partial(self._on_reply, number, request)

    def _on_reply(self, number: int, request: _Undecided, reply: bytes | None, zxid: int) -> None:
        if self._undecided.pop(number, None) is None:  # the request was reported without its reply, and is held again
            self._held_bytes += _memory_of(request.frame)
            self.is_idle = False
        if reply is None:
            self._held_bytes -= _memory_of(request.frame)
        else:
            self._report(request, reply, zxid)

    def _report(self, request: _Undecided, reply: bytes | None, zxid: int) -> None:
        """Make the records of a request, now or in later turns. `reply` is None if the outcome is unknown."""
        caller = request.caller
        session = self._machine.leases.session(caller.session)
        identities, name = caller.identities, "" if session is None else session.name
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
        steps = self._record_in_steps(audited, self._clock.wall_ms)
        is_late = len(request.frame) > SHORT_BYTES and self._budget.is_overspent
        if is_late or _is_long_multi(request.opcode, request.frame) or self._unwritten_bytes() > FULL_BYTES:
            self._postponed.append(steps)
        else:
            _complete(steps)

    def _record_in_steps(self, request: AuditedRequest, at_ms: int) -> Iterator[None]:
        try:
            for fields in records_of_request(request):
                if fields is not None:
                    self._on_event(Audited(at_ms, fields))
                yield
        except Exception as error:  # a defect in the record of one request must not stop the server
            self._on_event(RequestFailed(request.address, error))
            self._on_event(Audited(at_ms, {"operation": "records_lost", "count": 1}))
        self._held_bytes -= _memory_of(request.frame)

    def _report_oldest(self) -> None:
        self._report(self._undecided.popitem(last=False)[1], None, 0)

    def finish(self) -> None:
        """Make all remaining records at once, because the server stops."""
        while self._undecided:
            self._report_oldest()
        while self._postponed:
            _complete(self._postponed.popleft())

    # Turns

    def tick(self, now: float) -> None:
        if self._postponed or now >= self._next_timeout():
            self._budget.begin()  # a flood of requests must not take the time from their records
            while now >= self._next_timeout() and not self._budget.is_spent:
                self._report_oldest()
            self._continue_postponed()
        self._resume_waiting(now)
        self.is_idle = not (self._undecided or self._postponed or self._waiting or self._admitted)

    def _continue_postponed(self) -> None:
        while self._postponed and self._unwritten_bytes() <= FULL_BYTES:
            for _ in self._postponed[0]:
                if self._budget.is_spent:
                    return
            self._postponed.popleft()

    def _next_timeout(self) -> float:
        return next(iter(self._undecided.values())).received_at + UNDECIDED_TIMEOUT if self._undecided else inf

    def next_deadline(self) -> float:
        now = self._clock.now
        if self._postponed and self._unwritten_bytes() <= FULL_BYTES:
            return now
        return now + DISK_POLL if self._postponed or self._waiting else self._next_timeout()


def _memory_of(frame: bytes) -> int:
    return SLOT_BYTES + len(frame)


def _is_long_multi(opcode: int, frame: bytes) -> bool:
    return len(frame) > STEPWISE_BYTES and opcode == OpCode.MULTI


def _complete(steps: Iterator[None]) -> None:
    for _ in steps:
        pass
