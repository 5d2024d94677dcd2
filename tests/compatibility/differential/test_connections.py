"""What a client sees around its requests, at ZooKeeper and at coord: handshakes, and the ends of connections."""

import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from subprocess import Popen
from typing import Final

import pytest

from coord.admin.four_letter_words import ask
from coord.testing.local.ports import LOOPBACK, free_ports
from tests.compatibility.differential import servers
from tests.compatibility.differential.connection_cases import (
    DIFFERENT,
    EXISTS,
    MAX_WAIT,
    SAME,
    Server,
    handshake,
    watched_ephemeral,
)
from tests.servers import serving, wait_while_running, zookeeper_command

pytestmark = [pytest.mark.needs("zookeeper"), pytest.mark.e2e]

KINDS: Final = ("zookeeper", "coord")


@pytest.fixture(scope="module", params=KINDS)
def running(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, str]]:
    """The kind and the address of a server."""
    with getattr(servers, request.param)(tmp_path_factory.mktemp(request.param)) as address:
        yield request.param, address


@pytest.fixture
def server(running: tuple[str, str]) -> Iterator[Server]:
    with ExitStack() as stack:
        yield Server(running[1], stack)


@pytest.mark.parametrize("name", SAME)
def test_client_sees_the_same(server: Server, name: str) -> None:
    case, expected = SAME[name]

    assert case(server) == expected


@pytest.mark.parametrize("name", DIFFERENT)
def test_client_sees_a_known_difference(running: tuple[str, str], server: Server, name: str) -> None:
    difference = DIFFERENT[name]

    assert difference.case(server) == getattr(difference, running[0]), difference.reason


@pytest.mark.slow
def test_silent_clients_are_disconnected(server: Server) -> None:
    mute, unfinished = server.dial(), server.dial()
    unfinished.send(handshake()[:-1])
    client = server.connect(4000)
    watcher = watched_ephemeral(server, client)

    assert (client.ask(), watcher.ask()) == ("closed", "event")
    # ZooKeeper sends the event before it closes the session's connections, which would include a new one.
    assert (watcher.ask(EXISTS), server.dial().greet(client.resumption())) == ("OK", "expired")
    assert (mute.ask(), unfinished.ask()) == ("closed", "closed")


def command_of(kind: str, directory: Path, address: str, members: int) -> list[str]:
    """Return the command that starts a single server, or the first member of a cluster."""
    peers = {member: free_ports(2) for member in range(1, members + 1) if members > 1}
    if kind == "coord":
        listed = ",".join(f"{member}={LOOPBACK}:{port}" for member, (port, _) in peers.items())
        cluster = ("--id", "1", "--members", listed) if peers else ()
        return [
            sys.executable,
            "-m",
            "coord",
            "serve",
            "--data",
            str(directory / "data"),
            "--client",
            address,
            *cluster,
        ]
    (directory / "myid").write_text("1")
    lines = {f"server.{member}": f"{LOOPBACK}:{port}:{election}" for member, (port, election) in peers.items()}
    return zookeeper_command(directory, address, settings={"initLimit": "10", "syncLimit": "5", **lines})


def answers_words(address: str) -> bool:
    try:
        return bool(ask(address, "srvr"))
    except OSError:
        return False


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_server_without_a_quorum_closes_each_handshake(kind: str, tmp_path: Path) -> None:
    address, log = f"{LOOPBACK}:{free_ports(1)[0]}", tmp_path / "log"
    with ExitStack() as stack:
        output = stack.enter_context(log.open("wb"))
        process = stack.enter_context(Popen(command_of(kind, tmp_path, address, 3), stdout=output, stderr=output))
        stack.callback(process.kill)
        wait_while_running(lambda: answers_words(address), process, log)
        server = Server(address, stack)
        assert server.dial().greet(handshake(timeout_ms=40_000)) == "closed"  # coord first waits for an election

        start = time.monotonic()
        for data in (handshake(), handshake(1 << 40), handshake(read_only=True), handshake(zxid=1 << 60)):
            assert server.dial().greet(data) == "closed"

        assert time.monotonic() - start < 4
        assert "not currently serving requests" in ask(address, "srvr")


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_shutdown_closes_connections_and_keeps_sessions(kind: str, tmp_path: Path) -> None:
    address = f"{LOOPBACK}:{free_ports(1)[0]}"
    command = command_of(kind, tmp_path, address, 1)
    with ExitStack() as stack:
        server = Server(address, stack)
        with serving(command, address, tmp_path) as process:
            client, mute = server.connect(30_000), server.dial()
            process.terminate()
            assert (client.ask(), mute.ask()) == ("closed", "closed")
            process.wait(MAX_WAIT)

        with serving(command, address, tmp_path):
            assert server.dial().greet(client.resumption()) == "session"
