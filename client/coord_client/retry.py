"""Retries of operations that are harmless if applied twice."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from coord_protocol.errors import ClientClosed, ConnectionLost, RequestTimeout, SessionExpired

T = TypeVar("T")


async def until_answered(operation: Callable[[], Awaitable[T]]) -> T:
    """Repeat the operation each time that its answer is lost. The operation must be harmless if applied twice.

    Raises `ConnectionLost` or `SessionExpired` if the operation does. The error's `definite` is False if an earlier
    attempt may have been applied.
    """
    is_definite = True
    while True:
        try:
            return await operation()
        except (ConnectionLost, RequestTimeout) as error:
            if error.definite:
                raise ConnectionLost(str(error), definite=is_definite) from None
            is_definite = False
        except (SessionExpired, ClientClosed) as error:
            raise type(error)(str(error), definite=is_definite and error.definite) from None
