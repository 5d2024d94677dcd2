"""The benchmark of `coord top` runs."""

import pytest

from tests.bench.top import measure


@pytest.mark.ci
@pytest.mark.e2e
async def test_top_is_measured_while_it_draws() -> None:
    assert 0 < await measure(held=10, rate=20, duration=2.0) < 1
