"""Limit for the unread output of all clients. Without it, a few hundred clients that never read could take gigabytes.

`limits.max_output_bytes` limits the unread output of one client. It must be large, as a listing may take megabytes.
`limits.max_total_output_bytes` limits the sum:

  above the limit         clients that have read nothing for `STALLED` seconds are disconnected, those with the most
                          unread output first; slow clients that read stay connected
  above twice the limit   other clients are disconnected at once, those that have read nothing for longest first

No client is disconnected at the first check, so that it can show until the second one that it reads.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass

from coord.server.network.sockets import ClientSocket

STALLED = 5.0
"""Seconds without progress. Buffers hide a slow reader for a while: its kernel acknowledges 64 KiB or more at a
time."""

LOOK_AGAIN = 0.1
"""Seconds between two checks: enough to notice a reader of 1 MB/s."""


@dataclass(slots=True)
class _Reader:
    """A client with unread output, as of the last check."""

    client: ClientSocket
    progress: tuple[int, int] | None = None
    moved_at: float = 0.0
    """Time of the last check at which `progress` had changed."""


class Unread:
    """The clients of a hub that have unread output."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._readers: dict[ClientSocket, _Reader] = {}
        self.look_at = math.inf
        """Time of the next call of `take_stalled`, by the monotonic clock."""

    def begins(self, client: ClientSocket, now: float) -> None:
        """Add a client whose output waits because the kernel's buffer is full."""
        if client not in self._readers:
            self._readers[client] = _Reader(client)
            self.look_at = min(self.look_at, now + LOOK_AGAIN)

    def ends(self, client: ClientSocket) -> None:
        """Remove a client whose output is sent, or that has disconnected."""
        self._readers.pop(client, None)

    def take_stalled(self, now: float) -> Iterator[ClientSocket]:
        """Yield the clients that must be disconnected now."""
        readers = list(self._readers.values())
        self.look_at = now + LOOK_AGAIN if readers else math.inf
        total = sum(reader.client.output.size for reader in readers)
        if total <= self._limit // 2:
            return  # the usual case needs no system call; from half the limit on, progress is recorded
        known = [reader for reader in readers if reader.progress is not None]
        for reader in readers:
            progress = reader.client.output.progress
            if progress != reader.progress:
                reader.progress, reader.moved_at = progress, now
        known.sort(key=lambda reader: (reader.moved_at, -reader.client.output.size))
        stalled = [reader for reader in known if now - reader.moved_at >= STALLED]
        stalled.sort(key=lambda reader: -reader.client.output.size)
        for limit, group in (self._limit, stalled), (2 * self._limit, known[len(stalled) :]):
            for reader in group:
                if total <= limit:
                    break
                total -= reader.client.output.size
                yield reader.client
