"""The benchmark of all features runs."""

import pytest

from tests.bench.features import workloads
from tests.bench.features.__main__ import measure
from tests.bench.features.cases import CASES
from tests.bench.recorded.__main__ import recorded

SAMPLES = ["async/semaphore", "threads/replica", "commands/import"]
"""One row of each interface."""


@pytest.mark.e2e
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.ci if name in SAMPLES else pytest.mark.slow) for name in CASES]
)
def test_row_is_measured(name: str) -> None:
    cost = measure(CASES[name], size=4)

    assert cost.cpu_ms > 0
    assert cost.peak_megabytes > 0


def test_each_step_is_a_workload_or_a_command() -> None:
    for case in CASES.values():
        for step in case.step, *case.preparation:
            assert step.startswith("coord ") or hasattr(workloads, step)


def test_each_row_is_recorded() -> None:
    assert len([row for row in recorded("features").rows if row.medians]) == len(CASES)
