"""Patroni with two PostgreSQL servers. There is never a second primary, and each row reaches the replica."""

import os
import subprocess
from contextlib import suppress
from typing import Final

import psutil

from coord.testing.local.ports import LOOPBACK, free_ports
from tests.compatibility.apps.application import Application, Site, State
from tests.compatibility.apps.hosts import WAIT_TIMEOUT, Host, expect, get_json
from tests.requirements import POSTGRESQL

LOCAL_SETTINGS: Final = """
name: {home.name}
restapi: {{listen: "{host}:{rest}", connect_address: "{host}:{rest}"}}
postgresql:
  listen: "{host}:{port}"
  connect_address: "{host}:{port}"
  data_dir: {home}/data
  bin_dir: {programs}
  pgpass: {home}/pgpass
  basebackup: {{checkpoint: fast}}
  pg_hba: ["local all all trust", "host all all {host}/32 trust", "host replication all {host}/32 trust"]
  authentication:
    superuser: {{username: postgres, password: unused}}
    replication: {{username: replicator, password: unused}}
  parameters: {{unix_socket_directories: {home}}}
"""


class Node(Host):
    """A Patroni and its PostgreSQL server."""

    def __init__(self, site: Site, name: str) -> None:
        home = site.directory / name
        super().__init__(home, "postgres" if os.geteuid() == 0 else None)  # PostgreSQL refuses to run as root
        site.add(self)
        self.rest, self._port = free_ports(2)
        local = LOCAL_SETTINGS.format(home=home, host=LOOPBACK, rest=self.rest, port=self._port, programs=POSTGRESQL)
        settings = self.write("patroni.yml", site.documented("yaml") + local)
        self.start([site.python, "-m", "patroni", settings], HOME=str(home), LC_ALL="C.UTF-8")

    def processes(self) -> list[psutil.Process]:
        """Include PostgreSQL, which Patroni detaches from itself."""
        found, data = super().processes(), self.directory / "data"
        with suppress(FileNotFoundError, ValueError, psutil.Error):  # PostgreSQL does not run
            server = psutil.Process(int((data / "postmaster.pid").read_text().partition("\n")[0]))
            if data.samefile(server.cwd()):  # the file of a killed server may name an unrelated process
                found += [server, *server.children()]
        return found

    def query(self, statement: str) -> str:
        """Return the output of a statement; empty if it fails."""
        command = [str(POSTGRESQL / "psql"), "-XAtc", statement, f"host={LOOPBACK} port={self._port} user=postgres"]
        return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_TIMEOUT, check=False).stdout.strip()


class Patroni:
    """A primary and a replica."""

    def __init__(self, site: Site) -> None:
        self._nodes = [Node(site, "node1")]
        expect("the first node is the primary", self.state)
        expect("the table is created", lambda: self._nodes[0].query("CREATE TABLE numbers (number int)"))
        self._nodes.append(Node(site, "node2"))
        expect("the second node is a replica", lambda: get_json(self._nodes[1].rest, "/replica"))
        self._rows = 0

    def state(self) -> State | None:
        answers = {node: get_json(node.rest, "/primary") for node in self._nodes}  # the check of a load balancer
        primaries = [node for node, answer in answers.items() if answer.get("role") == "primary"]
        assert len(primaries) <= 1, "both nodes are primaries"
        return State(primaries[0], answers[primaries[0]]["postmaster_start_time"]) if primaries else None

    def verify(self) -> None:
        nodes = [node for node in self._nodes if node.is_running()]
        insert, count = "INSERT INTO numbers VALUES (1)", "SELECT count(*) FROM numbers"
        writers = expect("a row is inserted", lambda: [node for node in nodes if node.query(insert)])
        assert len(writers) == 1, "both nodes accept writes"
        self._rows += 1
        expect("each node has all rows", lambda: all(node.query(count) == str(self._rows) for node in nodes))


APPLICATION: Final = Application(
    "patroni",
    "Patroni",
    Patroni,
    outage="no primary",
    session_timeout=20,
    programs={str(POSTGRESQL / "postgres"): "postgresql", "/usr/bin/python3": "python3"},
    packages=["patroni[zookeeper,psycopg3]==4.1.5", "kazoo==2.11.0"],
    python="/usr/bin/python3",  # the user postgres cannot run an interpreter in the home directory of root
)
