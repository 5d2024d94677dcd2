"""The benchmark of worker pools, on real servers."""

import time
from contextlib import ExitStack
from functools import partial

import pytest

from coord.testing.local.ports import LOOPBACK
from coord_client.sync import Client
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord
from tests.bench.places import PLACES
from tests.bench.pool_workers import PARTITIONS, WORKERS, dial_across_regions
from tests.bench.pools import measure, ports_seen_from_a_follower
from tests.client.opening import open_sync_client
from tests.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.e2e, pytest.mark.needs("gcc")]


def test_client_with_all_addresses_writes_in_one_round_trip_between_regions() -> None:
    """A write through a far server needs at least two round trips, also on a fast machine."""
    place = PLACES["regions"]

    def milliseconds_of_write(client: Client) -> float:
        began = time.perf_counter()
        client.set("/", b"")
        return 1000 * (time.perf_counter() - began)

    with Ensemble(Coord(), place=place) as ensemble, ExitStack() as stack:
        ensemble.start()
        ensemble.await_all()
        servers = ",".join(f"{LOOPBACK}:{port}" for port in stack.enter_context(ports_seen_from_a_follower(ensemble)))

        dial = partial(dial_across_regions, servers)
        for client in [stack.enter_context(open_sync_client(servers, dial=dial)) for _ in range(8)]:
            wait_until(lambda: milliseconds_of_write(client) < 1.5 * place.added.round_trip_ms)  # noqa: B023


def test_new_worker_interrupts_only_its_own_share() -> None:
    with Ensemble(Coord(), place=PLACES["zones"]) as ensemble:
        ensemble.start()

        assert measure("coord", "partitions", ensemble, 1) == PARTITIONS // (WORKERS + 1)
