"""The kinds of servers that are compared: how to start each, find its leader, and write to it."""

import base64
import json
import os
import re
import secrets
import subprocess
import sys
from collections.abc import Sequence
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import NamedTuple

from coord.admin.four_letter_words import ask
from coord.cli.bench.load import LoadError
from coord.cli.bench.scenario import znode_fixture
from coord.testing.local.ports import LOOPBACK
from coord_protocol.address import Address
from tests.bench.ensembles import Layout
from tests.bench.machine import environment_with_bytecode, require
from tests.requirements import ZOOKEEPER_JAR
from tests.servers import delete_empty_zookeeper_logs, zookeeper_arguments

PROBE_TIMEOUT = 1.0  # seconds


class Coord:
    """coord from this repository, run with the current interpreter."""

    name = "coord"
    speaks_zookeeper = True
    program: Sequence[str] = (sys.executable, "-m", "coord", "serve")

    def check_installed(self) -> None:
        """Start coord once to compile its bytecode, as installers do, so that no measured start includes
        compilation."""
        command = [*self.program, "--help"]
        subprocess.run(command, env=environment_with_bytecode(), stdout=subprocess.DEVNULL, check=True)

    def command(self, layout: Layout, number: int) -> list[str]:
        members = [f"{peer + 1}={LOOPBACK}:{layout.from_afar(port)}" for peer, port in enumerate(layout.peer_ports)]
        return [
            *self.program,
            *("--id", str(number + 1)),
            *("--data", str(layout.of(number) / "data")),
            *("--client", f"{LOOPBACK}:{layout.client_ports[number]}"),
            *("--peer", f"{LOOPBACK}:{layout.peer_ports[number]}"),
            *("--members", ",".join(members)),
        ]

    def is_leading(self, address: Address) -> bool:
        return "Mode: leader" in ask(str(address), "srvr")

    def write_once(self, addresses: Sequence[Address]) -> bool:
        return create_once(addresses)


class ZooKeeperRelease(NamedTuple):
    version: str
    classpath: str


def find_zookeeper_release() -> ZooKeeperRelease:
    """Return the release whose jars are in the directory `$BENCH_ZK_JARS`, or else Debian's release."""
    directory = os.environ.get("BENCH_ZK_JARS")
    if not directory:
        return ZooKeeperRelease("3.8", ZOOKEEPER_JAR)

    prefixes = ("zookeeper-", "slf4j-api-", "metrics-core-", "snappy-java-")
    jars = sorted(jar for jar in Path(directory).glob("*.jar") if jar.name.startswith(prefixes))
    for jar in jars:
        if found := re.fullmatch(r"zookeeper-(\d+\.\d+)\.\d+\.jar", jar.name):
            return ZooKeeperRelease(found[1], ":".join(map(str, jars)))
    raise LoadError(f"BENCH_ZK_JARS: {directory} has no zookeeper-VERSION.jar; name the directory of a release's jars")


ZOOKEEPER_RELEASE = find_zookeeper_release()


class ZooKeeper:
    """ZooKeeper, configured as its manual recommends. The heap is limited so that three servers fit in memory."""

    name = f"ZooKeeper {ZOOKEEPER_RELEASE.version}"
    speaks_zookeeper = True

    def __init__(self, heap: str = "1g", **settings: str) -> None:
        """`settings`: more lines of `zoo.cfg`."""
        self._heap = heap
        self._settings = settings

    def check_installed(self) -> None:
        require("java", "a Java runtime", "default-jre-headless")
        require(ZOOKEEPER_JAR, "ZooKeeper", "zookeeper")

    def command(self, layout: Layout, number: int) -> list[str]:
        directory = layout.of(number)
        delete_empty_zookeeper_logs(directory)
        settings = {
            "tickTime": "2000",
            "initLimit": "10",
            "syncLimit": "5",
            "dataDir": str(directory),
            "clientPort": str(layout.client_ports[number]),
            "clientPortAddress": LOOPBACK,
            "maxClientCnxns": "0",
            "admin.enableServer": "false",
            "4lw.commands.whitelist": "srvr",
            **self._settings,
        }
        for peer, ports in enumerate(zip(layout.peer_ports, layout.other_ports, strict=True), 1):
            # A server listens on the ports of its own line.
            quorum, election = ports if peer == number + 1 else map(layout.from_afar, ports)
            settings[f"server.{peer}"] = f"{LOOPBACK}:{quorum}:{election}"
        configuration = directory / "zoo.cfg"
        configuration.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        (directory / "myid").write_text(f"{number + 1}\n")
        return ["java", f"-Xmx{self._heap}", *zookeeper_arguments(configuration, ZOOKEEPER_RELEASE.classpath)]

    def is_leading(self, address: Address) -> bool:
        return "Mode: leader" in ask(str(address), "srvr")

    def write_once(self, addresses: Sequence[Address]) -> bool:
        return create_once(addresses)


class Etcd:
    """Debian's etcd with default settings."""

    name = "etcd 3.4"
    speaks_zookeeper = False

    def check_installed(self) -> None:
        require("etcd", "etcd", "etcd-server")
        require("h2load", "h2load, which loads etcd,", "nghttp2-client")

    def command(self, layout: Layout, number: int) -> list[str]:
        client = f"http://{LOOPBACK}:{layout.client_ports[number]}"
        own = f"http://{LOOPBACK}:{layout.peer_ports[number]}"
        peers = [f"http://{LOOPBACK}:{layout.from_afar(port)}" for port in layout.peer_ports]
        return [
            *("etcd", "--name", f"n{number}", "--data-dir", str(layout.of(number) / "data")),
            *("--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", own, "--initial-advertise-peer-urls", peers[number]),
            *("--initial-cluster", ",".join(f"n{peer}={url}" for peer, url in enumerate(peers))),
            *("--initial-cluster-token", layout.directory.name, "--logger", "zap", "--log-level", "warn"),
        ]

    def is_leading(self, address: Address) -> bool:
        connection = HTTPConnection(*address, timeout=PROBE_TIMEOUT)
        try:
            connection.request("GET", "/metrics")
            return b"\netcd_server_is_leader 1" in connection.getresponse().read()
        except HTTPException as error:
            raise OSError(str(error)) from error
        finally:
            connection.close()

    def write_once(self, addresses: Sequence[Address]) -> bool:
        connection = HTTPConnection(*addresses[0], timeout=PROBE_TIMEOUT)
        try:
            return put(connection, "first", b"write")
        finally:
            connection.close()


def create_once(addresses: Sequence[Address]) -> bool:
    """Create a znode and delete it. Returns whether both were acknowledged."""
    path = f"/coord-bench-probe-{secrets.token_hex(4)}"
    try:
        with znode_fixture(addresses, PROBE_TIMEOUT) as probe:
            probe.create([path], b"")
            probe.delete([path])
    except LoadError:
        return False
    return True


def put(connection: HTTPConnection, key: str, value: bytes) -> bool:
    """Write once through etcd's JSON gateway. Returns whether the write was acknowledged. On an exception the
    connection is closed."""
    text = {"key": base64.b64encode(key.encode()).decode(), "value": base64.b64encode(value).decode()}
    try:
        connection.request("POST", "/v3/kv/put", json.dumps(text))
        answer = connection.getresponse()
        answer.read()
    except OSError, HTTPException:
        connection.close()
        return False
    return answer.status == 200
