"""The benchmarks of leases, on real servers."""

import pytest

from tests.bench import lease_failover
from tests.bench.leases import measure

pytestmark = [pytest.mark.slow, pytest.mark.e2e]


def test_leases_expire_together_while_other_clients_keep_their_locks() -> None:
    results = measure(leases=1000)

    assert results.values["late"]["coord"][0] > 0


@pytest.mark.needs("etcd")
def test_failover_restarts_the_ttl_in_etcd_but_not_in_coord() -> None:
    lifetimes = lease_failover.measure(ttl=6).values["failover"]

    assert 6 <= lifetimes["coord"][0] < 10 < lifetimes["etcd 3.4"][0]
