"""Read the secrets and certificates with which this member authenticates itself to other members."""

import ipaddress
import logging
import ssl
from functools import partial
from typing import Final

from coord.server.configuration.settings import ConfigError, Settings
from coord.server.peers.authentication import key_of
from coord.server.peers.credentials import Credentials, StartTls
from coord.server.security.certificates import context_of
from coord.server.security.secret_files import SecretFiles
from coord.server.security.tls import TlsConnection
from coord.server.security.validity import read_validities
from coord_protocol.address import Address

log = logging.getLogger("coord.server")

MIN_SECRET_LENGTH: Final = 16
"""Minimum length of a secret in characters. An attacker can test guesses offline against one recorded handshake, so
short secrets are refused."""


def credentials_of(settings: Settings) -> SecretFiles[Credentials]:
    """Read the credentials. Raises `ConfigError`, which names the unusable file."""
    tls = settings.peer_tls
    files = settings.peer_secret_file, tls.ca, tls.cert, tls.key
    validities = partial(read_validities, tls, "peer_tls")
    return SecretFiles("the credentials for other members", files, partial(_read, settings), validities)


def warn_if_open(address: Address, credentials: Credentials) -> None:
    """Log a warning if this member accepts links without authentication at `address`, unless that is a loopback
    address."""
    if not credentials.is_required and not ipaddress.ip_address(address.host.partition("%")[0]).is_loopback:
        log.warning(
            "accepting links from members on %s without authentication: any process that reaches this port can read "
            "and change all data; give all members the same peer_secret_file, or peer_tls.ca, cert and key%s",
            address,
            ", and set peer_auth_required = true" if credentials.keys or credentials.tls else "",
        )


def _read(settings: Settings) -> Credentials:
    keys = [key_of(secret.encode()) for secret in _secrets(settings)]
    tls = None if settings.peer_tls.cert is None else _tls(settings)
    return Credentials(keys, tls, settings.peer_auth_required and bool(keys or tls))


def _secrets(settings: Settings) -> list[str]:
    path, text = settings.peer_secret_file, settings.peer_secret
    name = "COORD_PEER_SECRET"
    if path is not None:
        name = f"peer_secret_file = {str(path)!r}"
        try:
            text = path.read_text(encoding="utf-8")
        except (OSError, UnicodeDecodeError) as error:
            reason = error.strerror if isinstance(error, OSError) else "not UTF-8"
            raise ConfigError(f"{name}: {reason}; give a readable file with a secret on each line") from error
    secrets = [line for line in map(str.strip, text.splitlines()) if line]
    if (path is not None and not secrets) or any(len(secret) < MIN_SECRET_LENGTH for secret in secrets):
        raise ConfigError(
            f"{name}: expected secrets of at least {MIN_SECRET_LENGTH} characters, one per line; make one with "
            "`openssl rand -hex 32`"
        )
    return secrets


def _tls(settings: Settings) -> StartTls:
    acceptors = context_of(settings.peer_tls, "peer_tls")
    diallers = context_of(settings.peer_tls, "peer_tls", ssl.PROTOCOL_TLS_CLIENT)

    def start(is_acceptor: bool) -> TlsConnection:
        return TlsConnection(acceptors if is_acceptor else diallers, is_server=is_acceptor)

    return start
