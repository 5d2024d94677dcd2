"""The benchmark of slow disks, with real processes."""

import pytest

from tests.bench.kinds import Coord
from tests.bench.slow_disks import HOLDERS, measure


@pytest.mark.slow
@pytest.mark.e2e
def test_holders_keep_their_locks_while_all_disks_are_slow() -> None:
    outcome = measure(Coord(), sync=1.2, seconds=15.0)

    assert outcome.locks == HOLDERS
    assert 3 <= outcome.writes <= 15, "writes go on, and each takes a slow sync"
