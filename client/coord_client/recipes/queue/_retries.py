"""Decides what follows a failed attempt: for the item, and for its consumer. No I/O."""

from typing import Final, NamedTuple

from coord_protocol.queues import Health, Settlement, retry_delay_ms

MAX_PAUSE: Final = 30
"""Longest time between two reserved items of a failing consumer, as a multiple of `retry_delay`."""

OPEN_ATTEMPTS: Final = 3
"""Number of attempts that a failing consumer may make at an item, if that is at most half of all attempts. A good item
seldom needs more, so it does not wait if bad items make its consumers look broken."""


class Verdict(NamedTuple):
    """The end of a claim: see `SettleRequest`."""

    how: Settlement
    delay_ms: int = 0
    error: str = ""

    is_lost: bool = False
    """Whether the consumer has lost the item by a time limit. This is not a part of the request."""

    is_attempt: bool = True
    """False if the item was claimed only to move it. The claim is then undone before the move."""


class RetryPolicy(NamedTuple):
    """The arguments of a `Queue` that concern failed items."""

    max_attempts: int | None
    first_delay_ms: int

    def is_exhausted_by(self, attempts: int) -> bool:
        return self.max_attempts is not None and attempts >= self.max_attempts

    def verdict(self, attempt: int, error: str, delay_ms: int | None = None) -> Verdict:
        """Return what becomes of an item whose attempt has ended without success. `error` is "" if there was none.

        `delay_ms`: the delay that the job has named.

        >>> [RetryPolicy(4, 1000).verdict(attempt, "KeyError")[:2] for attempt in (1, 2, 4)]
        [(<Settlement.RETRY: 1>, 0), (<Settlement.RESERVE: 5>, 1000), (<Settlement.TO_DEAD: 3>, 0)]
        """
        if self.is_exhausted_by(attempt):
            return Verdict(Settlement.TO_DEAD, error=error)
        is_open = attempt < OPEN_ATTEMPTS and not self.is_exhausted_by(2 * attempt + 1)
        delay_ms = retry_delay_ms(self.first_delay_ms, attempt) if delay_ms is None else delay_ms
        return Verdict(Settlement.RETRY if is_open else Settlement.RESERVE, delay_ms, error)


class ConsumerHealth:
    """Decides a consumer's `Health`, so that a broken consumer does not use up the attempts of good items.

    The cause of the failures may also be bad items, or an outage that is over. So a consumer is FAILING only for a
    pause after its latest failure, and may then try one more reserved item. The pause grows while different items fail.
    """

    def __init__(self, first_pause: float) -> None:
        self._first_pause = first_pause
        self._failures = 0
        """Number of failures since the last success, without those of the item that had failed just before."""
        self._last_failed = ""
        self._failing_until = 0.0
        self._is_suspect = False
        """Whether the last two attempts have failed, also if they were attempts of one item."""

    def at(self, now: float) -> Health:
        if now < self._failing_until:
            return Health.FAILING
        return Health.SUSPECT if self._is_suspect else Health.HEALTHY

    def on_success(self) -> None:
        self._failures, self._last_failed, self._failing_until, self._is_suspect = 0, "", 0.0, False

    def on_failure(self, item: str, now: float) -> None:
        self._is_suspect = self._failures > 0
        self._failures += item != self._last_failed
        self._last_failed = item
        self._failing_until = now + self._first_pause * min(2 ** min(self._failures - 1, 32) - 1, MAX_PAUSE)
