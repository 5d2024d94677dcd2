"""examples/threads_lock.py, run as two processes at once."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from coord_client.sync import connect

pytestmark = pytest.mark.e2e

PROGRAM = Path(__file__).resolve().parents[2] / "examples" / "threads_lock.py"
TEST_TIMEOUT = 30


@pytest.mark.ci
def test_threads_of_two_processes_share_one_lock(coord_address: str) -> None:
    """Every increment yields its own number, and fencing tokens grow with the numbers."""
    root = f"/threads-lock-{os.urandom(8).hex()}"
    with connect(coord_address) as client:
        client.create(root)
    options = ["--servers", f"{coord_address}{root}", "--threads", "3", "--increments", "2"]
    command = [sys.executable, str(PROGRAM), *options]
    processes = [
        subprocess.Popen([*command, "--name", name], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        for name in ("w1", "w2")
    ]

    lines = [line for process in processes for line in process.communicate(timeout=TEST_TIMEOUT)[0].splitlines()]

    assert [process.returncode for process in processes] == [0, 0]
    increments = sorted([int(part.partition("=")[2]) for part in line.split()[1:]] for line in lines)
    assert [number for number, _ in increments] == list(range(1, 13))
    assert increments == sorted(increments, key=lambda increment: increment[1])
