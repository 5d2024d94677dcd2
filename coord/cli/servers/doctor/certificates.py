"""Checks of `coord doctor` for the certificates that a server shows to clients and to other members."""

import ssl
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from coord.cli.servers.doctor.findings import Finding, bad, ok, warn
from coord.server.configuration.settings import ConfigError, PeerTls, TlsSettings
from coord.server.security.certificates import context_of

DAYS_TO_RENEW: Final = 14  # automatic renewal happens weeks before expiry, so with 14 days left it has failed
DAY: Final = 86_400


def check_certificates(settings: TlsSettings | PeerTls, table: str) -> Iterator[Finding]:
    """Check the certificate in one table of the configuration file. `table` is "tls" or "peer_tls".

    The check makes a TLS handshake in memory with a client that trusts only this certificate.
    """
    if settings.cert is None:
        return
    users = "clients" if table == "tls" else "other members"
    try:
        server = context_of(settings, table)
    except ConfigError as error:
        yield bad(table, str(error), "correct it: the server would not start")
        return
    try:
        days = (_expiry_of(settings, server) - time.time()) / DAY
    except ssl.SSLError as error:
        yield bad(table, f"{settings.cert}: {users} refuse it: {error}", "renew it; a running server reloads it")
        return
    if isinstance(settings, PeerTls):
        try:
            _, accepted = _shake_hands(context_of(settings, table, ssl.PROTOCOL_TLS_CLIENT), server)
            accepted.do_handshake()
        except ssl.SSLError as error:
            remedy = "use a certificate of that CA, with both serverAuth and clientAuth if it has an extendedKeyUsage"
            yield bad(table, f"{settings.cert}: members that trust {settings.ca} refuse it: {error}", remedy)
            return
    if days < DAYS_TO_RENEW:
        yield warn(table, f"{settings.cert} expires in {days:.0f} days", "renew it; a running server reloads it")
    else:
        yield ok(table, f"{settings.cert} and its key are good for {days:.0f} days")


def _expiry_of(settings: TlsSettings | PeerTls, server: ssl.SSLContext) -> int:
    """Return the time at which the certificate expires, in seconds since 1970.

    Raises `ssl.SSLError` if the certificate has expired, or is not valid for a server.
    """
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False  # only clients know under which name they reach the server
    client.load_verify_locations(settings.cert)
    client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    client_end, _ = _shake_hands(client, server)
    certificate = client_end.getpeercert()
    assert certificate is not None, "the client has the server's certificate after a successful handshake"
    return ssl.cert_time_to_seconds(str(certificate["notAfter"]))


def _shake_hands(client: ssl.SSLContext, server: ssl.SSLContext) -> tuple[ssl.SSLObject, ssl.SSLObject]:
    """Start a TLS connection in memory, and return the client's end and the server's end.

    The client has checked the server's certificate. The server checks the client's certificate in its next
    `do_handshake`.
    """
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client_end = client.wrap_bio(to_client, to_server)
    server_end = server.wrap_bio(to_server, to_client, server_side=True)
    for end in (client_end, server_end, client_end):
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return client_end, server_end
