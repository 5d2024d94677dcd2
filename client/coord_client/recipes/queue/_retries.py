"""Decides what follows a failed attempt: for the item, and for its consumer. No I/O."""

from typing import Final, NamedTuple

from coord_protocol.queues import Health, Settlement, retry_delay_ms

MAX_PAUSE_FACTOR: Final = 30
"""Longest pause of a failing consumer between two reserved items, as a multiple of `retry_delay`."""

UNRESERVED_ATTEMPTS: Final = 3
"""Number of attempts that even a failing consumer may make at an item, provided that this is at most half of all
attempts. A good item seldom needs more, so it is not delayed when bad items make its consumers look broken."""


class SettleDecision(NamedTuple):
    """What happens to an item when its claim ends. See `SettleRequest`."""

    how: Settlement
    delay_ms: int = 0
    error: str = ""

    is_lost: bool = False
    """Whether the consumer lost the item because a time limit ran out. This field is not part of the request."""

    is_attempt: bool = True
    """False if the item was claimed only to move it. The claim is then undone before the move."""


class RetryPolicy(NamedTuple):
    """The arguments of a `Queue` that concern failed items."""

    max_attempts: int | None
    first_delay_ms: int

    def is_exhausted_by(self, attempts: int) -> bool:
        return self.max_attempts is not None and attempts >= self.max_attempts

    def choose_verdict(self, attempt: int, error: str, delay_ms: int | None = None) -> SettleDecision:
        """Decide what happens to an item after an unsuccessful attempt.

        `error` is "" if the attempt raised nothing. `delay_ms` is the delay that the consumer asked for, if any.

        >>> [RetryPolicy(4, 1000).choose_verdict(attempt, "KeyError")[:2] for attempt in (1, 2, 4)]
        [(<Settlement.RETRY: 1>, 0), (<Settlement.RESERVE: 5>, 1000), (<Settlement.TO_DEAD: 3>, 0)]
        """
        if self.is_exhausted_by(attempt):
            return SettleDecision(Settlement.TO_DEAD, error=error)
        if delay_ms is None:
            delay_ms = retry_delay_ms(self.first_delay_ms, attempt)

        next_attempt = attempt + 1
        is_in_first_half = self.max_attempts is None or 2 * next_attempt <= self.max_attempts
        if next_attempt <= UNRESERVED_ATTEMPTS and is_in_first_half:
            return SettleDecision(Settlement.RETRY, delay_ms, error)
        return SettleDecision(Settlement.RESERVE, delay_ms, error)


class ConsumerHealth:
    """Tracks a consumer's `Health`, so that a broken consumer does not use up the attempts of good items.

    Failures may also come from bad items, or from an outage that is already over. A consumer is therefore FAILING only
    for a pause after its latest failure, and may then try one more reserved item. The pause grows exponentially as long
    as different items keep failing.
    """

    def __init__(self, first_pause: float) -> None:
        self._first_pause = first_pause
        self._failures = 0
        """Number of failures since the last success. Consecutive failures of the same item count once."""
        self._last_failed_item: str | None = None
        self._failing_until = 0.0
        self._is_suspect = False
        """Whether the last two attempts have failed, even if both were attempts at the same item."""

    def at(self, now: float) -> Health:
        if now < self._failing_until:
            return Health.FAILING
        return Health.SUSPECT if self._is_suspect else Health.HEALTHY

    def on_success(self) -> None:
        self._failures = 0
        self._last_failed_item = None
        self._failing_until = 0.0
        self._is_suspect = False

    def on_failure(self, item: str, now: float) -> None:
        self._is_suspect = self._failures > 0
        if item != self._last_failed_item:
            self._failures += 1
        self._last_failed_item = item

        doublings = min(self._failures - 1, 32)
        pause_factor = min(2**doublings - 1, MAX_PAUSE_FACTOR)  # 0, 1, 3, 7, …
        self._failing_until = now + self._first_pause * pause_factor
