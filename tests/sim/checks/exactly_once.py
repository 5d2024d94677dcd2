"""Checks that each numbered write (`coord_protocol.numbering`) has one effect and one outcome.

    the log       applies each number of a session at most once, and the numbers in their order
    the clients   get the outcome that the log had, unless their session ends or they stop waiting

The applied writes are recorded while the members apply them. So the checks do not rely on the outcomes that the state
remembers. The writes of CRDT subtrees are not in the log: `tests.sim.programs.tally` checks their effects.
"""

import re
from collections.abc import Generator, Sequence
from typing import Final, NamedTuple

from coord.core.state.machine import Machine
from coord.core.state.outcomes import UNKNOWN_COMMAND, Steps
from coord.core.state.sessions.leases import Session as StoredSession
from coord.core.state.sessions.reply_bodies import body_of
from coord.testing.sim.hosts import Host
from coord.testing.sim.violation import Violation
from coord_client._session.request import ANSWER_OFFSET, Request, RequestState
from coord_client._session.session import Session
from coord_protocol.errors import Code, ConnectionLost, OperationTimeout
from coord_protocol.numbering import WriteNumber
from coord_protocol.queues import ClaimResponse
from coord_protocol.requests import OpCode, SyncRequest
from tests.sim.faults.breaks import Breaks, Step

ONCE: Final = "a write is applied once"
IN_ORDER: Final = "the writes of a session are applied in order"
KNOWN: Final = "a write in a live session has a known outcome"
SAME: Final = "a write has the outcome that the log had"

PLAIN_REGISTER: Final = "/i-register"
"""The CRDT register that clients write with setData. Only such a write may have an unknown outcome."""

_REGISTERS: Final = (PLAIN_REGISTER, "/v")
"""The CRDT registers of all workloads. A lost reply leaves the outcome of a write to a register unknown."""

_is_in_crdt: Final = re.compile(r"/(s|t|v|i-max|i-register)(/|$)").match


class _Applied(NamedTuple):
    zxid: int
    code: int
    body: bytes


class _Sent(NamedTuple):
    """A numbered write of the session with the id `session_id`."""

    session: Session
    session_id: int
    number: int
    request: Request

    def __str__(self) -> str:
        return f"write {self.number} ({OpCode(self.request.opcode).name}) of session {self.session_id}"


