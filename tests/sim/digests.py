"""Digests of short runs, which two processes compute and compare."""

from tests.sim.generator.swarm import RECIPES
from tests.sim.run import run_seed

RUNS = {
    "few": [(1, False), (0, True), (5, True)],
    "all": [(seed, False) for seed in (2, 22, 25)] + [(seed, True) for seed in range(len(RECIPES))],
}
"""Seeds, and whether they have only a recipe."""


def digests(runs: str) -> list[str]:
    return [run_seed(seed, 2.0, recipes_only=recipes_only).digest for seed, recipes_only in RUNS[runs]]
