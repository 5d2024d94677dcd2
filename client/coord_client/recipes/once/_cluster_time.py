"""The cluster's time without a write. A server only estimates that time, so no claim may rely on it."""

import json
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import Final
from weakref import WeakKeyDictionary

import anyio

from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client._session.session import Session
from coord_protocol.extensions.status import StatusResponse
from coord_protocol.requests import OpCode


@dataclass(slots=True)
class Estimate:
    now_ms: int = 0
    """The cluster's time; 0 if the server does not tell it."""
    read_at: float = -inf
    """The event loop's time at `now_ms`."""
    lock: anyio.Lock = field(default_factory=anyio.Lock)


_estimates: Final[WeakKeyDictionary[Session, Estimate]] = WeakKeyDictionary()


async def estimate_cluster_time(session: Session, *, not_before: float) -> Estimate:
    """Return an estimate from after a time of the event loop. The waiting calls of a client thus share one request."""
    estimate = _estimates.setdefault(session, Estimate())
    async with estimate.lock:
        if estimate.read_at < not_before:
            answer = await session.call_extension(Request(OpCode.STATUS, b"", is_repeatable=True))
            status = StatusResponse.decode(answer.frame, ANSWER_OFFSET).json
            estimate.now_ms = 0
            estimate.read_at = anyio.current_time()
            with suppress(ValueError, TypeError, KeyError, OverflowError, RecursionError):
                estimate.now_ms = int(json.loads(status)["history"]["now_ms"])
    return estimate
