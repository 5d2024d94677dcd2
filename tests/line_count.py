"""Measure work in executed lines, which do not depend on the machine's speed."""

import sys
from collections.abc import Callable
from itertools import count
from typing import Any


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
