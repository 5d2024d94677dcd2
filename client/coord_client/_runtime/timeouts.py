"""The meaning of a `timeout` argument, which is the same in all calls.

    None      the call waits without a limit
    above 0   the call ends after that many seconds, also if the server is silent
    0         the call does not wait for other clients. If it needs the server, it waits `REPLY_TIMEOUT` for it

A call that has reached its timeout raises a `TimeoutError`. It may first take a little longer to finish or undo its own
writes. Each such step has a limit of one or two seconds.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from math import inf
from typing import Final

import anyio

from coord_protocol.arguments import require_optional_seconds
from coord_protocol.errors import WaitTimeout

REPLY_TIMEOUT: Final = 1.0
"""Seconds for the replies to one attempt. This is far more than a few round trips, and usually enough for the
servers to elect a new leader."""


def seconds_of(timeout: float | None, name: str = "timeout") -> float:
    """Return the seconds that a call with this timeout may take. `name`: the argument's name, for errors.

    Raises `ValueError` for a negative number, which means "no limit" in `threading`, and for NaN.

    >>> seconds_of(None), seconds_of(0.25), seconds_of(0)
    (inf, 0.25, 1.0)
    """
    require_optional_seconds(**{name: timeout})
    if timeout is None:
        return inf
    if not timeout >= 0:
        raise ValueError(f"{name} is {timeout}; pass a non-negative number of seconds, or None")
    return timeout or REPLY_TIMEOUT


def within(timeout: float | None) -> anyio.CancelScope:
    """Return a scope that ends its block silently when a call with this timeout must end."""
    return anyio.move_on_after(seconds_of(timeout))


@contextmanager
def waiting(timeout: float | None, problem: str, *, is_local: bool = False) -> Iterator[None]:
    """End the block with `WaitTimeout` when a call with this timeout must end. `problem` begins the error's message.

    `is_local`: the block sends no request, so a timeout of 0 needs no time for replies.
    """
    if timeout is None:
        yield
        return
    seconds = seconds_of(timeout)
    with anyio.move_on_after(timeout if is_local else seconds) as scope:
        yield
    if scope.cancelled_caught:
        raise WaitTimeout(f"{problem} in {timeout:g} s")