class ExactlyOnce:
    def __init__(self, breaks: Breaks) -> None:
        self._breaks = breaks
        self._applied: dict[tuple[int, int], _Applied] = {}
        """Applied writes by session and number."""
        self._last: dict[int, int] = {}
        """Number of the last applied write of each session."""
        self._open: dict[Request, _Sent] = {}
        """Writes whose outcomes were not checked yet."""
        self._without_effect: list[_Sent] = []
        """Writes that the log must never apply, because their clients have a result from elsewhere."""
        self.checked = 0
        """Number of outcomes that were compared with the log."""

    # The log.

    def observe_machine(self, member: int, machine: Machine) -> None:
        """Check all numbered writes that a process applies from now on."""
        apply_numbered = machine._apply_numbered

        def observed(encoded: bytes, numbers: tuple[int, int], session: StoredSession, zxid: int) -> Steps:
            result = apply_numbered(encoded, numbers, session, zxid)
            outcome = (yield from result) if isinstance(result, Generator) else result
            number = numbers[0]
            known = self._applied.get((session.id, number))
            if outcome is UNKNOWN_COMMAND:
                pass  # the active level cannot decode it, so it is a write without effect, and may be sent again
            elif known is None:
                code = int(outcome) if isinstance(outcome, Code) else 0
                self._on_applied(session.id, number, _Applied(zxid, code, body_of(outcome)))
            elif known.zxid != zxid:
                raise Violation(ONCE, f"write {number} of session {session.id} is applied at {known.zxid} and {zxid}")
            self._breaks.on_step(Step.APPLIED, session.id, number, member)
            return outcome

        machine._apply_numbered = observed

    def _on_applied(self, session_id: int, number: int, applied: _Applied) -> None:
        if number < (last := self._last.get(session_id, 0)):
            raise Violation(IN_ORDER, f"write {number} of session {session_id} follows write {last}, at {applied.zxid}")
        self._applied[session_id, number], self._last[session_id] = applied, number

    # The clients.

    def observe_session(self, session: Session, host: Host) -> None:
        """Check all writes that a client sends from now on."""
        assign, write = session.write_numbers.assign, session._write

        def observed_assign(request: Request, connection: int) -> WriteNumber | None:
            if (number := assign(request, connection)) is not None:
                sent = _Sent(session, session.session_id, number.number, request)
                if (first := self._open.setdefault(request, sent)) != sent:
                    host.scheduler.fail(Violation(ONCE, f"{first} is sent again as {sent}"))
                if number.is_sent_again:
                    host.environment.trace.mark("write sent again")
                self._breaks.on_sending(request)
            return number

        async def observed_write(request: Request, then: Sequence[Request]) -> None:
            try:
                await write(request, then)
            except ConnectionLost as error:
                if not isinstance(error, OperationTimeout) and not session.is_read_only:
                    what = f"{OpCode(request.opcode).name} of session {session.session_id} raises {error!r}"
                    host.scheduler.fail(Violation(KNOWN, what))
                raise

        session.write_numbers.assign = observed_assign
        session._write = observed_write

    def check_outcomes(self) -> None:
        """Check the writes that have got their outcomes since the last call."""
        for sent in [sent for request, sent in self._open.items() if request.has_outcome]:
            del self._open[sent.request]
            self._check_outcome(sent)
        for sent in self._without_effect:
            if applied := self._applied.get((sent.session_id, sent.number)):
                result = f"{sent.request.state.name} with code {sent.request.err}"
                raise Violation(SAME, f"{sent} is {result}, and the log applies it at {applied.zxid}")

    def _check_outcome(self, sent: _Sent) -> None:
        request = sent.request
        if request.state is RequestState.LOST:
            if sent.session.session_id == sent.session_id and not sent.session.is_closed:
                raise Violation(KNOWN, f"{sent} is lost")
        elif request.state is RequestState.ANSWERED and (applied := self._applied.get((sent.session_id, sent.number))):
            self.checked += 1
            if not _is_same(request, applied):
                raise Violation(SAME, f"{sent} has {request.zxid, request.err, request.frame}; the log has {applied}")
        else:
            self._without_effect.append(sent)
            if request.err == Code.REQUEST_TIMEOUT and _path_of(request) not in _REGISTERS:
                raise Violation(KNOWN, f"{sent} of {_path_of(request)} is answered with REQUEST_TIMEOUT")
            if request.state is RequestState.ANSWERED and not request.err and not _is_in_crdt(_path_of(request)):
                raise Violation(SAME, f"{sent} has succeeded at {request.zxid}, and is not in the log")


def _path_of(request: Request) -> str:
    """Return the path of a write that a CRDT subtree may accept; "" for other writes."""
    has_path = request.opcode in (OpCode.CREATE, OpCode.CREATE2, OpCode.SET_DATA)
    return SyncRequest.decode_from(request.body, 0)[0].path if has_path else ""


def _is_same(request: Request, applied: _Applied) -> bool:
    answer = request.frame[ANSWER_OFFSET:]
    if request.zxid != applied.zxid:
        return False
    if applied.code or request.err:
        return request.err == applied.code or bool(applied.code and request.err == Code.EXTENSION_ERROR)
    if request.opcode == OpCode.CLAIM:
        return _claim_in(answer) == _claim_in(applied.body)
    if request.opcode == OpCode.CREATE:  # its ordinary reply has no stat
        return bool(answer) and applied.body.startswith(answer)
    return answer == applied.body


def _claim_in(body: bytes) -> tuple[str, int]:
    """Return the path and the attempt in the reply to a claim. A recalled outcome lacks the other fields."""
    if not body:
        return "", 0
    response = ClaimResponse.decode(body)
    return response.path, response.attempt
