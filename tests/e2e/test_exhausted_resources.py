"""Clients that use up the connections, file descriptors and time of a real server: it continues to serve existing
sessions."""

import socket
import struct
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from coord.cli.common.exit_codes import ExitCode
from coord.testing.local.ports import free_ports
from coord_client.sync import connect
from coord_protocol.address import Address
from tests.cli.commands import Shell
from tests.servers import coord_command, serving, wait_while_running

pytestmark = pytest.mark.e2e

HELLO = struct.pack(">iiqiqi", 44, 0, 0, 30_000, 0, 16) + bytes(16)
"""A request for a session."""


@dataclass
class Served:
    client: str
    peer: str
    http: str
    process: subprocess.Popen[bytes]
    log: Path


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    """A server that may open 600 files, and is configured for 10,000 clients."""
    directory = tmp_path_factory.mktemp("crowded")
    client, peer, http = (f"127.0.0.1:{port}" for port in free_ports(3))
    command = [
        *("sh", "-c", 'ulimit -n 600; exec "$@"', "sh"),
        *(sys.executable, "-m", "coord", "serve", "--data", str(directory / "data"), "--four-letter-words", "*"),
        *("--client", client, "--members", f"1={peer}", "--http", http, "--snapshot-log-bytes", "1000000"),
    ]
    with serving(command, client, directory) as process:
        yield Served(client, peer, http, process, directory / "log")


@contextmanager
def crowd(address: str, size: int, says: bytes) -> Iterator[None]:
    """Open connections that send `says` and then stay idle. Refused ones are ignored."""
    with ExitStack() as resources:
        for _ in range(size):
            sock = resources.enter_context(socket.create_connection(Address.parse(address), timeout=5.0))
            try:
                sock.sendall(says)
                if says is HELLO:
                    sock.recv(1)  # wait for the session; a pending connection might be closed in favour of the next one
            except OSError:
                continue
        yield


@pytest.mark.ci
def test_server_reserves_descriptors_for_its_files(server: Served) -> None:
    """It needs one for each snapshot and each new log file; without one it would end."""
    with connect(server.client) as client:
        client.create("/a")
        with (
            crowd(server.client, 400, HELLO),
            crowd(server.http, 60, b"GET /comm"),
            crowd(server.peer, 60, b""),
        ):
            for _ in range(30):
                client.set("/a", bytes(100_000))
            wait_while_running(lambda: "snapshot saved" in server.log.read_text(), server.process, server.log)
            with urllib.request.urlopen(f"http://{server.http}/commands/ruok", timeout=5.0) as answer:
                assert answer.status == 200
        client.delete("/a")
    text = server.log.read_text()
    assert "accepting 344 clients at a time, not limits.max_connections = 10000: the limit of open files is 600" in text
    assert "refused a client from 127.0.0.1: limits.max_connections = 344 is reached" in text


@pytest.mark.ci
def test_commands_are_refused_at_the_limit_until_silent_sessions_expire(tmp_path: Path) -> None:
    """A firewall silences a client in this way: its connections stay open."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = coord_command(address, tmp_path, "--max-connections=3", "--max-session=5")
    shell = Shell(address)

    with serving(command, address, tmp_path), crowd(address, 5, HELLO):
        assert shell.ask("session", "list", "--timeout=0.3").code == ExitCode.UNREACHABLE
        assert shell.ask("session", "list", "--timeout=30").code == ExitCode.DONE
