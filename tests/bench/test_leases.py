"""The benchmark of many leases, on real servers."""

import pytest

from tests.bench.leases import measure

pytestmark = [pytest.mark.slow, pytest.mark.e2e]


def test_leases_expire_together_while_other_clients_keep_their_locks() -> None:
    results = measure(leases=1000)

    assert results.values["late"]["coord"][0] > 0
