"""A short slice of `tests.bench.readers`."""

import pytest

from tests.bench.readers import LOADS, measure, server_with

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def test_readers_share_the_work() -> None:
    with server_with(4) as server:
        server.start()
        figures = measure(server, LOADS["get 64 × 1"], 0.5)

    assert figures.busiest < figures.server / 2
