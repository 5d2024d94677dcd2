"""Search for a bug by running its scenario with one seed after the other."""

from collections import Counter
from functools import cache
from typing import NamedTuple

import pytest

from tests.sim.bugs.registry import Bug, Stop
from tests.sim.run import Crash
from tests.sim.scenarios import TRIES, Scenario

_ERRORS_OF_A_STALE_PATCH = ("AttributeError", "NameError", "TypeError")


class SearchFailed(Exception):
    """The bug was not found, or the search itself is defective."""


class Finding(NamedTuple):
    rule: str | Stop
    seed: int

    def __str__(self) -> str:
        return f'"{self.rule}" with seed {self.seed}, at try {self.seed + 1}'


def search(bug: Bug, tries: int = TRIES) -> Finding:
    """Return the first run that breaks a rule of the bug, and that passes without the bug. Raises `SearchFailed`."""
    misses = Counter[str]()
    for seed in range(tries):
        with pytest.MonkeyPatch.context() as patch:
            bug.put_in(patch)
            result = bug.scenario.run(seed)
        if result.crash is not None and _is_defect_of_the_test(result.crash):
            raise SearchFailed(f"repair the checker or the patch that has crashed with seed {seed}: {result.failure}")
        rule = bug.rule_broken_in(result)
        if rule is None:
            misses[str(result.rule or result.crash or "no failure")] += 1
        elif failure := failure_without_bug(bug.scenario, seed):
            misses[f"also fails without the bug: {failure.partition(':')[0]}"] += 1
        else:
            return Finding(rule, seed)
    raise SearchFailed(f"not reported by {bug.rules}; change the scenario or the rule. The runs had: {dict(misses)}")


@cache
def failure_without_bug(scenario: Scenario, seed: int) -> str | None:
    """Return how a scenario fails with the unmodified code, or None. No bug may be in the code during the call."""
    return scenario.run(seed).failure


def _is_defect_of_the_test(crash: Crash) -> bool:
    return crash.module.startswith(("coord.testing.sim.", "tests.")) or crash.error in _ERRORS_OF_A_STALE_PATCH
