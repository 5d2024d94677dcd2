"""Simulator runs with fixed seeds, for every test run. For other seeds, use `coord sim --seeds N`."""

from collections.abc import Sequence

import pytest

from coord.sim.run import RunResult, run_seed
from coord.sim.swarm import RECIPES

SEEDS = range(8)
MANY_SEEDS = range(200)

pytestmark = pytest.mark.timeout(400)  # each seed takes up to a second on an idle core


def test_seeds_break_no_rule() -> None:
    assert_all_well([run_seed(seed) for seed in SEEDS])


def test_recipes_break_no_rule() -> None:
    outcomes = [run_seed(seed, 4.0, recipes_only=True) for seed in range(len(RECIPES))]

    assert_all_well(outcomes)
    assert sum(outcome.figures["operations on recipes"] for outcome in outcomes) > 50


def assert_all_well(outcomes: Sequence[RunResult]) -> None:
    failed = [outcome for outcome in outcomes if outcome.failure is not None]
    assert not failed, "\n".join(f"{one.failure}\nagain: coord sim --seed {one.seed}" for one in failed)


@pytest.mark.slow
def test_seeds_reach_all_rare_situations() -> None:
    """A rule is only tested if the situations that it covers occur."""
    outcomes = [run_seed(seed) for seed in MANY_SEEDS]
    assert_all_well(outcomes)
    figures: dict[str, int] = {}
    reached: dict[str, int] = {}
    for outcome in outcomes:
        for totals, counts in ((figures, outcome.figures), (reached, outcome.reached)):
            for name, count in counts.items():
                totals[name] = totals.get(name, 0) + count

    assert figures["requests answered"] > 80_000
    assert figures["locks won"] > 800
    assert figures["leases ended"] > 3_000
    assert figures["linearizable operations"] > 6_000
    assert figures["digests compared"] > 5_000
    assert figures["keys undecided"] == 0
    assert reached["BecameLeader"] > 500
    assert reached["SnapshotTaken"] > 1_500
    assert reached["SnapshotInstalled"] > 50
    assert reached["snapshot damaged"] > 15
    assert reached["change done"] > 75
    assert reached["change given up"] > 10
    assert reached["voter added"] > 10
    assert reached["learner added"] > 5
    assert reached["member replaced"] > 5
    assert reached["all replaced"] > 3
    assert reached["member refused"] > 500
    assert reached["data restored"] > 5
    assert reached.keys() >= {
        "member removed", "member returned wiped", "Outage", "MembersChanged", "added again", "writes lost",
        "QuorumLost", "Truncated", "TransferStarted", "Upgrade", "LevelRaised",
        "cluster made of what was left", "power lost while a directory was made",
        "watches set again", "session expired", "client left a silent server", "read-only server left",
    }  # fmt: skip
