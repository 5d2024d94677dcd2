"""Measure work in executed lines and calls, which do not depend on the machine's speed."""

import gc
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any


@contextmanager
def pause_garbage_collector() -> Iterator[None]:
    """Keep finalizers and `gc.callbacks`, which run at arbitrary points, out of a measurement."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@pause_garbage_collector()
def lines_of(work: Callable[[], None]) -> int:
    """Return the number of lines and calls that `work` executes."""
    lines = count()

    def trace(*_: object) -> Any:
        next(lines)
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return next(lines)


@pause_garbage_collector()
def count_calls(work: Callable[[], object]) -> int:
    """Return the number of function calls that `work` makes, including calls of built-in functions."""
    events: list[str] = []
    before = sys.getprofile()
    sys.setprofile(lambda _frame, event, _argument: events.append(event))
    try:
        work()
    finally:
        sys.setprofile(before)
    return events.count("call") + events.count("c_call")
