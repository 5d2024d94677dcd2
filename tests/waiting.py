"""Wait for a condition, in a thread or in a task.

A test waits for a condition instead of a fixed time. It then passes on a slow machine, and loses no time on a fast one.
"""

import inspect
import time
from collections.abc import Callable
from typing import Final

import anyio

WAIT_TIMEOUT: Final = 60.0  # seconds; reached only by a failing test
POLL_PAUSE: Final = 0.01  # seconds between two checks of a condition


def wait_until[T](
    condition: Callable[[], T | None],
    what: str = "",
    *,
    timeout: float = WAIT_TIMEOUT,
    pause: float = POLL_PAUSE,
) -> T:
    """Block until `condition` returns a true value, and return that value. Fails after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while not (value := condition()):
        assert time.monotonic() < deadline, f"not within {timeout:.0f} s: {what or _describe(condition)}"
        time.sleep(pause)
    return value


async def until(condition: Callable[[], object]) -> None:
    """Let other tasks run until `condition` returns a true value. Fails after `WAIT_TIMEOUT`."""
    with anyio.move_on_after(WAIT_TIMEOUT) as scope:
        while not condition():
            await anyio.sleep(POLL_PAUSE)
    assert not scope.cancelled_caught, f"not within {WAIT_TIMEOUT:.0f} s: {_describe(condition)}"


def _describe(condition: Callable[[], object]) -> str:
    """Return the source code of a function or lambda, and the `repr` of any other callable."""
    return inspect.getsource(condition).strip() if inspect.isfunction(condition) else repr(condition)
