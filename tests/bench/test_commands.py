"""The benchmark of short commands."""

import pytest

from tests.bench.commands import FIGURES, NAMES, measure


@pytest.mark.slow
@pytest.mark.e2e
@pytest.mark.needs("etcd")
def test_each_command_is_measured_for_both_tools() -> None:
    rows = measure(rounds=1).rows(FIGURES, NAMES)

    assert all(row.medians[name] > 0 for row in rows for name in NAMES)
