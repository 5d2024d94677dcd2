"""Members, clients and commands on a machine whose name servers are slow, wrong or down."""

import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.packaging.namespaces import machine
from tests.packaging.processes import HEALTH_CHECK, Server, finished, started

pytestmark = [pytest.mark.needs("namespaces"), pytest.mark.e2e]

COORD = [sys.executable, "-m", "coord"]

NAME_SERVERS = """
import socket, struct
dead, alive = socket.socket(type=socket.SOCK_DGRAM), socket.socket(type=socket.SOCK_DGRAM)
dead.bind(("127.0.0.8", 53))
alive.bind(("127.0.0.9", 53))
print("ready", flush=True)
while True:  # each name has the address 127.0.0.1
    query, sender = alive.recvfrom(512)
    question = query[12 : query.index(0, 12) + 5]
    is_a = question[-3] == 1
    record = struct.pack(">HHHIH4B", 0xC00C, 1, 1, 60, 4, 127, 0, 0, 1) if is_a else b""
    alive.sendto(query[:2] + struct.pack(">5H", 0x8180, 1, is_a, 0, 0) + question + record, sender)
"""

CONNECT = """
import sys, anyio, coord_client, coord_client.sync
async def main():
    async with coord_client.connect(sys.argv[1], session_timeout=4):
        print("connected")
if sys.argv[2] == "threads":
    with coord_client.sync.connect(sys.argv[1], session_timeout=4):
        print("connected")
else:
    anyio.run(main, backend=sys.argv[2])
"""


@contextmanager
def machine_with(directory: Path, hosts: str = "", resolver: str = "", setup: str = "true") -> Iterator[list[str]]:
    """Create a machine whose /etc/hosts and /etc/resolv.conf are files in `directory`."""
    for name, text in ("hosts", hosts), ("resolv.conf", resolver):
        (directory / name).write_text(text)
        setup += f"; mount --bind {directory / name} /etc/{name}"
    with machine(setup) as inside:
        yield inside


def serve(directory: Path, member: int, *flags: str) -> list[str]:
    return [*COORD, "serve", "--id", str(member), "--data", f"{directory}/data{member}", *flags]


def test_server_waits_for_its_name_and_reports_a_loopback_address(tmp_path: Path) -> None:
    config = tmp_path / "coord.toml"
    config.write_text(f'data = "{tmp_path}/data1"\n[members]\n1 = "node1:2281"\n')
    with (
        machine_with(tmp_path) as inside,
        started([*inside, *serve(tmp_path, 1, "--config", str(config))], {}, tmp_path / "log") as server,
    ):
        server.until_logged("to listen for members on node1:2281: cannot resolve node1")
        assert "WARNING" not in server.log.read_text().splitlines()[-1]
        (tmp_path / "hosts").write_text("127.0.1.1 node1\n")

        server.until_logged("became leader")

    assert "node1 resolves to the loopback address 127.0.1.1" in server.log.read_text()


@pytest.mark.slow
def test_everything_connects_while_the_first_name_server_is_down(tmp_path: Path) -> None:
    """Each look-up takes 5 s, which is longer than any attempt to connect, and than the timeouts of the clients."""
    with (
        machine_with(tmp_path, resolver="nameserver 127.0.0.8\nnameserver 127.0.0.9\n") as inside,
        ExitStack() as stack,
    ):

        def start(name: str, *command: str) -> Server:
            return stack.enter_context(started([*inside, *command], {}, tmp_path / f"{name}.log"))

        start("dns", sys.executable, "-c", NAME_SERVERS).until_logged("ready")
        members = "1=one.test:2281,2=two.test:2282"
        servers = [
            start(str(n), *serve(tmp_path, n, "--members", members, "--client", f"127.0.0.1:218{n}")) for n in (1, 2)
        ]
        for server in servers:
            server.until_logged("this is cluster")

        hosts = "one.test:2181,two.test:2182"
        clients = [start(loop, sys.executable, "-c", CONNECT, hosts, loop) for loop in ("trio", "asyncio", "threads")]
        clients += [start(words[0], *COORD, *words, "--servers", hosts) for words in (["ls", "/"], ["status"])]
        for client in clients:
            assert client.process.wait(60) == 0, client.log.read_text()

        (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.8\noptions timeout:30\n")
        began = time.monotonic()
        assert finished([*inside, *COORD, "ls", "/", "--servers", "dead.test,127.0.0.1"], {}).returncode == 0
        failed = finished([*inside, *COORD, "ls", "/", "--servers", "dead.test", "--timeout", "1"], {})
        assert "cannot resolve dead.test: the name server has not answered yet" in failed.stderr
        assert time.monotonic() - began < 25, "a command has waited for the look-up"


@pytest.mark.slow
def test_join_and_health_check_work_while_the_first_name_server_is_down(tmp_path: Path) -> None:
    """A look-up takes 5 s: longer than the health check waits for a port, and than a member waits for a connection."""
    with (
        machine_with(tmp_path, resolver="nameserver 127.0.0.8\nnameserver 127.0.0.9\n") as inside,
        ExitStack() as stack,
    ):

        def start(name: str, *command: str) -> Server:
            return stack.enter_context(started([*inside, *command], {}, tmp_path / f"{name}.log"))

        start("dns", sys.executable, "-c", NAME_SERVERS).until_logged("ready")
        members = "--members=1=127.0.0.1:2281,3=127.0.0.1:2283"
        start("3", *serve(tmp_path, 3, members, "--client=127.0.0.1:2183"))
        start("1", *serve(tmp_path, 1, members)).until_logged("this is cluster")
        start("2", *serve(tmp_path, 2, "--peer=127.0.0.1:2282", "--client=127.0.0.1:2182", "--join=one.test:2281"))
        adding = start("add", *COORD, "member", "add", "2", "two.test:2282")

        health = finished([*inside, *HEALTH_CHECK, "/dev/null"], {"COORD_CLIENT": "one.test:2181"})

        assert health.returncode == 0, health.stderr
        assert adding.process.wait(60) == 0, adding.log.read_text()
        assert "member 2 has a vote" in adding.log.read_text()


@pytest.mark.slow
def test_member_tries_each_address_and_keeps_it_and_follows_a_new_one(tmp_path: Path) -> None:
    """Member 2 has no address for member 1, so only member 1 can make the link."""
    hosts = "10.0.0.9 two\n10.0.1.2 two\nfd00::9 two\n"  # no answer, the member, and no route
    setup = "ip link add in type veth peer name out; ip link set in up; ip link set out up"
    setup += "; ip address add 10.0.0.1/24 dev in; ip address add 10.0.1.2 dev lo; ip address add 10.0.1.3 dev lo"
    with machine_with(tmp_path, hosts, setup=setup) as inside:

        def member(n: int, peer: str) -> list[str]:
            return [
                *inside,
                *serve(tmp_path, n, "--members", "1=one:2281,2=two:2282", "--peer", peer, "--client", f"[::]:218{n}"),
            ]

        with started(member(1, "127.0.0.1:2281"), {}, tmp_path / "1.log") as one:
            one.until_logged("10.0.0.9: the connection timed out")
            for ip, new_hosts in ("10.0.1.2", hosts), ("10.0.1.2", ""), ("10.0.1.3", "10.0.1.3 two\n"):
                (tmp_path / "hosts").write_text(new_hosts)
                with started(member(2, f"{ip}:2282"), {}, tmp_path / "2.log") as two:
                    two.until_logged("linked to member 1")
