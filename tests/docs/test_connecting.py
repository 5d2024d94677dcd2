"""The examples in the guide to connecting reach a server that requires TLS certificates."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coord.testing.local.ports import LOOPBACK, free_ports
from tests.certificates import Authority
from tests.docs.reader import CLIENT_GUIDE, examples_in, needs_credentials
from tests.servers import serving

pytestmark = [pytest.mark.e2e, pytest.mark.ci]


@pytest.fixture
def address(tmp_path: Path) -> Iterator[str]:
    """Address of the server. The files that the guide names are in `tmp_path`."""
    authority, address = Authority(tmp_path), f"{LOOPBACK}:{free_ports(1)[0]}"
    cert_files = authority.issue(LOOPBACK)
    authority.issue("client", "ann")
    (tmp_path / "coord.toml").write_text(f'[production]\nservers = "{address}"\nauth = ["digest:bob:secret"]\n')
    (tmp_path / "coord.toml").chmod(0o600)
    command = [
        *(sys.executable, "-m", "coord", "serve", "--data", str(tmp_path / "data"), "--client", address),
        *("--tls-cert", str(cert_files.cert), "--tls-key", str(cert_files.key), "--tls-ca", str(authority.pem)),
        "--no-tls-required",
    ]
    with serving(command, address, tmp_path):
        yield address


def test_each_example_connects_with_its_identity(address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    examples = [each.text for each in examples_in(CLIENT_GUIDE) if needs_credentials(CLIENT_GUIDE, each)]
    identities = [("digest", "bob"), ("x509", "CN=ann,OU=ops,O=Example")]

    for example, identity in zip(examples, identities, strict=True):
        names: dict[str, Any] = {}
        exec(example.replace("127.0.0.1:2181", address), names)
        with names["client"] as client:
            assert identity in client.who_am_i()
