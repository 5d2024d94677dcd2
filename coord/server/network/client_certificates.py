"""The certificates of connected clients: report them before they expire, and end their connections afterwards.

OpenSSL checks a certificate only in the handshake, and a connection can stay open for years.
"""

import logging
import math
import time
from itertools import islice
from typing import Final

from coord.core.status import CertificateStatus
from coord.platform.clock import monotonic
from coord.server.network.sockets import ClientSocket
from coord.server.security.validity import REMINDER_INTERVAL, describe, needs_attention, remedy_for

log = logging.getLogger("coord.server")

CHECK_INTERVAL: Final = 60.0  # maximum seconds between two checks; the wall clock may jump meanwhile


class ClientCertificates:
    """The open connections of clients, by certificate."""

    def __init__(self) -> None:
        self._clients: dict[CertificateStatus, set[ClientSocket]] = {}
        self._remind_at: dict[CertificateStatus, float] = {}
        """Earliest time of the next log line for each certificate that was reported, on the monotonic clock."""
        self.check_at = math.inf
        """Time of the next call of `find_expired`, on the monotonic clock."""

    def add(self, client: ClientSocket) -> None:
        """Watch the certificate of a new connection, if it has one."""
        if client.certificate is not None:
            self._clients.setdefault(client.certificate, set()).add(client)
            self._review(client.certificate, client, monotonic(), time.time())

    def discard(self, client: ClientSocket) -> None:
        if client.certificate in self._clients:
            self._clients[client.certificate].discard(client)
            if not self._clients[client.certificate]:
                del self._clients[client.certificate]

    def first_to_expire(self) -> tuple[CertificateStatus, ...]:
        """Return the certificate that expires first, or nothing. So a metric has one series for all clients."""
        if not self._clients:
            return ()
        return (min(self._clients, key=lambda certificate: certificate.not_after_s),)

    def find_expired(self, now: float, limit: int) -> list[ClientSocket]:
        """Log the warnings that are due, and return up to `limit` connections that the caller must close."""
        wall = time.time()
        self.check_at = math.inf
        self._remind_at = {certificate: due for certificate, due in self._remind_at.items() if due > now}
        expired: list[ClientSocket] = []
        for certificate, clients in self._clients.items():
            self._review(certificate, next(iter(clients)), now, wall)
            if certificate.not_after_s < wall:
                expired += islice(clients, limit - len(expired))
        return expired

    def _review(self, certificate: CertificateStatus, client: ClientSocket, now: float, wall: float) -> None:
        """Schedule the next check of a certificate, and log a warning if one is due."""
        self.check_at = min(self.check_at, now + min(certificate.not_after_s - wall, CHECK_INTERVAL))
        if needs_attention(certificate, wall) and now >= self._remind_at.get(certificate, now):
            self._remind_at[certificate] = now + REMINDER_INTERVAL
            text = describe(certificate, wall)
            remedy = remedy_for(certificate, wall)
            log.warning("the client at %s: %s; %s", client.address, text, remedy)
