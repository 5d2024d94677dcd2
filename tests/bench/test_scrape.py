"""The benchmark of scrapes, on a real server."""

import pytest

from tests.bench.scrape import FIGURES, measure

pytestmark = [pytest.mark.slow, pytest.mark.e2e]


def test_scrapes_see_all_locks() -> None:
    """The durations have no upper limit here, because they depend on the other tests that use the machine."""
    results = measure(locks=150, rounds=1, duration=0.3)

    for figure in FIGURES:
        assert results.values[figure]["coord"][0] > 0
