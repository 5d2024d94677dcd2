"""Search for a bug by running the simulator with one seed after the other."""

import json
import time
from itertools import islice
from pathlib import Path
from random import Random

import pytest

from coord.sim.run import run_seed
from coord.sim.swarm import CHAINED, LOST, MERGED, READERS, RECIPES, draw, has_readers
from tests.sim.bugs import BUGS, chains, merging, readers, rebirth
from tests.sim.bugs.registry import RECIPE_OF
from tests.sim.bugs.scripts import SCRIPTS

SECONDS = 5.0
"""Seconds with faults per seed. Many short runs find more bugs than a few long ones."""

SEEDS = 600
"""Number of seeds to try. If none of them finds a bug, the checks or the faults are not sufficient."""

MAX_SEED = 200_000
"""Number of seeds among which those that suit a script are searched."""

FAST_ENOUGH = 0.2
"""Processor seconds of a seed below which no faster one is searched."""

SEARCH_FACTOR = 4
"""Time limit of the search for a faster seed, as a multiple of the best seed's time."""

SEEDS_FILE = Path(__file__).with_name("seeds.json")
"""Written by `python -m tests.sim.bugs`."""

FOUND_BY: dict[str, int] = json.loads(SEEDS_FILE.read_text()) if SEEDS_FILE.exists() else {}
"""Seed that has found each bug in the last search."""


def seeds_for(name: str, count: int) -> list[int]:
    """Return the seed that has found the bug before, and the first `count` seeds that use what the bug is about."""
    if name in SCRIPTS:
        suitable = (seed for seed in range(MAX_SEED) if SCRIPTS[name].suits(draw(seed, SECONDS, Random(seed))[0]))
        return list(dict.fromkeys([FOUND_BY.get(name, 0), *islice(suitable, count)]))
    if BUGS[name].__module__ == readers.__name__:
        return list(
            dict.fromkeys([FOUND_BY.get(name, READERS[0]), *islice(filter(has_readers, range(MAX_SEED)), count)])
        )
    kinds = {chains.__name__: (CHAINED, 4), merging.__name__: (MERGED, 4), rebirth.__name__: (LOST, 12)}
    first, step = kinds.get(BUGS[name].__module__, (0, 1))
    if name in RECIPE_OF:
        first, step = RECIPES.index(RECIPE_OF[name]), len(RECIPES)
    return list(dict.fromkeys([FOUND_BY.get(name, first), *range(first, step * count, step)]))


def search(name: str, count: int) -> int | None:
    """Put the bug into the code, and return the first of `seeds_for` that finds it, or None."""
    with pytest.MonkeyPatch.context() as patch:
        BUGS[name](patch)
        return next((seed for seed in seeds_for(name, count) if failure_of(name, seed)), None)


def search_fastest(name: str) -> int | None:
    """As `search`, but continue for a while after the first seed, and return the one that takes the least time."""
    found: list[tuple[float, int]] = []
    start = time.process_time()
    with pytest.MonkeyPatch.context() as patch:
        BUGS[name](patch)
        for seed in seeds_for(name, SEEDS):
            begin = time.process_time()
            if found and ((best := min(found)[0]) < FAST_ENOUGH or begin - start > SEARCH_FACTOR * best):
                break
            if failure_of(name, seed):
                found.append((time.process_time() - begin, seed))
    return min(found)[1] if found else None


def failure_of(name: str, seed: int) -> str | None:
    """Run a seed in the way that suits a bug, and return the broken rule."""
    if name in SCRIPTS:
        return run_seed(seed, SECONDS, keep=lambda drawn: SCRIPTS[name].faults).failure
    return run_seed(seed, SECONDS, recipes_only=name in RECIPE_OF).failure
