"""Retries of idempotent operations."""

from collections.abc import Awaitable, Callable
from typing import Final

import anyio

from coord_protocol.errors import (
    ClientClosed,
    ConnectionLost,
    CoordError,
    LockLost,
    NotReadOnly,
    SessionExpired,
    SessionMoved,
    ThrottledOp,
)

RETRY_PAUSE: Final = 0.5
"""Seconds before a failed request is repeated, so that a permanent failure does not use a full core."""

TEMPORARY: Final = (ConnectionLost, NotReadOnly, SessionExpired, SessionMoved, ThrottledOp)
"""Errors after which the same request may succeed."""


async def retry_forever[T](operation: Callable[[], Awaitable[T]]) -> T:
    """Retry an idempotent operation after each temporary error, without a time limit."""
    while True:
        try:
            return await operation()
        except SessionExpired:
            continue
        except TEMPORARY:
            await anyio.sleep(RETRY_PAUSE)


async def repeat_until_closed(operation: Callable[[], Awaitable[None]]) -> None:
    """Repeat the operation, even after errors that only an operator can repair.

    Return when the client is closed, or when a lost grant has refused a write of the operation.
    """
    while True:
        try:
            await retry_forever(operation)
        except ClientClosed, LockLost:
            return
        except CoordError:
            await anyio.sleep(RETRY_PAUSE)
