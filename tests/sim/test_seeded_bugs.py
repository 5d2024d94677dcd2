"""Tests that the simulator finds known bugs. Each test puts one bug into the real classes."""

import pytest

from tests.sim.bugs import BUGS, HIDING
from tests.sim.bugs.search import SEEDS, search

OTHER_SEEDS = 4
"""Seeds to try if the recorded one is out of date. Few, so that the result never depends on a timeout."""


@pytest.mark.parametrize("name", [name for name in BUGS if name not in HIDING])
def test_simulator_finds_bug(name: str) -> None:
    assert search(name, OTHER_SEEDS) is not None, "its seed is out of date: run `python -m tests.sim.bugs`"


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", HIDING)
def test_simulator_finds_rare_bug(name: str) -> None:
    assert search(name, SEEDS) is not None, f"{name} hides from {SEEDS} seeds"
