"""The benchmark of uncontended locks, on real servers."""

from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial

import pytest

from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord
from tests.bench.uncontended_locks import CANDIDATES, COORD, PLACE, compare, open_application
from tests.bench.volatile_locks import advisory_locks, redis_locks

pytestmark = [pytest.mark.slow, pytest.mark.e2e, pytest.mark.needs("gcc")]


def test_each_candidate_waits_for_two_replicated_commits() -> None:
    """The rates have no lower limit here, because they depend on the other tests that use the machine."""
    with Ensemble(Coord(), place=PLACE) as ensemble, open_application() as application:
        ensemble.start()
        results = compare(dict.fromkeys(CANDIDATES, ensemble), {}, application, rounds=1, duration=0.3)

    for figure in "secure", "servers", "secure servers":
        assert results.values[figure][COORD][0] > 0
    for name in CANDIDATES:
        assert results.values["alone"][name][0] >= 2 * PLACE.added.write_ms
        assert results.values["rate"][name][0] > 0


@pytest.mark.needs("postgresql", "redis")
@pytest.mark.parametrize("open_locks", [partial(advisory_locks, PLACE, 2), redis_locks], ids=["PostgreSQL", "Redis"])
def test_lock_of_another_system_excludes_a_second_holder(open_locks) -> None:
    def hold(name: str) -> None:
        with lock(name):
            pass

    with open_locks() as lock, ThreadPoolExecutor(1) as pool:
        with lock("/a"):
            pool.submit(hold, "/b").result(30)
            second = pool.submit(hold, "/a")
            assert not wait([second], timeout=0.3).done
        second.result(30)
