"""A watchdog for the commands that start a cluster.

The time limit applies to each step rather than to the whole command, so a busy machine only slows the command down.
"""

from collections.abc import Callable
from typing import Final, NoReturn

import trio

from coord.cli.common.exit_codes import ExitCode, Failure

STEP_TIMEOUT: Final = 100.0  # seconds; the longest step takes three seconds on an idle machine


async def require_progress(progress: Callable[[], int]) -> NoReturn:
    """Raise `Failure` when the count that `progress` returns has not changed for `STEP_TIMEOUT`."""
    while True:
        before = progress()
        await trio.sleep(STEP_TIMEOUT)
        if progress() == before:
            raise Failure(
                f"no progress for {STEP_TIMEOUT:g} s: the step after the last printed line did not finish", ExitCode.NO
            )
