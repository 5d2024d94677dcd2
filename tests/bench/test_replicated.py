"""Short runs of the benchmarks of the replicated state machine."""

import pytest

from tests.bench import large_state
from tests.bench.replicated import Load, measure, on_coord

pytestmark = [pytest.mark.slow, pytest.mark.e2e]


def test_counter_is_measured_on_coord() -> None:
    with on_coord() as pipes:
        rate, latency = measure(pipes, Load(outstanding=8, seconds=0.3))

    assert rate > 0
    assert latency > 0


def test_each_phase_of_a_large_state_is_measured() -> None:
    rows = list(large_state.measure(records=2200))

    assert {row.phase for row in rows} == {"grow", "save", "load"}
    assert all(row.longest.wait > 0 for row in rows)
    assert {row.replica for row in rows if row.longest.submit} == {"writer"}
