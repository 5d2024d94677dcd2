"""Unmodified kazoo and Java clients with TLS, on real coord servers and on ZooKeeper."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.handlers.threading import KazooTimeoutError
from kazoo.security import make_acl

from coord.testing.local.cluster import running
from coord.testing.local.ports import LOOPBACK, free_ports
from tests.certificates import Authority, CertFiles, serial_of, tls_options
from tests.e2e.clusters import TEST_TIMEOUT
from tests.requirements import ZOOKEEPER_JAR
from tests.servers import serving, zookeeper_command
from tests.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120)]

SUBJECT = 'alice, "A" + friends'
NETTY = ":/usr/share/java/netty-codec.jar:/usr/share/java/netty-resolver.jar"  # missing in zookeeper.jar's manifest


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def java_options(authority: Authority, cert_files: CertFiles) -> tuple[str, ...]:
    """TLS options for ZooKeeper's servers and clients."""
    return (
        *(f"-Dzookeeper.ssl.{store}.type=PEM" for store in ("keyStore", "trustStore")),
        f"-Dzookeeper.ssl.keyStore.location={cert_files.both}",
        f"-Dzookeeper.ssl.trustStore.location={authority.pem}",
    )


@contextmanager
def client(
    servers: str, authority: Authority, cert_files: CertFiles, timeout: float = TEST_TIMEOUT
) -> Iterator[KazooClient]:
    files = {"ca": str(authority.pem), "certfile": str(cert_files.cert), "keyfile": str(cert_files.key)}
    one = KazooClient(servers, use_ssl=True, **files)
    try:
        one.start(timeout=timeout)
        yield one
    finally:
        one.stop()
        one.close()


def as_alice(servers: str, authority: Authority, alice: CertFiles) -> object:
    """The ACL entry of a znode that was created with the scheme `auth`."""
    with client(servers, authority, alice) as kazoo:
        kazoo.create("/hers", b"", acl=[make_acl("auth", "", all=True)])
        assert kazoo.get("/hers")[0] == b""
        return kazoo.get_acls("/hers")[0]


@pytest.mark.needs("zookeeper")
async def test_certificate_gives_same_id_as_zookeeper(authority: Authority, tmp_path: Path) -> None:
    """ACLs compare ids as text: a differently formatted id would lock users out of their own data."""
    server, alice = authority.issue(LOOPBACK), authority.issue("alice@example.org", SUBJECT)
    (tmp_path / "zookeeper").mkdir()
    address = f"{LOOPBACK}:{free_ports(1)[0]}"
    command = zookeeper_command(
        tmp_path / "zookeeper",
        address,
        "-Dzookeeper.serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
        "-Dzookeeper.client.portUnification=true",
        "-Dzookeeper.authProvider.x509=org.apache.zookeeper.server.auth.X509AuthenticationProvider",
        *java_options(authority, server),
    )
    command[command.index("-cp") + 1] += NETTY
    with serving(command, address, tmp_path / "zookeeper"):
        expected = await trio.to_thread.run_sync(as_alice, address, authority, alice)
    async with running(tmp_path, 1, tls_options(authority, server)) as cluster:
        assert await trio.to_thread.run_sync(as_alice, cluster.servers, authority, alice) == expected


@pytest.mark.needs("zookeeper")
async def test_java_client_connects_with_tls(authority: Authority, tmp_path: Path) -> None:
    """It does not use OpenSSL, and it checks the server's name."""
    alice = authority.issue("alice@example.org", "alice")
    command = [
        *("java", "-Dzookeeper.client.secure=true", *java_options(authority, alice)),
        "-Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty",
        *("-cp", ZOOKEEPER_JAR + NETTY, "org.apache.zookeeper.ZooKeeperMain", "-server"),
    ]
    async with running(tmp_path, 1, tls_options(authority, authority.issue(LOOPBACK))) as cluster:
        shell = await trio.run_process([*command, cluster.servers, "whoami"], capture_stdout=True, capture_stderr=True)
        assert b"x509: CN=alice,OU=ops,O=Example" in shell.stdout


