"""The benchmark of worker pools, on real servers."""

import pytest

from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord
from tests.bench.places import PLACES
from tests.bench.pool_workers import PARTITIONS, WORKERS
from tests.bench.pools import measure

pytestmark = [pytest.mark.slow, pytest.mark.e2e, pytest.mark.needs("gcc")]


def test_client_with_all_addresses_writes_in_one_round_trip_between_regions() -> None:
    place = PLACES["regions"]
    with Ensemble(Coord(), place=place) as ensemble:
        ensemble.start()
        ensemble.await_all()

        milliseconds = measure("coord", "write", ensemble, 1)

    assert 1 < milliseconds / place.added.round_trip_ms < 1.5  # 1.67 if the clients stayed at random servers


def test_new_worker_interrupts_only_its_own_share() -> None:
    with Ensemble(Coord(), place=PLACES["zones"]) as ensemble:
        ensemble.start()

        assert measure("coord", "partitions", ensemble, 1) == PARTITIONS // (WORKERS + 1)
