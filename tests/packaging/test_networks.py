"""A server with the image's settings, in networks with and without IPv6."""

import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.packaging.namespaces import machine
from tests.packaging.processes import HEALTH_CHECK, IMAGE_SETTINGS, finished, started

pytestmark = [pytest.mark.needs("namespaces"), pytest.mark.e2e]

SERVE = ["coord", "serve", "--config", IMAGE_SETTINGS]

ASK = """
import socket, sys
with socket.create_connection((sys.argv[1], sys.argv[2]), 30) as sock:
    sock.sendall(sys.argv[3].encode())
    print(sock.makefile().read())
"""

USE_IP_ACL = """
from coord_client import ACL
from coord_client.sync import connect
with connect("127.0.0.1:2181") as client:
    client.get(client.create("/a", acl=[ACL(31, "ip", "127.0.0.1")]))
"""


def ask(inside: list[str], host: str, port: int, request: str) -> str:
    return finished([*inside, sys.executable, "-S", "-c", ASK, host, str(port), request], {}).stdout


def test_image_listens_on_all_addresses(tmp_path: Path) -> None:
    variables = {"COORD_DATA": str(tmp_path / "data")}
    with machine("true") as inside, started([*inside, *SERVE], variables, tmp_path / "log") as server:
        server.until_logged("became leader")

        for host in ("127.0.0.1", "::1"):
            assert ask(inside, host, 2181, "ruok") == "imok\n"
            assert "200" in ask(inside, host, 2381, "GET /health/live HTTP/1.0\r\n\r\n")
        assert finished([*inside, *HEALTH_CHECK, IMAGE_SETTINGS], {}).returncode == 0
        # The ACL matches only if the server sees the client's IPv4 address without the prefix of IPv6.
        client = finished([*inside, sys.executable, "-c", USE_IP_ACL], {})
        assert client.returncode == 0, client.stderr


@pytest.mark.slow
@pytest.mark.parametrize("host", ["[::]", "localhost"])
def test_server_starts_where_ipv6_is_disabled(tmp_path: Path, host: str) -> None:
    (tmp_path / "hosts").write_text("::1 localhost\n127.0.0.1 localhost\n")
    variables = {"COORD_CLIENT": f"{host}:2181", "COORD_DATA": str(tmp_path / "data")}
    setup = f"echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6; mount --bind {tmp_path}/hosts /etc/hosts"
    with machine(setup) as inside, started([*inside, *SERVE], variables, tmp_path / "log") as server:
        server.until_logged("became leader")

        assert finished([*inside, *HEALTH_CHECK, "/dev/null"], variables).returncode == 0


@pytest.mark.slow
def test_members_meet_by_ipv6_in_the_network_of_one_host(tmp_path: Path) -> None:
    """The names of the members resolve only after their start."""
    hosts = tmp_path / "hosts"
    hosts.write_text("")
    setup = f"ip address add fd00::1 dev lo; mount --bind {hosts} /etc/hosts"
    with machine(setup) as inside, ExitStack() as stack:
        servers = []
        for n in (1, 2, 3):
            variables = {
                "COORD_ID": str(n),
                "COORD_MEMBERS": "1=zk1:12281,2=zk2:22281,3=zk3:32281",
                "COORD_CLIENT": f"0.0.0.0:{n}2181",
                "COORD_PEER": f"0.0.0.0:{n}2281",
                "COORD_HTTP": f"0.0.0.0:{n}2381",
                "COORD_DATA": str(tmp_path / str(n)),
            }
            servers.append(stack.enter_context(started([*inside, *SERVE], variables, tmp_path / f"{n}.log")))
        for server in servers:
            server.until_logged("listening for members on [::]")

        hosts.write_text("fd00::1 zk1 zk2 zk3\n")

        for server in servers:
            server.until_logged("this is cluster")
        modes = [ask(inside, "fd00::1", int(f"{n}2181"), "srvr") for n in (1, 2, 3)]
        assert not any("standalone" in mode for mode in modes)
        assert len({server.log.read_text().partition("this is cluster")[2].split()[0] for server in servers}) == 1
