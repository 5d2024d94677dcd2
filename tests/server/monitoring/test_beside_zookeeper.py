"""Compare the answers of Debian's ZooKeeper and of coord, each with an equivalent client.

coord's answers have the same structure. Only the values that have no meaning in coord are missing.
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

from coord.admin.four_letter_words import ask
from coord.testing.local.ports import free_ports
from tests.servers import serving, zookeeper_command

pytestmark = [pytest.mark.e2e, pytest.mark.needs("zookeeper")]

SERVLET_JAR = "/usr/share/java/servlet-api.jar"
"""Debian's zookeeper.jar does not find it by itself, and reports no error."""

WORDS = "ruok isro srvr stat cons conf dirs wchs wchc wchp gtmk hash icfg srst crst"


@dataclass
class Served:
    """A server with its addresses for clients and for HTTP."""

    address: str
    http: str

    def get(self, name: str) -> dict[str, Any]:
        with urllib.request.urlopen(f"http://{self.http}/commands/{name}", timeout=5.0) as answer:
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
    command = _with_everything(zookeeper_command(directory, theirs.address), directory, theirs.http)
    own = tmp_path_factory.mktemp("coord")
    options = ["--client", ours.address, "--http", ours.http, "--data", str(own / "data"), "--four-letter-words", "*"]
    with (
        serving(command, theirs.address, directory),
        serving([sys.executable, "-m", "coord", "serve", *options], ours.address, own),
        _client(theirs.address),
        _client(ours.address),
    ):
        yield Pair(theirs, ours)


def _with_everything(command: list[str], directory: Path, http: str) -> list[str]:
    """Enable all four-letter words and the AdminServer."""
    settings = directory / "zoo.cfg"
    text = settings.read_text().replace("admin.enableServer=false", "admin.enableServer=true")
    text = text.replace("4lw.commands.whitelist=srvr", "4lw.commands.whitelist=*")
    settings.write_text(f"{text}admin.serverAddress=127.0.0.1\nadmin.serverPort={http.rpartition(':')[2]}\n")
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


def test_ruok_is_the_same(pair: Pair) -> None:
    assert pair.coord.get("ruok") == pair.zookeeper.get("ruok")


def test_monitor_has_no_keys_unknown_to_zookeeper(pair: Pair) -> None:
    """Names of coord's own values begin with `coord_`, as in `mntr`."""
    theirs, ours = pair.zookeeper.get("monitor"), pair.coord.get("monitor")

    assert {key for key in ours.keys() - theirs.keys() if not key.startswith("coord_")} == set()


def test_metrics_without_a_prefix_exist_in_zookeeper(pair: Pair) -> None:
    """Debian has no PrometheusMetricsProvider. It exports the registry of `monitor`, where a summary has `cnt_`."""
    theirs = pair.zookeeper.get("monitor").keys() | {"quorum_size"}  # a standalone ZooKeeper has no quorum
    with urllib.request.urlopen(f"http://{pair.coord.http}/metrics", timeout=10) as answer:
        ours = re.findall(r"# TYPE (?!coord_|process_)(\w+) (\w+)", answer.read().decode())

    assert ours
    assert {f"cnt_{name}" if kind == "summary" else name for name, kind in ours} - theirs == set()


def test_values_are_of_the_same_type(pair: Pair) -> None:
    """Scripts that compute with a number must not get text."""
    theirs, ours = pair.zookeeper.get("monitor"), pair.coord.get("monitor")

    assert [key for key in theirs.keys() & ours.keys() if type(theirs[key]) is not type(ours[key])] == []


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
    before = pair.coord.get("monitor")["packets_received"]

    ask(pair.coord.address, "crst")

    (received,) = re.findall(r"recved=(\d+).*sid=", ask(pair.coord.address, "cons"))
    assert int(received) <= 1, "a ping may have come meanwhile"
    assert pair.coord.get("monitor")["packets_received"] >= before


def test_srst_resets_counters_of_the_server(pair: Pair) -> None:
    ask(pair.coord.address, "srst")

    statistics = pair.coord.get("monitor")
    assert statistics["packets_received"] <= 1
    assert statistics["max_latency"] == 0
