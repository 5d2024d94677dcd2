"""Prometheus discovers its targets in znodes. After each fault it sees a new target, and forgets a deleted one."""

import json
from typing import Final

from coord.testing.local.ports import LOOPBACK, free_ports
from coord_client.sync import connect
from tests.compatibility.apps.application import Application, Site, State
from tests.compatibility.apps.hosts import expect, get_json


class Prometheus:
    """A single server. It has no standby, so it is restarted when it is killed."""

    def __init__(self, site: Site) -> None:
        self._servers = site.servers
        self._expected: set[tuple[str, str]] = set()
        self._replace_targets()
        (self._port,) = free_ports(1)
        self._host = site.host("prometheus")
        settings = self._host.write("prometheus.yml", site.documented("yaml"))
        options = [f"--config.file={settings}", f"--web.listen-address={LOOPBACK}:{self._port}"]
        self._host.start(["prometheus", *options, "--storage.tsdb.path=data"])

    def state(self) -> State | None:
        self._host.ensure_running()
        targets = get_json(self._port, "/api/v1/targets").get("data", {}).get("activeTargets", ())
        known = {(target["scrapePool"], target["discoveredLabels"]["__address__"]) for target in targets}
        return State(self._host) if known == self._expected else None

    def verify(self) -> None:
        self._replace_targets()
        expect("Prometheus has exactly the new targets", self.state)

    def _replace_targets(self) -> None:
        (port,) = free_ports(1)
        endpoint = {"host": LOOPBACK, "port": port}
        records = {"nerve": endpoint, "serverset": {"serviceEndpoint": endpoint, "status": "ALIVE"}}
        with connect(self._servers) as client:
            for job, address in self._expected:
                client.delete(f"/{job}/{address}")
            for job, record in records.items():
                client.ensure_path(f"/{job}")
                client.create(f"/{job}/{LOOPBACK}:{port}", json.dumps(record).encode())
        self._expected = {(job, f"{LOOPBACK}:{port}") for job in records}


APPLICATION: Final = Application(
    "prometheus", "Prometheus", Prometheus, outage="no targets", programs={"prometheus": "prometheus"}
)
