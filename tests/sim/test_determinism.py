"""Tests that a seed reproduces a run bit for bit: in this process, in another one, and with another hash seed."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim.digests import RUNS, digests
from tests.sim.run import run_seed


@pytest.mark.ci
def test_same_seed_gives_same_run() -> None:
    first, second = run_seed(4, 3.0), run_seed(4, 3.0)

    assert first == second
    assert first.figures["events"] > 100


@pytest.mark.ci
@pytest.mark.parametrize("runs", ["few", pytest.param("all", marks=[pytest.mark.slow, pytest.mark.timeout(900)])])
def test_runs_differ_by_seed_and_not_by_hash_seed(runs: str) -> None:
    """The runs only compute, so a busy machine needs many times as long. The timeout is only meant to end a hang."""
    result = subprocess.run(
        [sys.executable, "-c", f"from tests.sim.digests import digests; print(*digests({runs!r}))"],
        cwd=Path(__file__).parents[2],
        env={**os.environ, "PYTHONHASHSEED": "1"},
        capture_output=True,
        text=True,
        check=True,
    )

    assert result.stdout.split() == digests(runs)
    assert len(set(result.stdout.split())) == len(RUNS[runs])
