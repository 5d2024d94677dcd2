"""Tests that a seed reproduces a run bit for bit: in this process, in another one, and with another hash seed."""

import os
import subprocess
import sys
from pathlib import Path

from coord.sim.run import run_seed
from coord.sim.swarm import RECIPES

RUNS = [(seed, False) for seed in (1, 2)] + [(seed, True) for seed in range(len(RECIPES))]
"""Seeds, and whether they have only a recipe."""


def digests() -> list[str]:
    return [run_seed(seed, 2.0, recipes_only=recipes_only).digest for seed, recipes_only in RUNS]


def test_same_seed_gives_same_run() -> None:
    first, second = run_seed(4, 3.0), run_seed(4, 3.0)

    assert first == second
    assert first.figures["events"] > 100


def test_runs_differ_by_seed_and_not_by_hash_seed() -> None:
    result = subprocess.run(
        [sys.executable, "-c", "from tests.sim.test_determinism import digests; print(*digests())"],
        cwd=Path(__file__).parents[2],
        env={**os.environ, "PYTHONHASHSEED": "1"},
        capture_output=True,
        text=True,
        check=True,
        timeout=100,
    )

    assert result.stdout.split() == digests()
    assert len(set(result.stdout.split())) == len(RUNS)
