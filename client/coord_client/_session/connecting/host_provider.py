"""The order and pace of connection attempts."""

from collections.abc import Callable
from itertools import cycle

from coord_protocol.address import Address

FIRST_PAUSE = 0.05  # seconds before each attempt of the second round; doubled in each further round
MAX_PAUSE = 2.0  # seconds; limits the pause, so that clients soon find a cluster that is up again
SETTLED_AFTER = 1.0  # seconds; a connection that lasts this long resets the pauses


class HostProvider:
    """Decide which server to try next, and how long to wait before the attempt.

    Servers are tried round-robin: in a shuffled order, or in the order from `reorder`. There are no pauses in the first
    round, as another server is probably up. Later rounds use exponential backoff with jitter, so that thousands of
    clients do not reconnect at the same moment.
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
        """Return this server from the next call to `next_attempt`. It need not be one of `addresses`."""
        self._preferred = address

    def reorder(self, addresses: list[Address]) -> None:
        """Try the servers in this order from now on. The attribute `addresses` keeps the shuffled order."""
        self._round = cycle(addresses)

    def next_attempt(self, max_pause: float = MAX_PAUSE) -> tuple[float, Address]:
        """Return the seconds to wait, at most `max_pause`, and the server to try after that."""
        if self._preferred is not None:
            preferred = self._preferred
            self._preferred = None
            return 0.0, preferred

        finished_rounds = self._tries // len(self.addresses)
        self._tries += 1
        if finished_rounds == 0:
            return 0.0, next(self._round)

        doublings = min(finished_rounds - 1, 16)  # limited to prevent an overflow
        backoff = min(FIRST_PAUSE * 2.0**doublings, max_pause, MAX_PAUSE)
        pause = backoff * (0.5 + self._jitter() / 2)  # half of the pause is fixed, half is random
        return pause, next(self._round)

    def on_disconnected(self, lived: float) -> None:
        """Report that a connection was up for `lived` seconds. A very short connection counts as a failure."""
        if lived >= SETTLED_AFTER:
            self._tries = 0
