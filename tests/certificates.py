"""Certificates for tests as PEM files: a CA, servers and clients, including invalid ones."""

import datetime
import socket
import ssl
from dataclasses import dataclass
from pathlib import Path

import trustme
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key

from coord_protocol.address import Address
from tests.e2e.clusters import TEST_TIMEOUT


@dataclass(frozen=True)
class CertFiles:
    """A certificate and its key."""

    cert: Path
    key: Path
    both: Path
    """Both in one file, as ZooKeeper expects."""


class Authority:
    """A new CA: a root, or an intermediate CA of `parent`. Its files are in the existing `directory`."""

    def __init__(self, directory: Path, parent: Authority | None = None) -> None:
        self._directory = directory
        self._ca: trustme.CA = trustme.CA() if parent is None else parent._ca.create_child_ca()
        self.pem = directory / "ca.pem"
        self._ca.cert_pem.write_to_path(str(self.pem))

    def issue(self, name: str, common_name: str | None = None, *, days: float = 365, starts_in: float = 0) -> CertFiles:
        """Issue a certificate. `name`: the host or person, and the name of the files. `days`: until it expires;
        negative if it has expired. `starts_in`: seconds until it is valid; 0 if it is valid already."""
        leaf = self._ca.issue_cert(
            name,
            common_name=common_name,
            organization_name="Example",
            organization_unit_name="ops",
            not_before=datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=starts_in)
            if starts_in
            else None,
            not_after=datetime.datetime.now(datetime.UTC) + datetime.timedelta(days),
        )
        cert = b"".join(pem.bytes() for pem in leaf.cert_chain_pems)
        # Java reads only PKCS #8.
        secret = load_pem_private_key(leaf.private_key_pem.bytes(), None)
        key = secret.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        cert_files = CertFiles(*(self._directory / f"{name}.{kind}" for kind in ("pem", "key", "both.pem")))
        cert_files.cert.write_bytes(cert)
        cert_files.key.write_bytes(key)
        cert_files.both.write_bytes(key + cert)
        return cert_files

    def client_context(self, cert_files: CertFiles | None = None) -> ssl.SSLContext:
        """TLS context of a client that trusts this CA, and presents `cert_files`."""
        context = ssl.create_default_context(cafile=self.pem)
        if cert_files is not None:
            context.load_cert_chain(cert_files.cert, cert_files.key)
        return context


def tls_options(authority: Authority, server: CertFiles) -> tuple[str, ...]:
    """Return the options of a server that accepts mutual TLS and plain text. A later --tls-required overrides them."""
    files = "--tls-cert", str(server.cert), "--tls-key", str(server.key), "--tls-ca", str(authority.pem)
    return *files, "--no-tls-required"


def peer_tls_variables(authority: Authority) -> dict[str, str]:
    """Return the environment variables of a member with a new certificate of `authority`."""
    cert_files = authority.issue("member.example")
    files = {"CA": authority.pem, "CERT": cert_files.cert, "KEY": cert_files.key}
    return {f"COORD_PEER_TLS_{name}": str(path) for name, path in files.items()}


def serial_of(address: str, context: ssl.SSLContext) -> object:
    """Serial number of the server's certificate."""
    server = Address.parse(address)
    with (
        socket.create_connection(server, TEST_TIMEOUT) as plain,
        context.wrap_socket(plain, server_hostname=server.host) as sock,
    ):
        certificate = sock.getpeercert()
        assert certificate is not None
        return certificate["serialNumber"]
