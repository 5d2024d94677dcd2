"""Limit for the unread output of all clients. Without it, a few hundred clients that never read could take gigabytes.

`limits.max_output_bytes` limits the unread output of one client. It must be large, as a listing may take megabytes.
`limits.max_total_output_bytes` limits the sum:

  above the limit         clients that have read nothing for `STALL_TIMEOUT` are disconnected, those with the most
                          unread output first; slow clients that read stay connected
  above twice the limit   other clients are disconnected at once, those that have read nothing for longest first

A client is never disconnected at the first check that records its progress, so it has until the next check to show that
it reads.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass

from coord.server.network.sockets import ClientSocket

STALL_TIMEOUT = 5.0
"""Seconds without progress after which a client counts as stalled. The progress of a slow client shows only at long
intervals, because its kernel acknowledges 64 KiB or more at a time."""

CHECK_INTERVAL = 0.1
"""Seconds between two checks: enough to see the progress of a client that reads 1 MB/s."""


@dataclass(slots=True)
class _Backlog:
    """A client with unread output, as of the last check."""

    client: ClientSocket
    progress: tuple[int, int] | None = None
    """`SendBuffer.progress` at the last check; None if no check has recorded it yet."""
    progressed_at: float = 0.0
    """Time of the last check at which `progress` had changed."""


class UnreadOutput:
    """The clients of a hub that have unread output."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._backlogs: dict[ClientSocket, _Backlog] = {}
        self.check_at = math.inf
        """Time of the next call of `take_stalled`, by the monotonic clock."""

    def add(self, client: ClientSocket, now: float) -> None:
        """Add a client whose output waits because the kernel's buffer is full."""
        if client not in self._backlogs:
            self._backlogs[client] = _Backlog(client)
            self.check_at = min(self.check_at, now + CHECK_INTERVAL)

    def discard(self, client: ClientSocket) -> None:
        """Remove a client whose output is sent, or that has disconnected."""
        self._backlogs.pop(client, None)

    def take_stalled(self, now: float) -> Iterator[ClientSocket]:
        """Record each client's progress, schedule the next check, and yield the clients that must be disconnected."""
        backlogs = list(self._backlogs.values())
        self.check_at = now + CHECK_INTERVAL if backlogs else math.inf
        total = sum(backlog.client.output.size for backlog in backlogs)
        if total <= self._limit // 2:
            return  # the usual case needs no system call; from half the limit on, progress is recorded

        # A client whose progress is recorded for the first time has until the next check to show that it reads.
        candidates = [backlog for backlog in backlogs if backlog.progress is not None]
        for backlog in backlogs:
            progress = backlog.client.output.progress
            if progress != backlog.progress:
                backlog.progress = progress
                backlog.progressed_at = now

        candidates.sort(key=lambda backlog: (backlog.progressed_at, -backlog.client.output.size))
        stalled = [backlog for backlog in candidates if now - backlog.progressed_at >= STALL_TIMEOUT]
        still_reading = candidates[len(stalled) :]
        stalled.sort(key=lambda backlog: -backlog.client.output.size)

        # Disconnect stalled clients down to the limit, and then other clients down to twice the limit.
        for limit, group in (self._limit, stalled), (2 * self._limit, still_reading):
            for backlog in group:
                if total <= limit:
                    break
                total -= backlog.client.output.size
                yield backlog.client
