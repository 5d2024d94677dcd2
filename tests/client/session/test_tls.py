"""Tests of the client with TLS, on trio, on asyncio and in threads: client identity and server verification."""

import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest

from coord.testing.local.ports import LOOPBACK, free_ports
from coord_client import CREATOR_ALL_ACL, connect
from coord_client import sync as in_threads
from coord_client._session.dialing import close_now, dial_tcp
from coord_protocol.address import Address
from coord_protocol.errors import NoAuth, OperationTimeout
from tests.certificates import Authority, tls_options
from tests.servers import coord_command, serving
from tests.waiting import WAIT_TIMEOUT

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("ca"))


@pytest.fixture(scope="module")
def address(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Address of a server that requires client certificates."""
    directory = tmp_path_factory.mktemp("server")
    address, cert_files = f"{LOOPBACK}:{free_ports(1)[0]}", authority.issue(LOOPBACK)
    command = [
        *(sys.executable, "-m", "coord", "serve", "--data", str(directory / "data"), "--client", address),
        *("--tls-cert", str(cert_files.cert), "--tls-key", str(cert_files.key), "--tls-ca", str(authority.pem)),
        "--no-tls-required",
    ]
    with serving(command, address, directory):
        yield address


@pytest.fixture
def context(authority: Authority) -> ssl.SSLContext:
    return authority.client_context(authority.issue("alice@example.org", "alice"))


@pytest.mark.parametrize("backend", ["trio", "asyncio"])
def test_client_has_the_identity_of_its_certificate(address: str, context: ssl.SSLContext, backend: str) -> None:
    async def use() -> None:
        async with connect(address, tls=context) as alice, connect(address) as stranger:
            await alice.create(f"/{backend}", bytes(900_000), acl=CREATOR_ALL_ACL)
            assert len((await alice.get(f"/{backend}")).data) == 900_000
            with pytest.raises(NoAuth):
                await stranger.get(f"/{backend}")

    anyio.run(use, backend=backend)


def test_tls_works_in_threads(address: str, context: ssl.SSLContext) -> None:
    with in_threads.connect(address, tls=context) as alice:
        assert ("x509", "CN=alice,OU=ops,O=Example") in alice.who_am_i()


@pytest.mark.ci
def test_tls_true_trusts_the_cas_of_the_system(
    address: str, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This server then asks for a client certificate, which shows that the client has accepted the server."""
    with pytest.raises(OperationTimeout, match="certificate verify failed"):
        in_threads.connect(address, tls=True, connect_timeout=0.3)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.pem))
    with pytest.raises(OperationTimeout, match="certificate required"):
        in_threads.connect(address, tls=True, connect_timeout=0.3)


@pytest.mark.parametrize("tls", [None, True])
async def test_connect_takes_tls_files_from_variables(
    address: str, authority: Authority, monkeypatch: pytest.MonkeyPatch, *, tls: bool | None
) -> None:
    monkeypatch.setenv("COORD_SERVERS", address)
    monkeypatch.setenv("COORD_TLS_CA", str(authority.pem))
    monkeypatch.setenv("COORD_TLS_CERT", str(authority.issue("alice@example.org", "alice").both))
    async with connect(tls=tls) as alice:
        assert ("x509", "CN=alice,OU=ops,O=Example") in await alice.who_am_i()


@pytest.mark.ci
async def test_untrusted_server_is_reported_with_the_reason(address: str, tmp_path: Path) -> None:
    context = Authority(tmp_path).client_context()
    with pytest.raises(OperationTimeout, match="certificate verify failed"):
        async with connect(address, tls=context, connect_timeout=1.0):
            pass


@pytest.mark.ci
async def test_missing_client_certificate_is_reported_with_the_reason(address: str, authority: Authority) -> None:
    with pytest.raises(OperationTimeout, match="certificate required"):
        async with connect(address, tls=authority.client_context(), connect_timeout=1.0):
            pass


@pytest.mark.ci
def test_measurement_of_the_distance_causes_no_warning_at_a_secure_server(
    authority: Authority, context: ssl.SSLContext, tmp_path: Path
) -> None:
    address = Address(LOOPBACK, free_ports(1)[0])
    options = (*tls_options(authority, authority.issue(LOOPBACK)), "--tls-required")
    log = tmp_path / "log"

    async def connect_without_data() -> None:
        await close_now(await dial_tcp(address))

    command = coord_command(str(address), tmp_path, *options)
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as server:
        try:
            with in_threads.connect(str(address), tls=context, connect_timeout=WAIT_TIMEOUT) as client:
                earlier_lines = log.read_text()
                for backend in "trio", "asyncio":
                    anyio.run(connect_without_data, backend=backend)
                client.create("/after")
        finally:
            server.terminate()  # unlike a kill, this lets the server write its last lines

    assert "WARNING" not in log.read_text().removeprefix(earlier_lines)
