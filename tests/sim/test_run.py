"""Tests of whole simulator runs, of the reduction of failing runs, and of the command `python -m tests.sim`."""

import json
import re
from dataclasses import replace
from random import Random

import pytest
from click.testing import CliRunner

from tests.sim import seeds
from tests.sim.__main__ import main
from tests.sim.bugs import BUGS
from tests.sim.faults.kinds import (
    LEADER,
    NEXT_LEVEL_RAISED,
    BreakLink,
    CrashAfterPolicy,
    Fault,
    FillDisk,
    Freeze,
    Isolate,
    Kill,
    KillAll,
    LoseWrites,
    Upgrade,
)
from tests.sim.faults.moves import (
    Add,
    DamageLog,
    Mistype,
    Outage,
    PutBack,
    Remove,
    Replace,
    ReplaceAll,
    Return,
    SwapPart,
    Wipe,
)
from tests.sim.generator.moves import MAKERS as MOVES
from tests.sim.generator.swarm import MAKERS, draw, with_workloads
from tests.sim.run import run_seed
from tests.sim.scenarios import LONG_SESSIONS, SNAPSHOTS, TRIES, UPGRADE, Scenario, scenario, times
from tests.sim.shrink import rule_of, shrink

pytestmark = pytest.mark.ci

EVERYTHING_FAILS: list[Fault] = [
    Kill(1.0, 0, 0.5, True, None, None),
    Kill(2.0, 0, 0.5, True, "submit", 5),
    Isolate(3.0, 0, 1.0, True, True, False),
    Freeze(4.5, 0, 1.5),
    FillDisk(5.0, 1, 1.0),
    KillAll(6.5, 0.5),
]


def test_swarm_draws_all_kinds_of_seeds() -> None:
    profiles, faults = zip(*(draw(seed, 8.0, Random(seed)) for seed in range(300)), strict=True)

    calm = sum(not drawn for drawn in faults)
    assert 0.03 < calm / 300 < 0.25
    assert {profile.members for profile in profiles} == {1, 3, 5}
    assert {type(fault) for drawn in faults for fault in drawn} >= {
        type(fault) for fault in [*EVERYTHING_FAILS, BreakLink(0.0, 1, 2)]
    }
    assert len({type(fault) for drawn in faults for fault in drawn}) == len(
        [*MAKERS, Upgrade, LoseWrites, CrashAfterPolicy, *MOVES]
    )


def test_chosen_workloads_get_the_cluster_and_the_faults_of_the_seed() -> None:
    for seed in range(40):
        usual, usual_faults = draw(seed, 8.0, Random(seed))

        profile, faults = with_workloads(usual, usual_faults, ["mail", "lock"])

        assert profile.workloads == ("mail", "lock", "mail", "lock", *["chain_spread"] * usual.has_chain)
        restored = replace(profile, workloads=usual.workloads, think=usual.think, limits=usual.limits)
        assert restored == replace(usual, lock_load=None)
        assert profile.limits.items() >= usual.limits.items()
        assert [(type(one), one.at) for one in faults] == [(type(one), one.at) for one in usual_faults]
        assert all(getattr(fault, "client", 1) in range(1, 5) for fault in faults)


def test_cluster_survives_all_kinds_of_faults() -> None:
    assert scenario("queue register watch lock", 8.0, *EVERYTHING_FAILS, think=0.3, **SNAPSHOTS).run(0).failure is None


def test_level_rises_when_last_member_is_upgraded() -> None:
    """The level must not rise before that, however long the upgrade takes."""
    upgraded, incomplete = UPGRADE.run(0), Scenario(UPGRADE.profile, UPGRADE.faults[:-1]).run(0)

    assert (upgraded.failure, incomplete.failure) == (None, None)
    assert NEXT_LEVEL_RAISED not in incomplete.reached
    assert upgraded.reached[NEXT_LEVEL_RAISED] == upgraded.profile.members


MOVES_AND_WHAT_COMES_OF_THEM: list[tuple[list[Fault], str]] = [
    ([Add(3.0, 2, False, 0.0)], "voter added"),
    ([Add(3.0, 1, True, 0.3), SwapPart(5.0)], "learner added"),
    ([Mistype(3.0)], "change given up"),
    ([Add(3.0, 1, False, 0.0), Remove(5.0, LEADER, True)], "member removed"),
    ([Replace(3.0, LEADER, True)], "member replaced"),
    ([Replace(3.0, 2, True, mistake=3)], "change given up"),
    ([ReplaceAll(3.0)], "all replaced"),
    ([Remove(3.0, 2, False), Return(5.0, True)], "member returned wiped"),
    ([Remove(3.0, 2, False), Return(5.0, False)], "added again"),
    ([Wipe(3.0, LEADER, 0.5)], "data restored"),
    ([Wipe(3.0, 2, 0.5), Outage(4.0, 4.0)], "data restored"),
    ([PutBack(2.0, LEADER, 0.3, 1.0)], "data restored"),
    ([DamageLog(3.0, 2, 0.3)], "data restored"),
    ([LoseWrites(2.0 + 0.6 * number, number % 3 + 1, 0.2) for number in range(9)], "data restored"),
]


