"""The demo's time limit applies to each step, and not to the whole run."""

import pytest
import trio
import trio.testing

from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.demo.watchdog import STEP_TIMEOUT, require_progress


async def test_slow_steps_fail_only_after_the_last_one(autojump_clock: trio.testing.MockClock) -> None:
    step_seconds, steps = 0.9 * STEP_TIMEOUT, 30

    with trio.fail_after(2 * steps * STEP_TIMEOUT), pytest.raises(Failure, match="no progress for 100 s") as failure:
        await require_progress(lambda: min(int(trio.current_time() / step_seconds), steps))

    assert STEP_TIMEOUT <= trio.current_time() - steps * step_seconds <= 2 * STEP_TIMEOUT
    assert failure.value.exit_code == ExitCode.NO
