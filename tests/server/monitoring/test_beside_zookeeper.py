"""Compare the answers of Debian's ZooKeeper and of coord, each with an equivalent client.

The constants list the differences with their reasons. Apart from them, coord's answers have the same structure.
"""

import json
import re
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from kazoo.client import KazooClient

from coord.testing.local.ports import free_ports
from coord_client._admin.four_letter_words import ask
from tests.server.monitoring.http_client import OPERATOR, SUPER_DIGEST
from tests.servers import serving, zookeeper_command

pytestmark = [pytest.mark.e2e, pytest.mark.needs("zookeeper")]

SERVLET_JAR = "/usr/share/java/servlet-api.jar"
"""Debian's zookeeper.jar does not find it by itself, and reports no error."""

JAVA = {
    *("java.version", "java.vendor", "java.home", "java.class.path", "java.library.path", "java.io.tmpdir"),
    *("java.compiler", "os.memory.free", "os.memory.max", "os.memory.total"),
}
NOT_COUNTED = {
    "fsync_threshold_exceed_count",  # a slow disk is visible in zk_max_fsynctime
    "auth_failed_count",
    "non_mtlslocal_conn_count",
    "non_mtlsremote_conn_count",
    "provider_null",  # a getter that Jackson mistakes for a property
}
LACKING = {"environment": JAVA, "server_stats": NOT_COUNTED, "stats": NOT_COUNTED}
"""ZooKeeper's keys that have no meaning here."""

OURS = {"environment": {"coord.version", "python.version", "python.implementation"}}

COMMANDS = """
    configuration connections dirs dump environment get_trace_mask hash initial_configuration is_read_only
    last_snapshot leader observers observer_connection_stat_reset ruok server_stats stats voting_view watches
    watches_by_path watch_summary zabstate connection_stat_reset stat_reset
"""
"""Commands to compare. `monitor` is tested separately, because ZooKeeper returns 400 internal values there.
`system_properties` is omitted, because these are Java's."""


WORDS = "ruok isro srvr stat cons conf dirs wchs wchc wchp gtmk hash icfg srst crst"


@dataclass
class Served:
    """A server with its addresses for clients and for HTTP."""

    address: str
    admin: str

    def get(self, name: str) -> dict[str, Any]:
        request = urllib.request.Request(f"http://{self.admin}/commands/{name}", headers={"Authorization": OPERATOR})
        with urllib.request.urlopen(request, timeout=5.0) as answer:
            document = json.loads(answer.read())
        assert isinstance(document, dict)
        return document


@dataclass
class Pair:
    zookeeper: Served
    coord: Served


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    first, second, third, fourth = (f"127.0.0.1:{port}" for port in free_ports(4))
    theirs, ours = Served(first, second), Served(third, fourth)
    directory = tmp_path_factory.mktemp("zookeeper")
    command = _with_everything(zookeeper_command(directory, theirs.address), directory, theirs.admin)
    own = tmp_path_factory.mktemp("coord")
    options = ["--client", ours.address, "--admin", ours.admin, "--data", str(own / "data"), "--four-letter-words", "*"]
    (digest_file := own / "super").write_text(SUPER_DIGEST)
    options += ["--super-digest-file", str(digest_file)]
    with (
        serving(command, theirs.address, directory),
        serving([sys.executable, "-m", "coord", "serve", *options], ours.address, own),
        _client(theirs.address),
        _client(ours.address),
    ):
        yield Pair(theirs, ours)


def _with_everything(command: list[str], directory: Path, admin: str) -> list[str]:
    """Enable all four-letter words and the AdminServer."""
    settings = directory / "zoo.cfg"
    text = settings.read_text().replace("admin.enableServer=false", "admin.enableServer=true")
    text = text.replace("4lw.commands.whitelist=srvr", "4lw.commands.whitelist=*")
    settings.write_text(f"{text}admin.serverAddress=127.0.0.1\nadmin.serverPort={admin.rpartition(':')[2]}\n")
    return [f"{part}:{SERVLET_JAR}" if part.endswith("zookeeper.jar") else part for part in command]


@contextmanager
def _client(address: str) -> Iterator[None]:
    """Open a session with an ephemeral znode and a data watch. ZooKeeper does not list child watches."""
    client = KazooClient(address)
    client.start()
    try:
        client.create("/four", b"")
        client.create("/four/e", b"", ephemeral=True)
        client.get("/four", watch=print)
        yield
    finally:
        client.stop()
        client.close()