@pytest.mark.parametrize(("moves", "mark"), MOVES_AND_WHAT_COMES_OF_THEM)
def test_operator_completes_moves(moves: list[Fault], mark: str) -> None:
    scenario("queue", 7.0, *moves, think=0.4, member_change_timeout=1.0, **LONG_SESSIONS).reach(mark)


def test_torn_writes_are_truncated_at_restart() -> None:
    """The power fails in the middle of writes. Torn entries were never acknowledged."""
    failures = [Kill(at, LEADER, 0.1, True, "writing", None) for at in times(0.5, 0.3, 15)]

    scenario("queue queue", 5.0, *failures, members=1).reach("torn write truncated")


@pytest.mark.slow  # `test_command_prints_how_to_reproduce_a_failure` reduces a simpler one
def test_failing_seed_is_reduced(monkeypatch: pytest.MonkeyPatch) -> None:
    """For this bug, only the first restart of a member that has voted matters."""
    bug = BUGS["vote_is_not_written"]
    bug.put_in(monkeypatch)
    outcomes = (run_seed(seed, 5.0) for seed in range(TRIES))
    outcome = next(one for one in outcomes if bug.rule_broken_in(one) and len(one.faults) > 5)

    kept, smaller = shrink(outcome, outcome.profile.duration, on_progress=lambda line: None)

    assert rule_of(smaller) == rule_of(outcome)
    assert len(kept) == len(smaller.faults) < len(outcome.faults)
    again = run_seed(outcome.seed, 5.0, keep=lambda faults: [faults[position] for position in sorted(kept)])
    assert again == smaller


# -- the command `python -m tests.sim`


def invoke(*arguments: str) -> tuple[int, str]:
    result = CliRunner().invoke(main, arguments)
    assert result.exception is None or isinstance(result.exception, SystemExit), result.output
    return result.exit_code, result.output


def test_command_runs_one_seed() -> None:
    code, output = invoke("--seed", "3", "--time", "2")

    assert code == 0
    assert output.startswith("seed 3: all well.")
    assert f"trace {run_seed(3, 2.0).digest}" in output


def test_command_prints_events() -> None:
    code, output = invoke("--seed", "3", "--time", "1", "--verbose")

    assert code == 0
    assert "server 1 starts, incarnation" in output
    assert "all faults heal" in output


def test_command_prints_many_seeds_as_json() -> None:
    code, output = invoke("--seed", "5", "--seeds", "3", "--time", "1", "--json", "--recipes")

    assert code == 0
    lines = [json.loads(line) for line in output.splitlines()]
    assert [line["seed"] for line in lines] == [5, 6, 7]
    assert all(line["failure"] is None for line in lines)
    assert lines[0]["again"] == "python -m tests.sim --seed 5 --recipes --time 1"


def test_command_summarizes_many_seeds() -> None:
    code, output = invoke("--seed", "0", "--seeds", "2", "--time", "1", "--recipes")

    assert code == 0
    assert re.search(r"^seeds \d+ to \d+: all well; \d+ s simulated in .* × real time$", output, re.M)
    assert "requests answered" in output
    assert "BecameLeader" in output


def test_command_for_all_cores_runs_a_number_of_seeds_with_chosen_workloads() -> None:
    arguments = "--first 7 --seeds 2 --processes 1 --time 2 --workloads replicated"

    result = CliRunner().invoke(seeds.main, arguments.split())

    assert result.exit_code == 0
    assert re.search(r"\d update.*^2 passed, 0 failed$", result.output, re.M | re.S)
    assert seeds.try_seed(7, 0.1, ["lock"]).command == "python -m tests.sim --seed 7 --workloads lock --time 0.1"


def test_command_prints_how_to_reproduce_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    bug = BUGS["lease_clock_jumps_with_a_new_leader"]
    bug.put_in(monkeypatch)
    failing = (run_seed(seed, 3.0) for seed in range(TRIES))
    seed = next(one.seed for one in failing if bug.rule_broken_in(one) and one.faults)

    code, output = invoke("--seed", str(seed), "--seeds", "2", "--time", "3")

    assert code == 1
    assert "FAILED" in output
    assert "  again: python -m tests.sim --seed " in output
    enough = re.search(r"  enough: python -m tests.sim (.*)", output)
    assert enough is not None
    assert invoke(*enough[1].split())[0] == 1


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (("--seeds", "0"), "0 is not in the range x>=1"),
        (("--seed", "1", "--faults", "1,x"), "'1,x' is not a list of positions"),
        (("--workloads", "lock,nonsense"), "there is no workload 'nonsense'"),
        (("--seeds", "2", "--verbose"), "--verbose is for one seed"),
        (("--seeds", "2", "--faults", "1"), "--faults is for one seed"),
    ],
)
def test_command_rejects_invalid_arguments(arguments: tuple[str, ...], complaint: str) -> None:
    code, output = invoke(*arguments)

    assert code == 2
    assert complaint in output
