"""Limits how much of a snapshot or of the history a member requests at once.

Two members have one connection, so heartbeats and entries wait behind the requested bytes. The member therefore has one
request under way, and adapts its length to the time that the answers take, as LEDBAT does (RFC 6817).

The round trip and the sender's disk take time too, but do not occupy the link. Some requests are therefore short
*probes*, and only the time beyond the latest probe counts.
"""

from typing import Final

PROBE_BYTES: Final = 4096
"""Length of a probe, and of the shortest request: 33 ms at 1 Mbit/s."""

PROBE_EVERY: Final = 16
"""One in this many requests is a probe."""

MAX_DELAY: Final = 0.05
"""Seconds for which an answer may occupy the link: one heartbeat interval."""


class Pace:
    """The length of the requests of one transfer."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._min_bytes = self._request_bytes = min(PROBE_BYTES, max_bytes)
        self._answers = 0
        """Number of answers since the start of the transfer, or since its last timeout. It decides which requests are
        probes."""
        self._asked_at: float | None = None
        """Time of the request that is under way, or None."""
        self._idle_seconds = 0.0
        """Seconds that an answer takes on an idle link: the shortest time since the latest probe. Without this value, a
        long round trip would look like a full link, and the requests would stay short."""

    def ask(self, now: float) -> int:
        """Return the length of the next request. If the previous request has no answer, it may still occupy the link.
        The transfer then begins again with a probe, so a repetition costs little."""
        if self._asked_at is not None:
            self._request_bytes = self._min_bytes
            self._answers = 0
        self._asked_at = now
        is_probe = self._answers % PROBE_EVERY == 0
        return self._min_bytes if is_probe else self._request_bytes

    def on_answer(self, length: int, now: float) -> None:
        """Record that the whole answer has arrived, with `length` bytes, and adapt the length of the next request."""
        if self._asked_at is None:
            return
        seconds = now - self._asked_at
        self._asked_at = None
        was_probe = self._answers % PROBE_EVERY == 0
        self._idle_seconds = seconds if was_probe else min(self._idle_seconds, seconds)
        self._answers += 1

        # Halve the request length if the answer occupied the link for too long, and up to double it if it was quick.
        link_seconds = seconds - self._idle_seconds
        if link_seconds > MAX_DELAY:
            self._request_bytes = max(self._request_bytes // 2, self._min_bytes)
        elif link_seconds < MAX_DELAY / 2:
            self._request_bytes = min(max(self._request_bytes, 2 * length), 2 * self._request_bytes, self._max_bytes)
