"""`python -m tests.bench.lease_failover`: measure how long an unrenewed lease lives if the leader fails meanwhile."""

import base64
import json
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final

import click

from coord.cli.bench.load import LoadError
from coord_client.sync import connect
from coord_protocol.address import Address
from tests.bench.compare import Results, machine, publish
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord, Etcd
from tests.bench.recorded.report import Figure, Report

SESSION_TIMEOUT: Final = 10.0  # seconds
KILL_AFTER: Final = 2 / 3  # share of the TTL
POLL_INTERVAL: Final = 0.05  # seconds
SPARE_TIME: Final = 20.0  # seconds for a request or an election

FIGURES: Final = {
    "healthy": Figure("lifetime without a failure", "s"),
    "failover": Figure("lifetime with kill -9 of the leader", "s"),
}


@click.command(context_settings={"show_default": True})
@click.option("--ttl", type=click.IntRange(3, 600), default=30, help="Seconds for which the lease is acquired.")
@click.option("--data", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this file.")
def main(*, ttl: int, data: Path | None) -> None:
    """Acquire a lease at a follower, and wait until its key is deleted. Takes about five times the TTL."""
    results = measure(ttl)
    names = [Coord().name, Etcd().name]
    conditions = [
        f"Three servers, one run. The leader is killed {KILL_AFTER * ttl:g} s into the lease.",
        f"{machine()}.",
    ]
    publish(
        Report(f"python -m tests.bench.lease_failover --ttl {ttl}", conditions, names, results.rows(FIGURES, names)),
        data,
    )


def measure(ttl: int) -> Results:
    """Measure the `FIGURES` for coord and for etcd."""
    results = Results()
    for kind in (Coord(), Etcd()):
        with Ensemble(kind) as ensemble:
            ensemble.start()
            ensemble.await_all()
            results.add("healthy", kind.name, _measure_lifetime(ensemble, ttl, kills_leader=False))
            results.add("failover", kind.name, _measure_lifetime(ensemble, ttl, kills_leader=True))
    return results


def _measure_lifetime(ensemble: Ensemble, ttl: int, *, kills_leader: bool) -> float:
    leader = ensemble.leader()
    follower = ensemble.addresses[leader - 1]
    leased_key = _leased_key_in_coord if ensemble.kind.speaks_zookeeper else _leased_key_in_etcd

    began = time.monotonic()
    with leased_key(follower, ttl) as exists:
        if kills_leader:
            time.sleep(KILL_AFTER * ttl)
            ensemble.kill(leader)
        while exists():
            if time.monotonic() > began + 2 * ttl + SPARE_TIME:
                raise LoadError(f"{ensemble.kind.name}: the lease does not expire")
            time.sleep(POLL_INTERVAL)
        return time.monotonic() - began


@contextmanager
def _leased_key_in_coord(server: Address, ttl: int) -> Iterator[Callable[[], bool]]:
    """Create a key with a lease. Yield a function that returns whether the key still exists."""
    with connect(str(server), session_timeout=SESSION_TIMEOUT) as client:
        lease = client.lock("/lock").lease("benchmark")
        lease.acquire(ttl)
        lease.create("/key")
        yield lambda: client.exists("/key") is not None


@contextmanager
def _leased_key_in_etcd(server: Address, ttl: int) -> Iterator[Callable[[], bool]]:
    """Like `_leased_key_in_coord`, through etcd's JSON gateway."""

    def call(path: str, **fields: object) -> Any:
        connection.request("POST", f"/v3/{path}", json.dumps(fields))
        answer = connection.getresponse()
        if answer.status != 200:
            raise LoadError(f"etcd has refused {path}: {answer.read()!r}")
        return json.load(answer)

    key = base64.b64encode(b"key").decode()
    with closing(HTTPConnection(*server, timeout=SPARE_TIME)) as connection:
        lease = call("lease/grant", TTL=ttl)
        call("kv/put", key=key, lease=lease["ID"])
        yield lambda: "kvs" in call("kv/range", key=key, serializable=True)


if __name__ == "__main__":
    main()
