"""The operator socket: access rights and files."""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import coord
from coord.admin import Admin
from coord.platform.sockets import can_identify_peers
from coord.server.network.operator_socket import may_operate, open_operator_socket
from coord_client import connect, sync
from coord_client._connecting import open_client
from coord_client._session.connecting.host_provider import HostProvider
from coord_protocol.address import parse_hosts
from coord_protocol.errors import NotOperator
from tests.operating import operate

UNPRIVILEGED_USER = 65534

CONNECT = f"""
import os, socket, sys
os.setuid({UNPRIVILEGED_USER})
for path in sys.argv[1:]:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(10)
        try:
            sock.connect(path)
            print(sock.recv(1))
        except OSError as error:
            print(type(error).__name__)
"""


needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can start a process of another user")


@pytest.fixture
def without_credentials(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.delattr("socket.SO_PEERCRED", raising=False)
    monkeypatch.delattr("socket.LOCAL_PEERCRED", raising=False)
    can_identify_peers.cache_clear()
    yield
    can_identify_peers.cache_clear()


@pytest.mark.ci  # the default tier has the same result for every user
@needs_root
@pytest.mark.needs_linux("/proc")
def test_process_of_another_user_is_refused(caplog: pytest.LogCaptureFixture) -> None:
    """Linux refuses the connection. If the process was given access to the socket, the server refuses it."""
    with coord.embedded() as server, sync.connect(server.address) as client:
        socket = operate(client, Admin.status).operator_socket
        assert socket is not None
        os.chmod(socket.path, 0o666)
        descriptor = int(Path(socket.path).name)
        command = [sys.executable, "-c", CONNECT, socket.path, f"/proc/self/fd/{descriptor}"]
        done = subprocess.run(command, pass_fds=[descriptor], capture_output=True, text=True, check=True)

    assert done.stdout.split() == ["PermissionError", "b''"]
    assert f"refused user {UNPRIVILEGED_USER} on the socket for operators" in caplog.text


@pytest.mark.ci  # the default tier has the same result for every user
@needs_root
@pytest.mark.usefixtures("without_credentials")
def test_directory_keeps_another_user_out_if_peers_are_unknown() -> None:
    with coord.embedded() as server, sync.connect(server.address) as client:
        socket = operate(client, Admin.status).operator_socket
        assert socket is not None
        os.chmod(socket.path, 0o666)
        done = subprocess.run([sys.executable, "-c", CONNECT, socket.path], capture_output=True, text=True, check=True)

    assert done.stdout == "PermissionError\n"


@pytest.mark.usefixtures("without_credentials")
def test_private_directory_lasts_as_long_as_the_server() -> None:
    with coord.embedded() as server, sync.connect(server.address) as client:
        socket = operate(client, Admin.status).operator_socket
        assert socket is not None
        directory = Path(socket.path).parent

        assert directory.stat().st_mode & 0o777 == 0o700
        assert operate(client, Admin.snapshot).zxid
    assert not directory.exists()


@pytest.mark.needs_linux("peer credentials")
def test_unknown_user_is_refused_where_peers_can_be_identified() -> None:
    assert not may_operate(None)


@pytest.mark.needs_linux("/proc")
def test_operator_socket_leaves_no_file(socket_directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """So no file is left when the server is killed, either."""
    monkeypatch.setattr(tempfile, "tempdir", str(socket_directory))
    with coord.embedded() as server, sync.connect(server.address) as client:
        operate(client, Admin.snapshot)
        assert list(socket_directory.iterdir()) == []


async def test_operator_client_finds_the_local_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client is connected to a server whose operator socket cannot be reached, as if it were on another machine."""
    too_long = tmp_path / ("x" * 100)  # too long for the path of a Unix socket
    too_long.mkdir()
    async with coord.embedded() as here:
        monkeypatch.setattr(tempfile, "tempdir", str(too_long))
        async with coord.embedded() as elsewhere:
            with pytest.raises(NotOperator):
                async with connect(elsewhere.address) as client:
                    await Admin(client).snapshot()
            addresses = parse_hosts(f"{elsewhere.address},{here.address}")[0]
            in_order = HostProvider(addresses, shuffle=lambda addresses: None, jitter=lambda: 1.0)
            async with open_client(elsewhere.address, host_provider=in_order) as client:
                assert (await Admin(client).snapshot()).zxid


def test_server_leaves_a_new_directory_with_the_name_of_its_deleted_directory() -> None:
    with ExitStack() as resources:
        opened = open_operator_socket([], resources)
        assert opened is not None
        directory = Path(opened.address.name).parent
        if directory.exists():
            pytest.skip("on this system, the directory stays until the server stops")
        directory.mkdir()

    assert directory.exists()
    directory.rmdir()
