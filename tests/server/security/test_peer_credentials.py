"""Credentials between members: reading and renewal."""

from pathlib import Path

import pytest

from coord.server.configuration.settings import ConfigError, PeerTls, Settings
from coord.server.security.peer_credentials import load_peer_credentials
from tests.certificates import Authority


async def test_certificate_is_replaced_without_a_restart(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """An invalid file changes nothing."""
    authority = Authority(tmp_path)
    cert_files = authority.issue("member.example")
    credentials = load_peer_credentials(Settings(peer_tls=PeerTls(authority.pem, cert_files.cert, cert_files.key)))
    old = credentials.value

    cert_files.key.write_text("no key")
    await credentials.check()
    assert "the earlier version stays in use: peer_tls.key" in caplog.text
    assert credentials.value is old

    (other := tmp_path / "other").mkdir()
    foreign = Authority(other).issue("member.example")
    foreign.cert.replace(cert_files.cert)
    foreign.key.replace(cert_files.key)
    await credentials.check()
    assert "the earlier version stays in use: members would refuse peer_tls.cert" in caplog.text
    assert credentials.value is old

    authority.issue("member.example")
    await credentials.check()
    assert credentials.value not in (old, None)


def test_error_names_the_unusable_credential(tmp_path: Path) -> None:
    cert_files = Authority(tmp_path).issue("member.example")
    empty, nowhere = tmp_path / "empty", tmp_path / "nowhere"
    empty.write_text("\n")
    for settings, expected in [
        (
            Settings(peer_tls=PeerTls(nowhere, cert_files.cert, cert_files.key)),
            f"peer_tls.ca = '{nowhere}': No such file",
        ),
        (
            Settings(peer_tls=PeerTls(cert_files.cert, cert_files.cert, empty)),
            f"peer_tls.key = '{empty}': expected a private",
        ),
    ]:
        with pytest.raises(ConfigError, match=expected):
            load_peer_credentials(settings)
