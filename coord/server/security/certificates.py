"""TLS contexts from the PEM files in the settings."""

import ssl
import time
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from coord.server.configuration.settings import ConfigError, PeerTls, TlsSettings
from coord.server.security.distinguished_names import read_period, read_public_key
from coord.server.security.member_cas import refuse_shared_ca
from coord.server.security.secret_files import SecretFiles
from coord.server.security.tls import CaKeys
from coord.server.security.validity import HOW_TO_RENEW, read_certificates, read_validities
from coord_protocol.text_files import limited_file
from coord_protocol.tls_errors import find_ca_problem, find_certificate_problem, is_key_mismatch


@dataclass(frozen=True, slots=True)
class ClientTls:
    """The server's TLS context for clients, and the CAs that this context trusts."""

    context: ssl.SSLContext
    ca_keys: CaKeys


Certificates = SecretFiles[ClientTls]


def load_certificates(settings: TlsSettings, peer_tls: PeerTls) -> Certificates:
    """Read the certificates for clients. Raises `ConfigError`, which names the unusable file."""

    def read() -> ClientTls:
        context = create_context(settings)
        refuse_shared_ca(settings, peer_tls)
        _try_handshake(settings, context)
        cas = [] if settings.ca is None else read_certificates("tls.ca", settings.ca)
        return ClientTls(context, CaKeys(map(read_public_key, cas)))

    files = settings.cert, settings.key, settings.ca
    return SecretFiles("the certificates for clients", files, read, partial(read_validities, settings, "tls"))


def create_context(
    settings: TlsSettings | PeerTls, table: str = "tls", protocol: int = ssl.PROTOCOL_TLS_SERVER
) -> ssl.SSLContext:
    """Create a TLS context from the current files.

    Raises `ConfigError` if a file is unusable. The error names the file's setting, such as `tls.cert`, and `table` is
    the first part of that name.
    """
    cert = settings.cert
    key = settings.key
    ca = settings.ca

    assert cert is not None, "the caller creates a TLS context only if a certificate is configured"
    assert key is not None, "`settings.check` requires a key for each certificate"
    context = ssl.SSLContext(protocol)
    context.check_hostname = False  # the CA decides which certificates are valid, not the host name
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION  # renegotiation is only useful for attacks on the server's CPU
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        # A resumed session skips the verification of the chain, so a ticket would outlive an expired CA.
        context.options |= ssl.OP_NO_TICKET
        context.num_tickets = 0

    # Load the certificate alone first, so that an error in it is not blamed on the key file.
    create_client_context(f"{table}.cert", cert)
    try:
        # With an empty password, loading an encrypted key fails. Without any password, OpenSSL would ask for one at the
        # terminal.
        with limited_file(key) as key_name:
            context.load_cert_chain(cert, key_name, password="")
    except OSError as error:
        if (problem := find_certificate_problem(error)) is not None:
            raise _build_config_error(f"{table}.cert", cert, error, problem) from error
        reason = "expected a private key in PEM, without a password, in a UTF-8 file"
        if is_key_mismatch(error):
            reason = f"it does not belong to {table}.cert = {str(cert)!r}; give a matching certificate and key"
        raise _build_config_error(f"{table}.key", key, error, reason) from error

    if ca is not None:
        _trust(context, f"{table}.ca", ca)
        if (problem := find_ca_problem(context)) is not None:
            raise ConfigError(f"{table}.ca = {str(ca)!r}: {problem}")
        context.verify_mode = ssl.CERT_REQUIRED
        # Trust every certificate in the file, root or not, as Java does for ZooKeeper.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def create_client_context(name: str, path: Path) -> ssl.SSLContext:
    """Return the context of a client that trusts the certificates in the file of the setting `name`, whatever their
    host names are. Raises `ConfigError`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    _trust(context, name, path)
    return context


def shake_hands(client: ssl.SSLContext, server: ssl.SSLContext) -> ssl.SSLObject:
    """Start a TLS connection in memory, and return the server's end. Raises `ssl.SSLError` if the client refuses the
    server's certificate. The server checks the client's certificate in its next `do_handshake`."""
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client_end = client.wrap_bio(to_client, to_server)
    server_end = server.wrap_bio(to_server, to_client, server_side=True)

    # The client sends its hello, the server answers with its certificate, and the client verifies it.
    for end in (client_end, server_end, client_end):
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return server_end


def _try_handshake(settings: TlsSettings, context: ssl.SSLContext) -> None:
    """Raise `ConfigError` if no client could complete a handshake with `context`."""
    assert settings.cert is not None, "the context has a certificate"
    try:
        shake_hands(create_client_context("tls.cert", settings.cert), context)
    except ssl.SSLError as error:
        raise ConfigError(
            f"clients would refuse tls.cert = {str(settings.cert)!r}: {error}; give a certificate that is valid by this"
            " machine's clock, with serverAuth if it has an extendedKeyUsage;"
            f" renew an expired certificate ({HOW_TO_RENEW})"
        ) from error

    # Testing the clients' CAs in a handshake would need a client's key, so check only their dates.
    periods = [] if settings.ca is None else [*map(read_period, read_certificates("tls.ca", settings.ca))]
    if periods and not any(start <= time.time() <= end for start, end in periods):
        raise ConfigError(
            f"tls.ca = {str(settings.ca)!r} would refuse all clients; give a CA that is valid by this machine's clock"
        )


def _trust(context: ssl.SSLContext, name: str, path: Path) -> None:
    try:
        with limited_file(path) as file_name:
            context.load_verify_locations(file_name)
    except OSError as error:
        raise _build_config_error(name, path, error, "expected certificates in PEM, in a UTF-8 file") from error


def _build_config_error(name: str, path: Path, error: OSError, reason: str) -> ConfigError:
    if not isinstance(error, ssl.SSLError):
        reason = f"{error.strerror}; give a readable file"
    return ConfigError(f"{name} = {str(path)!r}: {reason}")
