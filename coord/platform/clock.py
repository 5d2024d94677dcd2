"""The server's monotonic clock. It includes the time for which the machine was suspended.

A leader whose machine was suspended therefore sees at once that its followers have been silent, and steps down. With
Python's `time.monotonic`, a member would believe that no time has passed, and would answer reads of a chain subtree
under an expired read lease (`coord.core.features.chain`). For a process that was only paused, both clocks are right.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import Final

_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))

monotonic: Final[Callable[[], float]] = time.monotonic if _CLOCK is None else partial(time.clock_gettime, _CLOCK)
"""Return seconds since an arbitrary point. On macOS, CLOCK_MONOTONIC includes suspensions."""
