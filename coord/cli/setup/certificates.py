"""The certificate authorities (CAs) of a cluster, and the certificates that they sign.

A certificate's file also contains its private key, so that one rename replaces both and Java can read the file as a key
store. The extensions satisfy OpenSSL's strict verification, which Python turns on by default.
"""

import secrets
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from coord.cli.common.exit_codes import ExitCode, Failure
from coord_protocol.text_files import read_bytes

LIFETIME: Final = timedelta(days=365)
CA_LIFETIME: Final = timedelta(days=3650)
CLOCK_SKEW: Final = timedelta(days=1)  # certificates are backdated by this much, for machines whose clocks are behind


@dataclass(frozen=True, slots=True)
class Authority:
    """A CA with its private key."""

    name: x509.Name
    key: ec.EllipticCurvePrivateKey

    @classmethod
    def create(cls, name: str) -> Authority:
        return cls(_unique_name(name), _new_key())

    @classmethod
    def load(cls, certificate: Path, key: Path) -> Authority:
        """Read the files of a CA. Raises `Failure` or `OSError`."""
        ca_certificate = _read_certificate(certificate)
        with suppress(ValueError, TypeError):  # the file has no key, or an encrypted key
            private = serialization.load_pem_private_key(read_bytes(key), None)
            if isinstance(private, ec.EllipticCurvePrivateKey) and private.public_key() == ca_certificate.public_key():
                return cls(ca_certificate.subject, private)
        raise Failure(f"{key}: not the key that `coord init` wrote for {certificate}; restore both files", ExitCode.NO)

    def key_pem(self) -> bytes:
        return _encode_key(self.key)

    def own_certificate(self) -> bytes:
        """Return a new certificate of the CA itself. It also verifies the certificates that the CA signed earlier."""
        return self._sign(self.name, self.key, CA_LIFETIME, [], is_ca=True)

    def issue_for_client(self, name: str) -> bytes:
        """Return a certificate with a new identity, and its key. A client cannot use it to pose as a server."""
        usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])
        return self._issue(_unique_name(name), LIFETIME, [usage])

    def issue_for_member(self, name: str, hosts: Iterable[str]) -> bytes:
        """Return a certificate for both ends of a connection, and its key."""
        usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
        return self._issue(_unique_name(name), LIFETIME, [usage, _alternative_names(hosts)])

    def renew(self, file: Path, lifetime: timedelta, hosts: Sequence[str]) -> bytes | None:
        """Return the new content of a certificate's file, with the same identity and usage. A client has no `hosts`.

        Return None unless the file contains exactly one certificate, signed by this CA, and that certificate's key. The
        CA's own file needs no key. Without these checks, write access to a file would be enough to get any identity.
        """
        content = read_bytes(file)
        try:
            (old,) = x509.load_pem_x509_certificates(content)
            self.key.public_key().verify(old.signature, old.tbs_certificate_bytes, ec.ECDSA(hashes.SHA256()))
            if old.subject == self.name:
                return self.own_certificate()
            old_key = serialization.load_pem_private_key(content, None)
            if old_key.public_key() != old.public_key():
                return None
        except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion:
            return None

        extensions: list[x509.ExtensionType] = [
            extension.value for extension in old.extensions if isinstance(extension.value, x509.ExtendedKeyUsage)
        ]
        if hosts:
            extensions.append(_alternative_names(hosts))
        return self._issue(old.subject, lifetime, extensions)

    def _issue(self, subject: x509.Name, lifetime: timedelta, extensions: Sequence[x509.ExtensionType]) -> bytes:
        key = _new_key()
        certificate = self._sign(subject, key, lifetime, extensions, is_ca=False)
        return certificate + _encode_key(key)

    def _sign(
        self,
        subject: x509.Name,
        key: ec.EllipticCurvePrivateKey,
        lifetime: timedelta,
        extensions: Sequence[x509.ExtensionType],
        *,
        is_ca: bool,
    ) -> bytes:
        now = datetime.now(UTC)
        usage = x509.KeyUsage(
            digital_signature=not is_ca,
            key_cert_sign=is_ca,
            crl_sign=is_ca,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            encipher_only=False,
            decipher_only=False,
        )
        builder = (
            x509.CertificateBuilder()
            .issuer_name(self.name)
            .subject_name(subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - CLOCK_SKEW)
            .not_valid_after(now + lifetime)
            .add_extension(x509.BasicConstraints(ca=is_ca, path_length=0 if is_ca else None), critical=True)
            .add_extension(usage, critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()), critical=False)
        )
        for extension in extensions:
            builder = builder.add_extension(extension, critical=False)
        certificate = builder.sign(self.key, hashes.SHA256())
        return certificate.public_bytes(serialization.Encoding.PEM)


def read_issuer(file: Path) -> x509.Name | None:
    """Return the issuer of the first certificate in a file; None if the file is missing, unreadable or damaged."""
    with suppress(Failure, OSError, ValueError):
        if file.is_file():
            return _read_certificate(file).issuer
    return None


def read_identity(file: Path) -> str:
    """Return the id that a certificate gives its client in the ACL scheme `x509`. Raises `Failure` or `OSError`."""
    return _read_certificate(file).subject.rfc4514_string()


def _read_certificate(file: Path) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificates(read_bytes(file))[0]
    except ValueError, x509.InvalidVersion:
        raise Failure(f"{file}: expected a certificate in PEM; restore the file", ExitCode.NO) from None


def _unique_name(name: str) -> x509.Name:
    """Return a subject that no earlier certificate has, so that no earlier key gets the permissions of this subject."""
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"{name}.{secrets.token_hex(6)}")])


def _alternative_names(hosts: Iterable[str]) -> x509.SubjectAlternativeName:
    return x509.SubjectAlternativeName([_alternative_name(host) for host in dict.fromkeys(hosts)])


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def _encode_key(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
