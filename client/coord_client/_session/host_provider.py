"""Addresses of the servers: the parser of the address list, and the order and pace of connection attempts."""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import cycle

from coord_protocol.address import Address
from coord_protocol.arguments import wrong_type
from coord_protocol.paths import is_valid_path

DEFAULT_PORT = 2181

FIRST_PAUSE = 0.05  # seconds before each attempt of the second round; doubled in each further round
LONGEST_PAUSE = 2.0  # seconds; limits the pause, so that clients soon find a cluster that is up again
SETTLED_AFTER = 1.0  # seconds; a connection that lasts this long resets the pauses

_find_scheme = re.compile(r"[A-Za-z0-9+.-]*://").search
_names_server = re.compile(r",|[;\s]\S+:[0-9]+(/|$)").search
_ends_with_port = re.compile(r":[0-9]+$").search


def parse_hosts(hosts: str) -> tuple[list[Address], str]:
    """Return the servers of an address list in kazoo's format, and its chroot ("" if none).

    Raises `ValueError`, also if the chroot contains a server or a port, as in "zk1/app,zk2/app".

    >>> parse_hosts("zk1,zk2:2182,[::1]:2183/app")
    ([Address(host='zk1', port=2181), Address(host='zk2', port=2182), Address(host='::1', port=2183)], '/app')
    """
    if not isinstance(hosts, str):
        raise wrong_type("hosts", hosts, 'a str such as "zk1:2181,zk2:2181"')
    if scheme := _find_scheme(hosts):
        raise ValueError(
            f"{hosts!r}: servers are no URLs; remove {scheme[0]!r}, and give their ports for clients, as in"
            " zk1:2181,zk2:2181"
        )
    servers, slash, chroot = hosts.strip().partition("/")
    chroot = f"/{chroot}".rstrip("/") if slash else ""
    # The two mistakes are "zk1:2181/app,zk2:2181/app" and "zk1/app:2181".
    if _names_server(chroot) or (":" not in servers.rpartition(",")[2] and _ends_with_port(chroot)):
        raise ValueError(
            f"{hosts!r}: the chroot {chroot!r} contains a server or a port; write the chroot once, at the end, as in"
            " zk1:2181,zk2:2181/app"
        )
    if chroot and not is_valid_path(chroot):
        raise ValueError(f"{hosts!r}: {chroot!r} is not a path")
    addresses = [Address.parse(server.strip(), DEFAULT_PORT) for server in servers.split(",") if server.strip()]
    if not addresses:
        raise ValueError(f"{hosts!r}: expected host:port, or a comma-separated list of them")
    return addresses, chroot


class HostProvider:
    """Decide which server to try next, and how long to wait before the attempt.

    Servers are tried in turn: in a shuffled order, or in the order from `reorder`. There are no pauses in the first
    round, as another server is probably up. Later pauses grow and have jitter, so that thousands of clients do not
    reconnect at the same moment.
    """

    def __init__(
        self,
        addresses: list[Address],
        *,
        shuffle: Callable[[list[Address]], None],
        jitter: Callable[[], float],
    ) -> None:
        self.addresses = list(addresses)
        shuffle(self.addresses)
        self._jitter = jitter
        self._round = cycle(self.addresses)
        self._tries = 0
        self._preferred: Address | None = None

    def prefer(self, address: Address) -> None:
        """Return this server from the next call of `next_attempt`. It need not be one of `addresses`."""
        self._preferred = address

    def reorder(self, addresses: list[Address]) -> None:
        """Try the servers in this order from now on. The attribute `addresses` keeps the shuffled order."""
        self._round = cycle(addresses)

    def next_attempt(self, longest_pause: float = LONGEST_PAUSE) -> tuple[float, Address]:
        """Return the seconds to wait, at most `longest_pause`, and the server to try after that."""
        if self._preferred is not None:
            preferred, self._preferred = self._preferred, None
            return 0.0, preferred
        rounds = self._tries // len(self.addresses)
        self._tries += 1
        pause = 0.0
        if rounds:
            # Half of the pause is fixed, half is random. The exponent is limited to prevent an overflow.
            grown = FIRST_PAUSE * 2.0 ** min(rounds - 1, 16)
            pause = min(grown, longest_pause, LONGEST_PAUSE) * (0.5 + self._jitter() / 2)
        return pause, next(self._round)

    def on_disconnected(self, lived: float) -> None:
        """Report that a connection was up for `lived` seconds. A very short connection counts as a failure."""
        if lived >= SETTLED_AFTER:
            self._tries = 0
