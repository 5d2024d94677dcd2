"""The periodic jobs of an application in a cluster of `coord init`: its alert in a real Prometheus, and its locks."""

import json
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

import pytest

from coord.cli.setup.hosts import HTTP_OFFSET
from coord.testing.local.ports import LOOPBACK, free_ports
from coord_client import BadArguments, NoAuth
from coord_client.sync import connect
from tests.cli.commands import Shell
from tests.cli.setup.clusters import coord, local_hosts, serving
from tests.e2e.clusters import TEST_TIMEOUT
from tests.server.monitoring.prometheus import ALERTS

pytestmark = [pytest.mark.ci, pytest.mark.e2e]


class Cluster(NamedTuple):
    address: str
    http_port: int
    shop: str
    """Profile of the application `shop`."""
    other: str


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("jobs") / "cluster"
    (address,) = local_hosts(1)
    coord("init", address, "--folder", folder)
    with serving(folder):
        profiles = [
            coord("app", "add", name, "--folder", folder, "--timeout=60").lines[0] for name in ("shop", "other")
        ]
        yield Cluster(address, int(address.rpartition(":")[2]) + HTTP_OFFSET, *profiles)


def fetch(port: int, path: str) -> str:
    """Return the body of the answer, or "" while the server is starting."""
    connection = HTTPConnection(LOOPBACK, port, timeout=10)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.read().decode() if answer.status == 200 else ""
    except ConnectionError:
        return ""
    finally:
        connection.close()


def wait_for_alerts(port: int, subtrees: list[str]) -> None:
    """Wait until Prometheus fires the alert for exactly these subtrees."""
    deadline = time.monotonic() + TEST_TIMEOUT
    while True:
        answer = fetch(port, "/api/v1/alerts")
        labels = (
            [each["labels"] for each in json.loads(answer)["data"]["alerts"] if each["state"] == "firing"]
            if answer
            else []
        )
        if sorted(each["subtree"] for each in labels if each["alertname"] == "CoordPeriodicJobInTrouble") == subtrees:
            return
        assert time.monotonic() < deadline, answer
        time.sleep(0.2)


@pytest.mark.needs("prometheus")
def test_prometheus_fires_for_a_failed_run_and_for_a_job_without_workers(cluster: Cluster, tmp_path: Path) -> None:
    """The rules are the shipped ones, with a delay of 1 s."""
    (tmp_path / "alerts.yml").write_text(re.sub(r"for: \w+", "for: 1s", ALERTS.read_text(encoding="utf-8")))
    settings = {
        "global": {"scrape_interval": "500ms", "evaluation_interval": "500ms"},
        "rule_files": ["alerts.yml"],
        "scrape_configs": [{"job_name": "coord", "static_configs": [{"targets": [f"{LOOPBACK}:{cluster.http_port}"]}]}],
    }
    (tmp_path / "prometheus.yml").write_text(json.dumps(settings))
    (port,) = free_ports(1)
    command = [
        "prometheus",
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        f"--web.listen-address={LOOPBACK}:{port}",
    ]

    with subprocess.Popen(command, cwd=tmp_path) as prometheus:
        try:
            with connect(profile=cluster.shop) as shop, shop.once_per("/secret/backup", 3600, wait=True) as run:
                run.record_failure("disk full")
            with connect(profile=cluster.other) as other, other.once_per("/secret/poll", "* * * * * *", wait=True):
                pass
            wait_for_alerts(port, ["/other", "/shop"])
            metrics = fetch(cluster.http_port, "/metrics")

            forced = Shell("").coord("once", "/secret/backup", "--force", "--profile", str(cluster.shop), "--", "true")
            assert forced.code == 0
            wait_for_alerts(port, ["/other"])
        finally:
            prometheus.kill()

    assert 'coord_periodic_jobs{subtree="/shop",state="failed"} 1' in metrics
    assert 'coord_periodic_jobs{subtree="/other",state="overdue"} 1' in metrics
    assert "secret" not in metrics


def test_refused_lock_names_both_remedies_in_the_paths_of_its_application(cluster: Cluster) -> None:
    with connect(profile=cluster.shop) as client:
        with client.once_per("/report", 3600):
            pass
        attempts: list[Callable[[], object]] = [
            client.lock("/report").acquire,
            client.lock("/report", shared=True).acquire,
            client.lock("/report", permits=2).acquire,
            lambda: client.lock("/report").lease("ann").acquire(ttl=60),
            lambda: client.election("/report").run(lambda _: None),
        ]
        for attempt in attempts:
            with pytest.raises(BadArguments, match=r"^/report: .* /report/lock.* /report/clock"):
                attempt()
        for command in ["lock", "/report"], ["lease", "acquire", "/report", "--owner=ann", "--ttl=60"]:
            ended = Shell("").coord(*command, "--profile", str(cluster.shop), *["--", "true"] * (command[0] == "lock"))
            assert (ended.code, " /report/lock" in ended.stderr) == (2, True), ended.stderr

        with connect(f"{cluster.address}/", profile=cluster.other) as stranger, pytest.raises(NoAuth):
            stranger.lock("/shop/report").acquire()

        with client.lock("/report/lock"):
            client.delete("/report/clock")
        with client.lock("/report"):
            pass
