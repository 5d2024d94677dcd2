"""Runs of the simulator with the first seeds. No seed is special: `python -m tests.sim.seeds` tries new ones."""

from collections.abc import Sequence

import pytest

from tests.sim.faults.kinds import NEXT_LEVEL_RAISED
from tests.sim.generator.swarm import RECIPES, UNDISTURBED
from tests.sim.run import RunResult, run_seed

SEEDS = range(11, 27)
"""Each kind of seed is among these: plain, CRDT, chain, liveness, with a lost cluster, and with pipelines."""

MANY_SEEDS = range(100, 210)

pytestmark = pytest.mark.timeout(900)  # each seed takes a second or two on an idle core


@pytest.mark.parametrize("seed", [SEEDS[0], *(pytest.param(seed, marks=pytest.mark.ci) for seed in SEEDS[1:])])
def test_seed_breaks_no_rule(seed: int) -> None:
    result = run_seed(seed, 4.0)

    assert_all_well([result])


@pytest.mark.ci
@pytest.mark.parametrize("seed", range(UNDISTURBED + 20, 100, 20))
def test_undisturbed_cluster_keeps_its_clients(seed: int) -> None:
    result = run_seed(seed, 5.0)

    assert result.profile.is_undisturbed
    assert_all_well([result])


@pytest.mark.ci
def test_recipes_break_no_rule() -> None:
    outcomes = [run_seed(seed, 4.0, recipes_only=True) for seed in range(len(RECIPES))]

    assert {outcome.seed: outcome.failure for outcome in outcomes if outcome.failure} == {}
    assert sum(outcome.figures["operations on recipes"] for outcome in outcomes) > 50


def assert_all_well(outcomes: Sequence[RunResult]) -> None:
    """Check that no run has failed."""
    failed = [outcome for outcome in outcomes if outcome.failure is not None]
    assert not failed, "\n".join(
        f"{one.failure}\nagain: python -m tests.sim --seed {one.seed} --time {one.profile.duration:g}" for one in failed
    )


@pytest.mark.slow
@pytest.mark.timeout(1800)  # it has exceeded 900 s on a busy machine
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

    # These are far below the usual numbers, so that other schedules reach them, too.
    assert figures["requests answered"] > 20_000
    assert figures["locks won"] > 150
    assert figures["leases ended"] > 700
    assert figures["fixed-time leases expired"] > 10
    assert figures["linearizable operations"] > 1_500
    assert figures["digests compared"] > 1_000
    assert figures["outcomes compared"] > 5_000
    assert figures["keys undecided"] == 0
    assert reached["BecameLeader"] > 100
    assert reached["SnapshotTaken"] > 300
    assert reached["SnapshotInstalled"] > 10
    assert reached["change done"] > 15
    assert reached.keys() >= {
        "snapshot damaged", "change given up", "voter added", "member replaced", "member refused", "data restored",
        "member removed", "Outage", "MembersChanged", "writes lost", "QuorumLost", "Truncated", "TransferStarted",
        "Upgrade", NEXT_LEVEL_RAISED, "cluster made of what was left", "watches set again", "session expired",
        "client left a silent server", "read-only server left", "one address for all servers",
        "volume rolled back", "link stays cut", "crash after a partition", "crash after a policy",
        "append passed on", "dirty read", "chain read without a lease", "read lease expired",
        "read lease refused for lag", "outcome recalled", "write sent again", "served during lasting faults",
        "clone started", "liveness of locks checked",
        "long frame on a slow link",
        "lease renewed", "lease released", "lease taken over", "lease key created", "write fenced by a lease",
    }  # fmt: skip
