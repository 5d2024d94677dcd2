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
        """Time of the next call of `run_check`, on the monotonic clock."""

    def add(self, client: ClientSocket) -> None:
        """Watch the certificate of a new connection, if it has one."""
        if client.certificate is not None:
            self._clients.setdefault(client.certificate, set()).add(client)
            now = monotonic()
            unix_time = time.time()
            self._schedule_check(client.certificate, now, unix_time)
            self._warn_if_due(client.certificate, client, now, unix_time)

    def discard(self, client: ClientSocket) -> None:
        if client.certificate in self._clients:
            self._clients[client.certificate].discard(client)
            if not self._clients[client.certificate]:
                del self._clients[client.certificate]

    def first_to_expire(self) -> tuple[CertificateStatus, ...]:
        """Return a tuple with the certificate that expires first; empty if no client has a certificate.

        Reporting only this certificate keeps the expiry metric to one series for all clients.
        """
        if not self._clients:
            return ()
        return (min(self._clients, key=lambda certificate: certificate.not_after_s),)

    def run_check(self, now: float, limit: int) -> list[ClientSocket]:
        """Check all certificates: log the warnings that are due, and set `check_at` for the next check.

        Return up to `limit` connections whose certificates have expired; the caller must close them. `now` is monotonic
        time, as the timers need. The certificates' dates are compared with the wall clock.
        """
        unix_time = time.time()
        self.check_at = math.inf
        self._remind_at = {certificate: due for certificate, due in self._remind_at.items() if due > now}

        expired: list[ClientSocket] = []
        for certificate, clients in self._clients.items():
            any_client = next(iter(clients))
            self._schedule_check(certificate, now, unix_time)
            self._warn_if_due(certificate, any_client, now, unix_time)
            if certificate.not_after_s < unix_time:
                expired += islice(clients, limit - len(expired))
        return expired

    def _schedule_check(self, certificate: CertificateStatus, now: float, unix_time: float) -> None:
        """Make sure that a check runs when the certificate expires, or after `CHECK_INTERVAL` if that is sooner."""
        seconds_left = certificate.not_after_s - unix_time
        self.check_at = min(self.check_at, now + min(seconds_left, CHECK_INTERVAL))

    def _warn_if_due(self, certificate: CertificateStatus, client: ClientSocket, now: float, unix_time: float) -> None:
        """Log a warning if the certificate is invalid or expires soon, at most once per `REMINDER_INTERVAL`."""
        if needs_attention(certificate, unix_time) and now >= self._remind_at.get(certificate, now):
            self._remind_at[certificate] = now + REMINDER_INTERVAL
            text = describe(certificate, unix_time)
            remedy = remedy_for(certificate, unix_time)
            log.warning("the client at %s: %s; %s", client.address, text, remedy)
