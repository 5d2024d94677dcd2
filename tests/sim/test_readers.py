"""Simulator runs with reader processes. Their seeded bugs are in `bugs/readers.py`."""

from collections import Counter
from random import Random

import pytest

from coord.readers import link
from tests.sim.checks.readers import REPLACED_WITHIN
from tests.sim.faults.kinds import READER_POINTS, CrashReader, Fault, HangReader, LagReader
from tests.sim.faults.moves import Move
from tests.sim.generator.swarm import CHAIN, CRDT, draw, has_readers
from tests.sim.run import run_seed
from tests.sim.scenarios import READERS, READERS_OF_FOLLOWERS, Scenario
from tests.sim.test_seeds import assert_all_well

CRASHED = "reader replaced: it crashed"
HUNG = "reader replaced: it hung or lagged for 5 s"


def test_seeds_with_readers_include_all_other_kinds() -> None:
    runs = [draw(seed, 8.0, Random(seed)) for seed in range(1000) if has_readers(seed)]
    profiles = [profile for profile, _ in runs]

    assert len(runs) == 200
    assert {profile.hardware.readers for profile in profiles} == {1, 2, 3}
    assert {profile.seed % 4 for profile in profiles} > {CRDT, CHAIN}
    for kind in ("audit", "is_mixed", "is_lost", "early"):
        assert {bool(getattr(profile, kind)) for profile in profiles} == {False, True}, kind
    assert any(isinstance(fault, Move) for _, faults in runs for fault in faults)


def test_sessions_survive_a_crash_at_each_point_of_a_turn() -> None:
    faults = [CrashReader(1 + number / 2, 1, point) for number, point in enumerate(READER_POINTS)]

    outcome = Scenario(READERS.profile, faults).but(duration=4.0, session_timeout=(3.0, 3.0)).run(0)

    assert outcome.failure is None
    assert outcome.reached[CRASHED] >= 3
    assert "session expired" not in outcome.reached


def test_only_the_reader_that_does_not_continue_is_replaced() -> None:
    faults: list[Fault] = [
        LagReader(1.0, 1, 0.5, 0.2),
        HangReader(2.0, 1, 0.5, is_final=False),
        HangReader(3.0, 1, REPLACED_WITHIN, is_final=True),
    ]
    hanging = Scenario(READERS.profile, faults).but(duration=4.0, think=0.2, audit=True)

    outcome, again = hanging.run(0), hanging.run(0)

    assert outcome.failure is None
    assert outcome.reached[HUNG] == 1
    assert outcome.reached["Audited"] > 0
    assert outcome == again


@pytest.mark.parametrize("seeds", [range(1), pytest.param(range(1, 40), marks=pytest.mark.slow)], ids=str)
def test_guarantees_hold_while_main_processes_wait_for_readers(seeds: range, monkeypatch: pytest.MonkeyPatch) -> None:
    """With the real window, the simulator's small writes never fill a link."""
    monkeypatch.setattr(link, "PROBE_BYTES", 256)
    monkeypatch.setattr(link, "WINDOW_BYTES", 1024)
    faults: list[Fault] = [LagReader(0.5 + member / 4, member, 0.5, 0.1) for member in (1, 2, 3)]
    lagging = Scenario(READERS_OF_FOLLOWERS.profile, faults).but(workloads=("queue", "delegated") * 3, duration=2.0)

    assert [lagging.run(seed).failure for seed in seeds] == [None] * len(seeds)


@pytest.mark.slow
@pytest.mark.timeout(900)  # 40 whole seeds take 180 s alone, and more than twice as long beside the other slow tests
def test_seeds_reach_all_ends_of_a_reader() -> None:
    outcomes = [run_seed(seed) for seed in range(600, 800) if has_readers(seed)]
    reached = sum((Counter(outcome.reached) for outcome in outcomes), Counter[str]())

    assert_all_well(outcomes)
    assert reached["client of a reader"] > 1000
    assert reached.keys() >= {CRASHED, HUNG, "reader replaced: its main process installed a snapshot", "LagReader"}
