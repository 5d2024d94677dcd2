"""Started processes are ended in any state."""

import signal
import subprocess
import sys

import pytest
import trio

from coord.testing.local.processes import STOP_TIMEOUT, end, open_process

pytestmark = pytest.mark.e2e

SLEEPER = "import time; print('ready', end=''); time.sleep(60)"
DEAF = f"import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); {SLEEPER}"


async def started(program: str) -> trio.Process:
    process = await open_process([sys.executable, "-c", program], subprocess.PIPE, group=0)
    assert process.stdout is not None
    async with process.stdout:
        assert await process.stdout.receive_some() == b"ready"
    return process


async def test_suspended_process_ends_at_once() -> None:
    """It cannot handle SIGTERM before SIGCONT."""
    process = await started(SLEEPER)
    process.send_signal(signal.SIGSTOP)

    with trio.fail_after(STOP_TIMEOUT):
        await end([process])

    assert process.poll() == -signal.SIGTERM


async def test_process_that_ignores_sigterm_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.testing.local.processes.STOP_TIMEOUT", 0.1)
    process = await started(DEAF)

    await end([process])

    assert process.poll() == -signal.SIGKILL


async def test_end_is_not_interrupted_by_cancellation() -> None:
    process = await started(SLEEPER)

    with trio.CancelScope() as scope:
        scope.cancel()
        await end([process])

    assert process.poll() is not None
