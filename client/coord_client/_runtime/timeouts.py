"""The meaning of a `timeout` argument, which is the same in all calls.

    None      the call waits without a limit
    above 0   the call waits that many seconds for other clients, and ends also if the server is silent
    0         the call does not wait for other clients. If it needs the server, it waits `REPLY_TIMEOUT` for it

A call that has waited for other clients until its timeout asks the server one last time (`request_deadline`). It raises
`WaitTimeout` only if the server answers, and otherwise `OperationTimeout`, so an outage never looks like a held lock.

A call may then take a little longer to finish or undo its own writes. Each such step has a limit of one or two seconds.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from math import inf
from typing import Final

import anyio

from coord_protocol.arguments import require_optional_seconds
from coord_protocol.errors import OperationTimeout, WaitTimeout

REPLY_TIMEOUT: Final = 1.0
"""Seconds for the replies to one attempt. This is far more than a few round trips, and usually enough for the
servers to elect a new leader."""

RequireAnswer = Callable[[str], Awaitable[None]]
"""Type of `Session.require_answer`. A wait that sends no requests calls it at its timeout, to detect an outage."""


def timeout_to_seconds(timeout: float | None, name: str = "timeout") -> float:
    """Return the seconds that a call with this timeout may take. `name`: the argument's name, for errors.

    Raises `ValueError` for a negative number, which means "no limit" in `threading`, and for NaN.

    >>> timeout_to_seconds(None), timeout_to_seconds(0.25), timeout_to_seconds(0)
    (inf, 0.25, 1.0)
    """
    require_optional_seconds(**{name: timeout})
    if timeout is None:
        return inf
    if not timeout >= 0:
        raise ValueError(f"{name} is {timeout}; pass a non-negative number of seconds, or None")
    if timeout == 0:
        return REPLY_TIMEOUT
    return timeout


def timeout_to_deadline(timeout: float | None) -> float:
    """Return the time at which a call that begins now must stop waiting for other clients."""
    if timeout is None:
        return inf
    timeout_to_seconds(timeout)  # only to validate the timeout
    return anyio.current_time() + timeout


def deadline_to_timeout(deadline: float) -> float | None:
    """Return the timeout for a step of a call with this deadline; 0 if the deadline has passed."""
    if deadline == inf:
        return None
    return max(0.0, deadline - anyio.current_time())


def within(timeout: float | None) -> anyio.CancelScope:
    """Return a cancel scope that silently ends its block when `timeout` has passed."""
    return anyio.move_on_after(timeout_to_seconds(timeout))


def request_deadline(timeout: float | None, subject: str, *, definite: bool = True) -> AbstractContextManager[float]:
    """Yield the time at which the block must stop waiting for other clients, and ask the server one last time.

    The server then has `REPLY_TIMEOUT` to answer. After that, the block ends with `OperationTimeout`, whose message
    begins with `subject`. `definite`: whether a cancelled block has no effect.
    """
    return nullcontext(inf) if timeout is None else _limit_request(timeout, subject, definite)


@contextmanager
def _limit_request(timeout: float, subject: str, definite: bool) -> Iterator[float]:
    deadline = timeout_to_deadline(timeout)
    with anyio.CancelScope(deadline=deadline + REPLY_TIMEOUT) as scope:
        yield deadline
    if scope.cancelled_caught:
        raise OperationTimeout(
            f"{subject}: no server has answered in {round(timeout + REPLY_TIMEOUT, 2):g} s", definite=definite
        )


@contextmanager
def wait_deadline(timeout: float | None, problem: str) -> Iterator[None]:
    """Interrupt the block with `WaitTimeout` after `timeout`. Use it for waits that send no request.

    `problem` begins the error's message.
    """
    if timeout is None:
        yield
        return

    timeout_to_seconds(timeout)  # only to validate the timeout
    with anyio.move_on_after(timeout) as scope:
        yield
    if scope.cancelled_caught:
        raise WaitTimeout(f"{problem} in {timeout:g} s")
