"""Situations in which CRDT subtrees must not lose a write, and must not fill the disk."""

from dataclasses import replace

import pytest

from coord.core.state.subtrees.crdt.delta import Addition, Additions, Delta, DeltaId, MergedAdditions
from coord.core.state.subtrees.crdt.entries import Sum
from tests.sim import scenarios
from tests.sim.checks.merges import Merges
from tests.sim.faults.kinds import CrashAfterHeal
from tests.sim.generator.limits import applied, scaled
from tests.sim.generator.swarm import with_bulk, with_limits
from tests.sim.programs.tally import choose_unused_text
from tests.sim.scenarios import Scenario, cut, kill, scenario, times

SEEDS = 3

LONG_VALUES = with_bulk(with_limits(scenarios.MERGES.profile, scaled(128)))

SCENARIOS = {
    "a long delta arrives after its successor": scenario(
        "elements " * 6,
        3.0,
        CrashAfterHeal(1.0, 2, 1.5, 0.4, 0.1, max_bytes=300),
        limits={"core.features.crdt.exchange.MAX_PART_CHANGES": 2},
    ),
    "processes come and go": scenario(
        "elements " * 6, 4.0, *[kill(at, number % 2 + 1, 0.05) for number, at in enumerate(times(1.5, 0.6, 4))]
    ),
    "long values on one member": Scenario(replace(LONG_VALUES, members=1, think=0.01, snapshot_log_bytes=20_000), []),
    "the policy ends under load": scenarios.CLEARED_POLICIES,
    "clients give up long sessions, and later move to a quorum": scenario(
        "tally tally texts stale_reads",
        11.0,
        cut(2.0, 1, 9.0),
        kill(2.0, 2, 6.0),
        session_timeout=(20.0, 20.0),
        **scenarios.FAST_ELECTIONS,
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario_breaks_no_rule(name: str) -> None:
    assert [SCENARIOS[name].run(seed).failure for seed in range(SEEDS)] == [None] * SEEDS


@pytest.mark.ci
def test_policy_ends_and_is_set_again() -> None:
    assert any("CRDT policy set again" in scenarios.CLEARED_POLICIES.run(seed).reached for seed in range(SEEDS))


def test_only_additions_of_forgotten_clients_may_count_twice() -> None:
    merges, remembered = Merges(), MergedAdditions()

    with applied({"core.state.subtrees.crdt.delta.MAX_CLIENTS": 2}):
        for number, client in enumerate((b"a", b"b", b"c"), 1):
            assert not merges.forgotten
            additions = {client: Additions(7, {7: Addition("/t", 1, 1, 1)})}
            remembered.add(client, 7, [7])
            merges.on_merged(Delta(DeltaId(1, 1, number), {"/t": Sum(1, 1, 0)}, additions), remembered)

    assert merges.forgotten == {(b"a", 7)}


def test_text_that_a_restore_has_recovered_is_not_written_again() -> None:
    """The check would take the second write for a replaced text that has come back."""
    values = iter(["1.13", "1.14"])

    assert choose_unused_text(lambda: next(values), {"1.13"}) == "1.14"
