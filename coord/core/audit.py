"""Pairs each request that changes something with its reply, for the audit log (`coord.server.logs.audit_log`).

The table of operations says which requests are audited. A request is reported when its reply is decided, not when the
reply is sent, so a client cannot hide a change by disconnecting.
"""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Annotated, Final, NamedTuple

from coord.core.frontend.clock import TurnClock
from coord.core.frontend.connection import SLOT_BYTES
from coord.core.frontend.operations import Operation
from coord.core.frontend.reply import Observer, RequestListener
from coord.core.frontend.request import Caller
from coord.core.limits import Limit
from coord.core.replica.events import Audited
from coord.core.state.machine import Machine

MAX_UNDECIDED_BYTES: Final[Annotated[int, Limit(is_scaled=True, smallest=1)]] = 64 * 1024 * 1024
"""Memory limit in bytes for the requests that wait for their replies. Above it, the oldest requests are reported
without a reply."""


class _Undecided(NamedTuple):
    caller: Caller
    opcode: int
    frame: bytes
    received_at: float


class Auditor(RequestListener):
    """Emits exactly one `Audited` event for each audited request."""

    def __init__(self, clock: TurnClock, machine: Machine, on_event: Callable[[Audited], None]) -> None:
        self._clock = clock
        self._machine = machine
        self._on_event = on_event
        self._numbers = count()
        self._undecided: OrderedDict[int, _Undecided] = OrderedDict()
        """Requests that are not reported yet, by their number, the oldest first."""
        self._bytes = 0
        """Memory of `_undecided`."""

    def on_request(self, caller: Caller, operation: Operation, frame: bytes) -> Observer | None:
        if not operation.is_audited:
            return None
        while self._bytes > MAX_UNDECIDED_BYTES:
            self._report(next(iter(self._undecided)), None)
        number = next(self._numbers)
        self._undecided[number] = _Undecided(caller, operation.opcode, frame, self._clock.now)
        self._bytes += SLOT_BYTES + len(frame)
        return partial(self._report, number)

    def give_up(self, before: float) -> None:
        """Report the requests that have arrived before this time, and still have no reply. Some requests never get a
        reply, because the server has installed a snapshot, or has closed their connection before it proposed them."""
        while self._undecided:
            number, request = next(iter(self._undecided.items()))
            if request.received_at >= before:
                break
            self._report(number, None)

    def _report(self, number: int, reply: bytes | None, zxid: int = 0) -> None:
        request = self._undecided.pop(number, None)
        if request is None:
            return  # the request was already reported without its reply
        self._bytes -= SLOT_BYTES + len(request.frame)
        caller = request.caller
        identities, name = caller.identities, ""
        session = self._machine.leases.session(caller.session)
        if session is not None and session.epoch == caller.epoch:
            # The session is more recent than the caller, which lacks an `auth` that is applied after a disconnect.
            identities, name = session.identities, session.name
        self._on_event(
            Audited(
                session=caller.session,
                session_name=name,
                address=caller.address,
                identities=identities,
                is_operator=caller.is_operator,
                opcode=request.opcode,
                request=request.frame,
                reply=reply,
                zxid=zxid,
            )
        )
