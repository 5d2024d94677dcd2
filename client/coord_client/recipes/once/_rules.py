"""What a call may claim: a tick of a cron expression, or a period of an interval. Pure functions.

Times are Unix milliseconds on the cluster's clock. The package's docstring states the rules.
"""

from typing import Final, NamedTuple

from coord_client.recipes.once._cron import Cron
from coord_client.recipes.once._records import Claim, format_time
from coord_protocol.records import Stat

MAX_EARLY_MS: Final = 60_000
"""Time by which a scheduler's clock may be ahead of the cluster's."""

MAX_LATE_MS: Final = 600_000
"""Time by which a scheduler's call may come after its tick, as on a busy machine."""


class Decision(NamedTuple):
    """What a caller with a cron expression does now."""

    latest_ms: int
    """Latest tick that has come."""
    next_ms: float
    """First tick that has not come; infinite if there is none."""
    claims: bool
    """Whether the caller claims the latest tick."""
    sleeps: bool
    """Whether the caller sleeps until the next tick. A caller that neither claims nor sleeps gets no run."""
    is_off_schedule: bool
    """Whether a scheduler's call is too far from each tick to be meant for it."""


def decide(cron: Cron, stored: Claim, *, called_ms: int, now_ms: int, waits: bool) -> Decision:
    """Apply the claim rule to a call that began at `called_ms`. `waits` is the argument `wait`."""
    latest_ms = cron.find_latest(now_ms)
    next_ms = cron.find_next(now_ms)
    covered_ms = find_covered(stored)

    has_waited = called_ms <= latest_ms
    is_early = not waits and not has_waited and next_ms - called_ms <= min(MAX_EARLY_MS, (next_ms - latest_ms) / 4)
    if is_early:
        return Decision(latest_ms, next_ms, claims=False, sleeps=next_ms > covered_ms, is_off_schedule=False)

    is_on_time = has_waited or (not waits and called_ms - latest_ms <= MAX_LATE_MS)
    was_missed = stored.schedule == cron.schedule and latest_ms > stored.first_call_ms
    claims = latest_ms > covered_ms and (is_on_time or was_missed)
    return Decision(latest_ms, next_ms, claims, sleeps=waits and not claims, is_off_schedule=not (waits or is_on_time))


def find_covered(stored: Claim) -> int:
    """Return the time up to which all ticks are used up."""
    if stored.run_ms and not stored.schedule.cron:  # the interval's scheduler may have been early for a tick
        return max(stored.tick_ms, stored.run_ms + MAX_EARLY_MS)
    return stored.tick_ms


def claim_tick(cron: Cron, stored: Claim, tick_ms: int, *, now_ms: int, worker: str) -> Claim:
    """Return the claim that replaces `stored`."""
    first_call_ms = min(stored.first_call_ms or now_ms, now_ms)
    return Claim(format_time(now_ms), worker, cron.schedule, tick_ms, first_call_ms, tick_ms, run_ms=now_ms)


class Period(NamedTuple):
    """The last period, as one caller sees it. Both times are 0 before the first run."""

    start_ms: int
    end_ms: int


def find_period(stored: Claim, stat: Stat, interval_ms: int, *, silence_ms: int) -> Period:
    """Return the period of the claim in a znode. `silence_ms` is the time since the previous call by any worker."""
    if not stored.run_ms:
        return Period(0, 0)

    # After a change to a longer interval, a scheduler's first call must not fall into a lengthened period. A caller
    # that polls or waits has no call to lose, and follows the new interval at once.
    length_ms = interval_ms
    claimed_length_ms = stored.schedule.interval_ms
    if 0 < claimed_length_ms < interval_ms and silence_ms >= claimed_length_ms // 2:
        length_ms = claimed_length_ms

    # The claim may have been delayed on its way to the servers. Its period still begins at most half an interval
    # before the claim was stored. After an import, `mtime` is not that time.
    start_ms = stored.period_start_ms
    if stored.write == [stat.czxid, stat.version]:
        start_ms = max(start_ms, stat.mtime - length_ms // 2)
    return Period(start_ms, start_ms + length_ms)


def is_skip_ordinary(stored: Claim, interval_ms: int, *, silence_ms: int) -> bool:
    """Return whether the last run explains why a call is skipped. Otherwise a scheduled start probably gets no run."""
    tolerance_ms = interval_ms // 10
    # Unlike a run by hand, a scheduler's run keeps the rhythm. Late schedulers and further starts may follow it.
    if abs(stored.gap_ms - interval_ms) <= tolerance_ms:
        return silence_ms < interval_ms * 2 // 3

    # A late machine, and a scheduler with several starts in each period, call within about half an interval.
    max_silence_ms = (interval_ms + tolerance_ms) // 2
    has_run_come_alone = stored.silence_ms > max_silence_ms
    is_call_in_rhythm = abs(stored.gap_ms + silence_ms - interval_ms) <= tolerance_ms
    return silence_ms <= max_silence_ms and not (has_run_come_alone and is_call_in_rhythm)