def keys(document: object, path: str = "") -> set[str]:
    """Return the paths of all keys: `a.b`, and `a.[].b` for keys in lists. Session ids and times are replaced by
    `N`."""
    if isinstance(document, dict):
        named = {re.sub(r"^\d+$", "N", str(key)): value for key, value in document.items()}
        return {f"{path}{key}" for key in named} | {
            each for key, value in named.items() for each in keys(value, f"{path}{key}.")
        }
    if isinstance(document, list):
        return {each for item in document for each in keys(item, f"{path}[].")}
    return set()


@pytest.mark.parametrize("name", COMMANDS.split())
def test_documents_have_the_keys_of_zookeeper(pair: Pair, name: str) -> None:
    theirs, ours = (keys(server.get(name)) for server in (pair.zookeeper, pair.coord))

    lacking = {key for key in theirs - ours if key.rpartition("server_stats.")[2] not in LACKING.get(name, set())}
    assert lacking == set()
    assert ours - theirs == OURS.get(name, set())


def test_monitor_has_no_keys_unknown_to_zookeeper(pair: Pair) -> None:
    """Names of coord's own values begin with `coord_`, as in `mntr`."""
    theirs, ours = pair.zookeeper.get("monitor"), pair.coord.get("monitor")

    assert {key for key in ours.keys() - theirs.keys() if not key.startswith("coord_")} == set()


def test_metrics_without_a_prefix_exist_in_zookeeper(pair: Pair) -> None:
    """Debian has no PrometheusMetricsProvider. It exports the registry of `monitor`, where a summary has `cnt_`."""
    theirs = pair.zookeeper.get("monitor").keys() | {"quorum_size"}  # a standalone ZooKeeper has no quorum
    with urllib.request.urlopen(f"http://{pair.coord.admin}/metrics", timeout=10) as answer:
        ours = re.findall(r"# TYPE (?!coord_|process_)(\w+) (\w+)", answer.read().decode())

    assert ours
    assert {f"cnt_{name}" if kind == "summary" else name for name, kind in ours} - theirs == set()


def test_values_are_of_the_same_type(pair: Pair) -> None:
    """Scripts that compute with a number must not get text."""
    for name in ("configuration", "watch_summary", "dirs", "last_snapshot", "monitor"):
        theirs, ours = pair.zookeeper.get(name), pair.coord.get(name)

        for key in theirs.keys() & ours.keys():
            assert type(theirs[key]) is type(ours[key]), f"{name}: {key}"


def shape(text: str) -> list[str]:
    """Return the lines without the parts that differ between servers."""
    text = re.sub(r"version: .*", "version", text)
    text = re.sub(r"(Dir=|lop=)[^,\n]+", r"\1", text)
    text = re.sub(r"expire at .*", "expire at", text)
    text = re.sub(r",lcxid=0x\w+", "", text)  # unknown to coord; ZooKeeper also omits it if it is unknown
    return re.sub(r"0x[0-9a-f]+|-?\d+(\.\d+)?", "N", text).splitlines()


@pytest.mark.parametrize("word", WORDS.split())
def test_words_have_the_lines_of_zookeeper(pair: Pair, word: str) -> None:
    theirs, ours = (shape(ask(server.address, word)) for server in (pair.zookeeper, pair.coord))

    assert sorted(ours) == sorted(theirs), "connections come in any order"


def test_dump_has_the_lines_of_zookeeper(pair: Pair) -> None:
    """ZooKeeper also lists the previous expiry time of a renewed session, without any session."""
    theirs, ours = (shape(ask(server.address, "dump")) for server in (pair.zookeeper, pair.coord))

    assert set(ours) == set(theirs)


def test_crst_resets_counters_of_connections(pair: Pair) -> None:
    """The server's own counters continue."""
    before = pair.coord.get("server_stats")["server_stats"]["packets_received"]

    ask(pair.coord.address, "crst")

    (client,) = (each for each in pair.coord.get("connections")["connections"] if each["session_id"])
    assert client["packets_received"] <= 1, "a ping may have come meanwhile"
    assert pair.coord.get("server_stats")["server_stats"]["packets_received"] >= before


def test_srst_resets_counters_of_the_server(pair: Pair) -> None:
    ask(pair.coord.address, "srst")

    statistics = pair.coord.get("server_stats")["server_stats"]
    assert statistics["packets_received"] <= 1
    assert statistics["max_latency"] == 0
