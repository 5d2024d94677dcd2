"""Expected failures: the open defects of `tests.sim.known_defects`.

When a defect is fixed, its tests pass unexpectedly, which counts as a failure. Then remove the defect from the list,
and keep its scenario as an ordinary test.
"""

from collections.abc import Iterable
from itertools import count, islice
from random import Random

import pytest

from coord.sim.faults import CrashAfterHeal
from coord.sim.run import DEFAULT_DURATION, RunResult, run
from coord.sim.swarm import draw
from tests.sim.known_defects import KNOWN_DEFECTS, KnownDefect, defect_behind
from tests.sim.scenarios import TRIES, kill, scenario, times

LIKELY_SEEDS = 300
"""Number of seeds that suit a defect, among which one must find it. Usually the first twenty are enough."""

SCENARIOS = {
    "skipped_delta": scenario(
        "elements " * 6,
        3.0,
        CrashAfterHeal(1.0, 2, 1.5, 0.4, 0.1, max_bytes=300),
        limits={"backends.crdt.exchange.MAX_PART_CHANGES": 2},
    ),
    "forgotten_writer": scenario(
        "elements " * 6,
        4.0,
        *[kill(at, number % 2 + 1, 0.05) for number, at in enumerate(times(1.5, 0.6, 4))],
        limits={"tree.merging.MAX_WRITERS": 3},
    ),
}


class DefectFound(Exception):
    """The expected failure. Any other exception fails the test."""


each_defect = pytest.mark.parametrize(
    "defect",
    [
        pytest.param(
            defect, id=defect.name, marks=pytest.mark.xfail(reason=defect.description, raises=DefectFound, strict=True)
        )
        for defect in KNOWN_DEFECTS
    ],
)


def look_for(defect: KnownDefect, results: Iterable[RunResult]) -> None:
    for result in results:
        if defect.explains(result):
            raise DefectFound(f"seed {result.seed}: {result.failure}")
        assert result.failure is None or defect_behind(result), f"seed {result.seed}: {result.failure}"


@pytest.mark.ci
@each_defect
def test_scenario_does_not_show_defect(defect: KnownDefect) -> None:
    look_for(defect, map(SCENARIOS[defect.name].run, range(TRIES)))


@pytest.mark.slow
@pytest.mark.timeout(1200)
@each_defect
def test_random_seeds_do_not_find_defect(defect: KnownDefect) -> None:
    """These are the runs of `coord sim --seed N`. `--runxfail` shows the seed."""
    drawn = (draw(seed, DEFAULT_DURATION, Random(seed)) for seed in count())
    likely = (run(profile, faults) for profile, faults in drawn if defect.is_likely(profile, faults))

    look_for(defect, islice(likely, LIKELY_SEEDS))