def use(servers: str, authority: Authority, kill_hers: Callable[[str], None]) -> None:
    """Alice's session moves to another server when hers dies, and keeps her identity."""
    alice, bob = authority.issue("alice@example.org", "alice"), authority.issue("bob@example.org", "bob")
    with client(servers, authority, alice) as hers, client(servers, authority, bob) as his:
        hers.create("/hers", b"x", acl=[make_acl("x509", "CN=alice,OU=ops,O=Example", all=True)])
        hers.create("/here", b"", ephemeral=True)
        his.sync("/hers")
        with pytest.raises(NoAuthError):
            his.get("/hers")
        session = hers.client_id[0]

        host, port, *_ = hers._connection._socket.getpeername()
        kill_hers(f"{host}:{port}")

        assert hers.retry(hers.get, "/hers")[0] == b"x"
        assert hers.client_id[0] == session
        assert his.retry(his.exists, "/here").ephemeralOwner == session


@pytest.mark.ci
async def test_session_with_certificate_moves_to_another_server(authority: Authority, tmp_path: Path) -> None:
    async with running(tmp_path, 3, tls_options(authority, authority.issue(LOOPBACK))) as cluster:

        def kill(address: str) -> None:
            member = next(member for member in cluster.members if cluster.address(member) == address)
            trio.from_thread.run(cluster.kill, member)

        await trio.to_thread.run_sync(use, cluster.servers, authority, kill)


def use_much(servers: str, authority: Authority, cert_files: CertFiles) -> None:
    with client(servers, authority, cert_files) as kazoo:
        value = bytes(range(256)) * 4000
        kazoo.create("/large", value)
        kazoo.create("/many")
        asked = [kazoo.create_async(f"/many/{number}", b"%d" % number) for number in range(1000)]
        assert [made.get(timeout=TEST_TIMEOUT) for made in asked] == [f"/many/{number}" for number in range(1000)]
        read = [kazoo.get_async("/large") for _ in range(6)]
        assert all(got.get(timeout=TEST_TIMEOUT)[0] == value for got in read)
        assert len(kazoo.get_children("/many")) == 1000


@pytest.mark.ci
async def test_tls_transfers_large_values_and_many_requests(authority: Authority, tmp_path: Path) -> None:
    async with running(tmp_path, 1, tls_options(authority, authority.issue(LOOPBACK))) as cluster:
        cert_files = authority.issue("alice@example.org")
        await trio.to_thread.run_sync(use_much, cluster.servers, authority, cert_files)


@pytest.mark.ci
async def test_renewed_certificate_is_used_without_restart(authority: Authority, tmp_path: Path) -> None:
    """Existing connections stay open."""
    port = free_ports(1)[0]
    server, alice = authority.issue(LOOPBACK), authority.issue("alice@example.org")
    context = authority.client_context(alice)
    more = ("--tls-client", f"{LOOPBACK}:{port}")
    async with running(tmp_path, 1, tls_options(authority, server) + more) as cluster:
        address = f"{LOOPBACK}:{port}"
        before = serial_of(address, context)
        with client(address, authority, alice) as kazoo:
            connection = kazoo._connection._socket

            authority.issue(LOOPBACK)

            await until(lambda: serial_of(address, context) != before)
            assert serial_of(cluster.servers, context) != before
            assert kazoo.exists("/")
            assert kazoo._connection._socket is connection


@pytest.mark.ci
async def test_client_with_expired_certificate_is_refused(authority: Authority, tmp_path: Path) -> None:
    def come_late() -> None:
        late = authority.issue("late@example.org", days=-1)
        with pytest.raises(KazooTimeoutError), client(cluster.servers, authority, late, timeout=1.0):
            pass

    async with running(tmp_path, 1, tls_options(authority, authority.issue(LOOPBACK))) as cluster:
        await trio.to_thread.run_sync(come_late)
        assert "certificate has expired" in cluster.log_tail(1)
        assert "`coord renew`" in cluster.log_tail(1)
