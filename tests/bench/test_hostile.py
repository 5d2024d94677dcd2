"""Attacks at a tenth of their size cause no election, no long turn, and no loss of a lock."""

import pytest

from tests.bench.hostile import ATTACKS, run

MAX_MS = 100.0  # ms of CPU time; 20 are usual here. An election begins after a second without heartbeats


@pytest.mark.ci
@pytest.mark.e2e
@pytest.mark.timeout(120)
def test_attacks_cause_no_election_and_no_long_turn() -> None:
    measured = run(0.1)

    assert [effect.attack for effect, _ in measured] == [attack.__name__ for attack in ATTACKS]
    assert {effect.attack: effect.elections for effect, _ in measured if effect.elections} == {}
    assert [effect.attack for effect, _ in measured if effect.lost_locks] == []
    assert {effect.attack: turns.cpu[-1] for effect, turns in measured if turns.cpu[-1] > MAX_MS} == {}
