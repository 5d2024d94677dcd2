"""Limits for the number of client connections, in total and per address.

A connection that has not sent its first request can be closed without losing anything, so at a limit, the oldest such
connection is closed in favour of a new connection. The new connection is refused only if all connections have sent a
request. A client sends its first request within a round trip, so an attacker would have to connect faster than that,
all the time, to lock out other clients.

At the total limit, the address with the most silent connections loses one of them, so one address alone cannot lock out
other addresses.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from coord.core.config import Limits
from coord.server.network.sockets import ClientSocket

MAX_HANDSHAKES: Final = 1000
"""Limit for the number of TLS connections without a first request. OpenSSL may use 230 KB for each: 130 KB for the
client's hello message and 100 KB for its certificates. It allocates this memory as soon as the client announces their
sizes."""


class Admission:
    """Counts the connections of a hub and enforces the limits."""

    def __init__(self, limits: Limits, drop: Callable[[ClientSocket], None]) -> None:
        """`drop` must close a connection and call `on_closed`."""
        self._limits = limits
        self._drop = drop
        self.count = 0
        """Number of open connections."""
        self._per_address: dict[str, int] = {}
        self._silent: dict[str, OrderedDict[ClientSocket, None]] = {}
        """Connections without a first request by address, oldest first."""

        self._addresses_by_silent_count: list[OrderedDict[str, None]] = []
        """At index n, the addresses with more than n silent connections, so the last item has the addresses with the
        most."""

        self._handshakes: OrderedDict[ClientSocket, None] = OrderedDict()
        """TLS connections without a first request, oldest first."""

    def make_room(self, address: str) -> str:
        """Make room for a connection from `address`, by closing a silent connection if a limit is reached.

        Return "" if there is room now, and otherwise the name and value of the limit.
        """
        limits = self._limits
        if self._per_address.get(address, 0) >= limits.max_connections_per_address:
            silent = self._silent.get(address)
            if not silent:
                return f"limits.max_connections_per_address = {limits.max_connections_per_address}"
            self._drop(next(iter(silent)))

        if self.count >= limits.max_connections:
            if not self._addresses_by_silent_count:
                return f"limits.max_connections = {limits.max_connections}"
            busiest = next(iter(self._addresses_by_silent_count[-1]))
            self._drop(next(iter(self._silent[busiest])))
        return ""

    def on_accepted(self, client: ClientSocket) -> None:
        """Count an accepted connection that has sent nothing yet."""
        self.count += 1
        self._per_address[client.address] = self._per_address.get(client.address, 0) + 1

        # The address gains a silent connection, so it also enters the next level of the ranking.
        silent = self._silent.setdefault(client.address, OrderedDict())
        if len(silent) == len(self._addresses_by_silent_count):
            self._addresses_by_silent_count.append(OrderedDict())
        self._addresses_by_silent_count[len(silent)][client.address] = None
        silent[client] = None

    def on_tls_started(self, client: ClientSocket) -> None:
        """Count a TLS handshake once. At `MAX_HANDSHAKES`, close the connection with the oldest handshake first."""
        if len(self._handshakes) == MAX_HANDSHAKES and client not in self._handshakes:
            self._drop(next(iter(self._handshakes)))
        self._handshakes[client] = None

    def on_first_request(self, client: ClientSocket) -> None:
        """Record that a connection's first request is complete. Repeated calls have no effect."""
        self._handshakes.pop(client, None)
        silent = self._silent.get(client.address)
        if silent is None or client not in silent:
            return

        del silent[client]
        del self._addresses_by_silent_count[len(silent)][client.address]
        if not self._addresses_by_silent_count[-1]:
            self._addresses_by_silent_count.pop()
        if not silent:
            del self._silent[client.address]

    def on_closed(self, client: ClientSocket) -> None:
        """Remove a closed connection from the counts."""
        self.on_first_request(client)  # stops counting it as silent, or as a TLS handshake
        self.count -= 1
        self._per_address[client.address] -= 1
        if not self._per_address[client.address]:
            del self._per_address[client.address]
