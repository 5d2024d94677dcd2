"""Read the certificates with which this member and the other members authenticate each other."""

import ssl
from collections.abc import Sequence
from functools import partial

from coord.server.configuration.settings import ConfigError, Settings
from coord.server.security.certificates import create_context, shake_hands
from coord.server.security.distinguished_names import read_public_key
from coord.server.security.member_cas import check_member_certificate, read_member_cas, refuse_shared_ca
from coord.server.security.secret_files import SecretFiles
from coord.server.security.tls import CaKeys, TlsConnection
from coord.server.security.validity import HOW_TO_RENEW, read_validities


class PeerCredentials:
    """One version of the files of `peer_tls`. Implements `StartTls`."""

    def __init__(self, acceptor: ssl.SSLContext, dialler: ssl.SSLContext, member_cas: Sequence[bytes]) -> None:
        self._acceptor = acceptor
        self._dialler = dialler
        self._check = partial(check_member_certificate, member_cas)
        self.ca_keys = CaKeys(map(read_public_key, member_cas))

    def __call__(self, is_acceptor: bool) -> TlsConnection:
        context = self._acceptor if is_acceptor else self._dialler
        return TlsConnection(context, is_server=is_acceptor, check=self._check, ca_keys=self.ca_keys)


def load_peer_credentials(settings: Settings) -> SecretFiles[PeerCredentials | None]:
    """Read the files of `peer_tls`; the value is None without them. Raises `ConfigError`, which names the unusable
    file."""
    tls = settings.peer_tls
    files = tls.ca, tls.cert, tls.key
    validities = partial(read_validities, tls, "peer_tls")
    return SecretFiles("the certificates for other members", files, partial(_read_credentials, settings), validities)


def _read_credentials(settings: Settings) -> PeerCredentials | None:
    """Load and test the `peer_tls` files. Return None without `peer_tls`."""
    if settings.peer_tls.cert is None:
        return None
    acceptor_context = create_context(settings.peer_tls, "peer_tls")
    dialler_context = create_context(settings.peer_tls, "peer_tls", ssl.PROTOCOL_TLS_CLIENT)
    refuse_shared_ca(settings.tls, settings.peer_tls)

    # Connect to ourselves in memory, to find out now whether other members would accept the certificate.
    try:
        shake_hands(dialler_context, acceptor_context).do_handshake()
    except ssl.SSLError as error:
        raise ConfigError(
            f"members would refuse peer_tls.cert = {str(settings.peer_tls.cert)!r}: {error}; give a certificate of a CA"
            " in peer_tls.ca that is valid by this machine's clock, with both serverAuth and clientAuth if it has an"
            f" extendedKeyUsage; renew an expired certificate ({HOW_TO_RENEW})"
        ) from error

    return PeerCredentials(acceptor_context, dialler_context, read_member_cas(settings.peer_tls))
