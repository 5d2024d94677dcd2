"""PEM files of a server: errors in them, and changes at run time."""

import resource
import subprocess
import time
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)

from coord.server.configuration.settings import ConfigError, PeerTls, Settings, TlsSettings
from coord.server.security.certificates import load_certificates
from coord.server.security.peer_credentials import load_peer_credentials
from coord.server.security.validity import describe
from coord_client.renewal import tls_files
from tests.certificates import Authority


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@pytest.fixture
def files(authority: Authority) -> TlsSettings:
    cert_files = authority.issue("127.0.0.1")
    return TlsSettings(cert=cert_files.cert, key=cert_files.key, ca=authority.pem)


def test_error_names_the_unusable_file_and_the_remedy(authority: Authority, files: TlsSettings, tmp_path: Path) -> None:
    assert files.key is not None
    other = authority.issue("other.example").key
    junk = tmp_path / "junk"
    junk.write_text("junk")
    locked = tmp_path / "locked"
    key = load_pem_private_key(files.key.read_bytes(), None)
    locked.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret")))
    nowhere = tmp_path / "nowhere"
    for broken, expected in [
        (replace(files, cert=nowhere), f"tls.cert = '{nowhere}': No such file or directory; give a readable file"),
        (replace(files, key=nowhere), f"tls.key = '{nowhere}': No such file or directory; give a readable file"),
        (replace(files, ca=tmp_path), f"tls.ca = '{tmp_path}': Is a directory; give a readable file"),
        (replace(files, cert=junk), f"tls.cert = '{junk}': expected certificates in PEM"),
        (replace(files, ca=junk), f"tls.ca = '{junk}': expected certificates in PEM"),
        (replace(files, key=junk), f"tls.key = '{junk}': expected a private key in PEM, without a password"),
        (replace(files, key=locked), f"tls.key = '{locked}': expected a private key in PEM, without a password"),
        (replace(files, key=other), f"tls.key = '{other}': it does not belong to tls.cert = '{files.cert}'"),
    ]:
        with pytest.raises(ConfigError) as caught:
            load_certificates(broken, PeerTls())
        assert str(caught.value).startswith(expected)


@pytest.mark.needs("openssl")
@pytest.mark.parametrize(("bits", "key_name", "words"), [(1024, "own.key", "too short"), (2048, "ca.key", "match")])
def test_weak_certificate_is_not_blamed_on_a_password(bits: int, key_name: str, words: str, tmp_path: Path) -> None:
    commands = [
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca -out ca.pem -keyout ca.key",
        f"req -newkey rsa:{bits} -nodes -subj /CN=own -out request -keyout own.key",
        "x509 -req -in request -CA ca.pem -CAkey ca.key -set_serial 1 -out own.pem",
    ]
    for command in commands:
        subprocess.run(["openssl", *command.split()], cwd=tmp_path, capture_output=True, check=True)
    cert = tmp_path / "own.pem"
    key = tmp_path / key_name

    with pytest.raises(ConfigError) as at_server:
        load_certificates(TlsSettings(cert=cert, key=key), PeerTls())
    with pytest.raises(ValueError, match=r"own\.pem") as at_client:
        tls_files(cert=cert, key=key)

    for caught in at_server, at_client:
        message = str(caught.value).replace(str(tmp_path), "")
        assert (words in message, "password" in message) == (True, False)


def test_revocation_list_among_the_cas_is_refused(files: TlsSettings) -> None:
    assert files.ca is not None
    now = datetime.now(UTC)
    issuer = x509.load_pem_x509_certificate(files.ca.read_bytes()).subject
    builder = x509.CertificateRevocationListBuilder().issuer_name(issuer).last_update(now).next_update(now)
    revocations = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    files.ca.write_bytes(files.ca.read_bytes() + revocations.public_bytes(Encoding.PEM))

    with pytest.raises(ConfigError, match=r"^tls\.ca = .* revocation list"):
        load_certificates(files, PeerTls())
    with pytest.raises(ConfigError, match=r"^peer_tls\.ca = .* revocation list"):
        load_peer_credentials(Settings(peer_tls=PeerTls(files.ca, files.cert, files.key)))
    with pytest.raises(ValueError, match="revocation list"):
        tls_files(ca=files.ca)


async def test_renewed_files_are_used_unless_they_are_invalid(
    authority: Authority, files: TlsSettings, caplog: pytest.LogCaptureFixture
) -> None:
    """A server runs longer than its certificate is valid."""
    caplog.set_level("INFO")
    assert files.cert is not None
    assert files.key is not None
    kept = load_certificates(files, PeerTls())
    first = kept.value

    files.cert.unlink()
    await kept.check()
    assert "the earlier version stays in use: tls.cert" in caplog.text
    assert kept.value is first

    authority.issue("127.0.0.1")
    await kept.check()
    assert kept.value is not first
    assert "in use for new connections" in caplog.text


async def test_renewed_files_are_read_again_after_an_error(
    authority: Authority, files: TlsSettings, caplog: pytest.LogCaptureFixture
) -> None:
    kept = load_certificates(files, PeerTls())
    first = kept.value
    authority.issue("127.0.0.1")
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
    try:
        await kept.check()
        assert "Too many open files" in caplog.text
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    await kept.check()
    assert kept.value is not first


@pytest.mark.parametrize(("period", "words"), [({"days": -1}, "has expired"), ({"starts_in": 600}, "not yet valid")])
async def test_invalid_certificate_does_not_replace_a_valid_one(
    authority: Authority,
    files: TlsSettings,
    caplog: pytest.LogCaptureFixture,
    period: dict[str, float],
    words: str,
) -> None:
    kept = load_certificates(files, PeerTls())
    before = kept.value, kept.validities
    authority.issue("127.0.0.1", None, **period)

    await kept.check()
    assert words in caplog.text

    assert (kept.value, kept.validities) == before


def test_file_of_cas_needs_one_valid_ca(files: TlsSettings) -> None:
    assert files.ca is not None
    ca, valid = trustme.CA(), files.ca.read_bytes()
    expired = ca.issue_cert("old.example", not_after=datetime(2020, 1, 1, tzinfo=UTC)).cert_chain_pems[0].bytes()
    files.ca.write_bytes(expired + valid)
    load_certificates(files, PeerTls())

    files.ca.write_bytes(expired)

    with pytest.raises(ConfigError, match="would refuse all clients"):
        load_certificates(files, PeerTls())


def test_file_expires_with_the_first_of_its_certificates(authority: Authority, files: TlsSettings) -> None:
    """The files have a chain, or several CAs."""
    short = authority.issue("short.example", "short", days=3).cert.read_bytes()
    for path in files.cert, files.ca:
        assert path is not None
        path.write_bytes(path.read_bytes() + short)

    found = load_certificates(files, PeerTls()).validities

    assert [each.setting for each in found] == ["tls.cert", "tls.ca"]
    for each in found:
        assert describe(each, time.time()).startswith("the certificate 'CN=short,OU=ops,O=Example' expires in 3 days")
