"""The benchmark of the history runs."""

import pytest

from tests.bench import history


@pytest.mark.slow
@pytest.mark.e2e
async def test_benchmark_reads_a_history_that_is_mostly_in_files() -> None:
    figures = await history.measure(50_000)

    assert figures["files of the history, MB"] > 2
