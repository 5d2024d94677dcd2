"""Tests that the simulator finds known bugs. `python -m tests.sim.bugs` also searches for the slow ones."""

import pytest

from coord.core.state.znodes.watches import Watches
from tests.sim.bugs import BUGS
from tests.sim.bugs.registry import Patch
from tests.sim.bugs.search import SearchFailed, search
from tests.sim.checks.invariants import Invariants

pytestmark = pytest.mark.ci

EXAMPLE = BUGS["one_shot_watch_stays"]


@pytest.mark.parametrize("name", [name for name, bug in BUGS.items() if not bug.is_slow])
def test_simulator_finds_bug(name: str) -> None:
    search(BUGS[name])


@pytest.mark.parametrize("name", [name for name, bug in BUGS.items() if bug.is_slow])
def test_slow_bug_patches_names_that_exist(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise only `.ci/long` would show that a bug has not followed a renaming."""
    BUGS[name].put_in(monkeypatch)


def test_another_rule_is_no_finding() -> None:
    with pytest.raises(SearchFailed, match=r"not reported by .*Log Matching.*events only for watches"):
        search(EXAMPLE._replace(rules=("Log Matching",)), tries=8)


def test_failure_without_the_bug_is_no_finding(monkeypatch: pytest.MonkeyPatch) -> None:
    EXAMPLE.put_in(monkeypatch)

    with pytest.raises(SearchFailed, match="also fails without the bug"):
        search(EXAMPLE._replace(put_in=lambda patch: None, scenario=EXAMPLE.scenario.but()), tries=8)


def checker_crashes(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Invariants, "on_disk", lambda self, server: None)


def patch_is_stale(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Watches, "fire_data_changed", lambda self: None)


@pytest.mark.parametrize("put_in", [checker_crashes, patch_is_stale])
def test_crash_of_the_test_is_an_error(put_in: Patch) -> None:
    with pytest.raises(SearchFailed, match="repair the checker or the patch"):
        search(EXAMPLE._replace(put_in=put_in))
