"""The tools during an outage, and at wrong ports, with real servers."""

import json
from functools import partial
from pathlib import Path

import pytest
import trio

from coord.cli.servers.doctor.handshake import diagnose_connection
from coord.server.peers.handshake import AuthFailure
from coord.testing.local.cluster import LocalCluster, running
from coord.testing.local.ports import free_ports
from coord_client import Client, ConnectionLost, connect
from coord_protocol.address import Address
from tests.certificates import Authority, peer_tls_variables
from tests.cli.commands import TEST_TIMEOUT, Ended, Shell

pytestmark = pytest.mark.e2e

LOST = "quorum lost: 1 of 3 members runs"


async def ask(servers: str, *arguments: str, **environment: str) -> Ended:
    return await trio.to_thread.run_sync(
        partial(Shell(servers).ask, *arguments, stdin=b"", COLUMNS="200", **environment)
    )


async def until_status_says(words: str, servers: str, **environment: str) -> Ended:
    with trio.fail_after(TEST_TIMEOUT):
        while words not in (ended := await ask(servers, "status", **environment)).text:
            await trio.sleep(0.1)
    return ended


def cluster_of_three(directory: Path, *options: str) -> LocalCluster:
    ports = free_ports(6)
    return LocalCluster(directory, ports[:3], ports[3:], options=options)


@pytest.mark.slow
async def test_all_tools_explain_a_cluster_that_never_had_a_leader(tmp_path: Path) -> None:
    http = f"127.0.0.1:{free_ports(1)[0]}"
    async with cluster_of_three(tmp_path, "--four-letter-words=srvr", f"--http={http}", "--prune=3h") as cluster:
        await cluster.start_soon(1)
        address = cluster.address(1)

        status = await until_status_says(LOST, address)
        top, doctor = await ask(address, "top", "--once", "--interval=100ms"), await ask(address, "doctor")
        members, document = await ask(address, "member", "list"), (await ask(address, "status", "--json")).document
        get = await ask(address, "get", "/", "--timeout=1s")
        astray = await ask(http, "status")
        run = Shell(address).coord
        lock = await trio.to_thread.run_sync(run, "lock", "/a", "--timeout=1s", "--", "true")
        at_peer, at_http = [
            await trio.to_thread.run_sync(diagnose_connection, Address.parse(wrong), None, 5)
            for wrong in (cluster.peer_address(1), http)
        ]

    for ended in status, top, doctor, members:
        assert LOST in ended.text
        assert "member 1: candidate in term 0, last index 0" in ended.text
        assert "start members 2 and 3" in ended.text
    assert (status.code, doctor.code, get.code) == (1, 1, 3)
    assert (document["quorum"]["summary"], document["servers"][0]["status"]["member"]) == (LOST, 1)
    assert LOST in get.stderr
    assert LOST in lock.stderr
    assert "the present holders are unknown" in top.text
    assert "mntr" not in doctor.text
    assert "check that this is a client port" in astray.text
    assert "peer port" in at_peer.message
    assert "HTTP port" in at_http.message
    for text in doctor.text, cluster.log_tail(1, 100):
        assert "timing.prune = 10800 s is implausibly long" in text


@pytest.mark.parametrize(
    ("greeting", "words"),
    [
        (b"SSH-2.0-OpenSSH\r\n", "another service"),
        (b"This ZooKeeper instance is not currently serving requests\n", "ZooKeeper without a quorum"),
        (b"", "closes each connection"),
    ],
)
async def test_doctor_recognizes_other_services(greeting: bytes, words: str, nursery: trio.Nursery) -> None:
    async def greet(stream: trio.SocketStream) -> None:
        if await stream.receive_some():
            await stream.send_all(greeting)

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, greet, [listener])

    finding = await trio.to_thread.run_sync(diagnose_connection, Address(*listener.socket.getsockname()), None, 5)

    assert words in finding.message


@pytest.mark.slow
async def test_status_without_a_quorum_needs_tls_and_the_required_login(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    cert_files = authority.issue("127.0.0.1")
    (users := tmp_path / "users").write_text(json.dumps({"ann": "secret"}))
    options = [f"--tls-cert={cert_files.cert}", f"--tls-key={cert_files.key}", "--tls-required"]
    async with cluster_of_three(tmp_path, *options, f"--sasl-users={users}", "--required-auth=sasl") as cluster:
        await cluster.start_soon(1)
        address, tls = cluster.address(1), {"COORD_TLS_CA": str(authority.pem)}

        await until_status_says(LOST, address, COORD_AUTH="sasl:ann:secret", **tls)
        stranger, plain = await ask(address, "status", **tls), await ask(address, "doctor")
        wrong = await ask(address, "doctor", COORD_AUTH="sasl:ann:wrong", **tls)

    assert "login needed" in stranger.text
    assert LOST not in stranger.text
    assert "accepts only TLS" in plain.text
    assert "correct the credentials" in wrong.text


@pytest.mark.slow
async def test_status_and_doctor_name_certificates_of_different_cas(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    async with cluster_of_three(tmp_path) as cluster:
        for member in 1, 2:
            cluster.environments[member] = peer_tls_variables(Authority(tmp_path_factory.mktemp("ca")))
            await cluster.start_soon(member)

        ended = await until_status_says("no leader: 2 of 3 members run", cluster.address(1))
        doctor = await ask(cluster.address(1), "doctor")

    for text in ended.text, doctor.text:
        assert AuthFailure.TLS.value in " ".join(text.split())


@pytest.mark.slow
async def test_survivor_with_too_many_waiting_writes_reports_its_status(tmp_path: Path) -> None:
    """Back-pressure stops a server from reading requests, and only a quorum could end it."""

    async def write(client: Client) -> None:
        with trio.move_on_after(3), pytest.raises(ConnectionLost):
            await client.create("/large", bytes(1_000_000), sequence=True)

    async with running(tmp_path) as cluster:
        address = cluster.address(3)
        await cluster.kill(1)
        await cluster.leader()
        assert "2 of 3 members run; the cluster tolerates no further failure" in (await ask(address, "doctor")).text
        async with connect(address) as first, connect(address) as second:
            await cluster.kill(2)
            async with trio.open_nursery() as nursery:
                for client in [first, second] * 20:
                    nursery.start_soon(write, client)

        await until_status_says(LOST, address)
        assert LOST in (await ask(address, "backup", str(tmp_path / "backup"), "--timeout=1s")).stderr
