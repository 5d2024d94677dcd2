"""Connection attempts: try the servers one after the other, and remember why each attempt has failed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, NamedTuple

import anyio

from coord_client.dialing import ByteStream, Route, close_now, routes_to
from coord_client.host_provider import HostProvider
from coord_client.logs import log
from coord_client.options import SessionOptions
from coord_client.transport import Transport
from coord_protocol.address import Address
from coord_protocol.errors import ConnectionLost

if TYPE_CHECKING:
    from random import Random

# Range of the timeout for one attempt, in seconds. An attempt includes the handshake.
SHORTEST_ATTEMPT: Final = 0.5
LONGEST_ATTEMPT: Final = 5.0

LONGEST_PAUSE_SHARE: Final = 1 / 3
"""Share of a round's time that one pause may take. A longer pause could outlast a short session."""


class _Failure(NamedTuple):
    """Reason why an attempt to connect to a server has failed."""

    text: str
    may_lack_quorum: bool = False
    """True if the handshake got no answer. A server without a quorum keeps it waiting, or closes the connection."""

    def __str__(self) -> str:
        return f"{self.text}; it may have no quorum" if self.may_lack_quorum else self.text


class Connector:
    """Finds a server that accepts the session's handshake."""

    def __init__(self, host_provider: HostProvider, options: SessionOptions, rng: Random) -> None:
        self.host_provider = host_provider
        self._options = options
        self._rng = rng
        self._routes = 0
        """Number of IP addresses of the host that was tried last."""
        self._closed_because: str | None = None
        """Reason why the last connection has ended; None until a connection ends."""
        self._failures: dict[Address, _Failure] = {}
        """Latest failure of each server that was tried since the last connection has ended."""

    @property
    def last_error(self) -> str:
        """Message that says why the last connection has ended, and why each server could not be reached since."""
        reasons = [f"{address}: {failure}" for address, failure in self._failures.items()]
        if self._closed_because is not None:
            reasons.insert(0, f"last connection: {self._closed_because}")
        return " | ".join(reasons) or "no server was tried yet"

    @property
    def may_lack_quorum(self) -> bool:
        """Whether a server has not answered an attempt, which is how a server without a quorum behaves."""
        return any(failure.may_lack_quorum for failure in self._failures.values())

    @property
    def has_other_server(self) -> bool:
        """Whether the list has more than one server, or the last host name had more than one IP address."""
        return len(self.host_provider.addresses) > 1 or self._routes > 1

    async def connect(
        self, shake_hands: Callable[[Address, ByteStream], Awaitable[Transport]], round_timeout: float
    ) -> Transport:
        """Try servers until `shake_hands` succeeds with one, and return its result.

        `round_timeout`: seconds in which each server should be tried once. The attempts share this time equally.
        """
        while True:
            pause, address = self.host_provider.next_attempt(round_timeout * LONGEST_PAUSE_SHARE)
            await anyio.sleep(pause)
            server_timeout = round_timeout / len(self.host_provider.addresses)
            routes: list[Route] = []
            with self._attempt(address, server_timeout):
                routes = await routes_to(address, self._options.dial, self._options.tls)
            self._rng.shuffle(routes)
            self._routes = len(routes)
            for route in routes:
                with self._attempt(address, server_timeout / len(routes)):
                    stream = await route()
                    try:
                        return await shake_hands(address, stream)
                    except BaseException:
                        await close_now(stream)
                        raise

    def on_disconnected(self, reason: str) -> None:
        """Record why a connection has ended, and forget the failed attempts before that connection."""
        self._closed_because = reason
        self._failures = {}

    @contextmanager
    def _attempt(self, address: Address, timeout: float) -> Iterator[None]:
        """Limit the time of the `with` block. If the block fails, record the reason and suppress the error."""
        timeout = max(SHORTEST_ATTEMPT, min(LONGEST_ATTEMPT, timeout))
        previous = self._failures.setdefault(address, _Failure("no answer yet", may_lack_quorum=True))
        try:
            with anyio.fail_after(timeout):
                yield
        except anyio.EndOfStream:
            self._failures[address] = _Failure("it closed the connection during the handshake", may_lack_quorum=True)
        except TimeoutError:
            self._failures[address] = _Failure(f"no answer in {timeout:g} s", may_lack_quorum=True)
        except (OSError, ValueError, anyio.BrokenResourceError, ConnectionLost) as error:
            self._failures[address] = _Failure(str(error) or type(error).__name__)
        if self._failures[address] != previous:  # log each new reason, not each attempt
            log.warning("cannot connect to %s: %s", address, self._failures[address])
