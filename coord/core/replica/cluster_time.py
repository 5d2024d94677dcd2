"""The cluster's time, which entry batches carry. It is the source of ctime, mtime and the times of the history.

The cluster's time normally equals the leader's wall clock. But a wall clock can be wrong, and queries by time need
times that do not decrease. The time therefore continues by the monotonic clock, also across elections, and follows the
wall clock only by these rules:

    the wall clock is                       the cluster's time
    ahead by at most MAX_SKEW               advances to it at once
    behind by at most MAX_SKEW              runs at half speed until they agree
    further away                            ignores it
    further away for JUMP_DELAY             jumps to it

A jump is marked in the log, and queries by time report a gap before the last jump. Without jumps, one wrong time in the
future would spoil all later times. A median of the members' clocks would not help a single server, nor members that
share a wrong time server.

After all members were down, only the wall clock can tell how much time has passed, so a leader that has seen no recent
entry believes its wall clock, unless that clock is behind the log.
"""

from math import inf
from typing import Annotated, Final

from coord.core.frontend.turn.clock import TurnClock
from coord.core.limits import Limit
from coord.core.state.machine import Machine

MAX_SKEW: Final = 30
"""Seconds by which two clocks may differ without a jump. This also covers the delay with which entries are applied."""

JUMP_DELAY: Final[Annotated[int, Limit(smallest=1)]] = 600
"""Seconds after which a different wall clock is believed. ntpd waits 300 s before it corrects a large error."""


class ClusterTime:
    """A member's estimate of the cluster's time: the time of the last entry batch, plus the time since then."""

    def __init__(self, clock: TurnClock, machine: Machine) -> None:
        self._clock = clock
        self._machine = machine
        self._offset: float | None = None
        """The cluster's time minus the monotonic clock, in seconds; None until `observe` is called."""
        self._source = (0, 0)
        """Term of the last observed batch, and the zxid of the last jump before it. Only a new leader or a jump can
        turn the time back. While both values stay, a batch with a much older time was merely delayed."""
        self._jumped_at = inf
        """Time of the first estimate, or of its last change by more than `MAX_SKEW`. A young estimate may come from a
        wrong clock: see `has_lasted`."""

    @property
    def is_known(self) -> bool:
        """Whether the estimate comes from the log, and not from this member's wall clock."""
        return self._offset is not None

    @property
    def now_ms(self) -> int:
        clock = self._clock
        estimate_ms = clock.wall_ms if self._offset is None else round((clock.now + self._offset) * 1000)
        return max(estimate_ms, self._machine.time_ms)

    def has_lasted(self, at_most: float) -> bool:
        """Return whether the time has run without a jump for `JUMP_DELAY`, or for `at_most` seconds if that is less."""
        return self._clock.now >= self._jumped_at + min(JUMP_DELAY, at_most)

    def observe(self, term: int) -> None:
        """Take the time of the batch that was just applied. That batch must be younger than this process."""
        machine = self._machine
        now = self._clock.now
        offset = machine.time_ms / 1000 - now
        source = (term, machine.jump_zxid)

        if self._offset is None or abs(offset - self._offset) > MAX_SKEW:
            if self._offset is not None and offset < self._offset and source == self._source:
                return  # the batch was delayed, for example because all machines were suspended
            self._jumped_at = now
        self._offset = offset
        self._source = source


class LeaderTime:
    """The time that a leader gives to its entry batches during one term."""

    def __init__(self, clock: TurnClock, estimate: ClusterTime, logged_ms: int) -> None:
        """`logged_ms` is the time of the last batch in the log; 0 in a new cluster."""
        self._clock = clock
        self._ms: float = estimate.now_ms
        self._advanced_at = clock.now
        self._jump_at = inf
        """Time of the next jump; infinite while the wall clock agrees."""
        self._logged_ms = logged_ms
        self.has_jumped = False
        """Whether a jump is still to be marked in the log. The proposer resets this flag."""
        self._correction_window_ends_at = -inf
        """Until this time, the leader follows a backward correction of its wall clock without waiting `JUMP_DELAY`."""

        # After all members were down, the time comes from this machine's wall clock. Machines often boot with a wrong
        # clock, and correct it soon.
        is_new_cluster = logged_ms == 0
        if not is_new_cluster and not estimate.is_known:
            self._correction_window_ends_at = clock.now + JUMP_DELAY

    @property
    def now_ms(self) -> int:
        return int(self._ms)

    def end_jump_delay(self) -> None:
        """Believe the wall clock in the next turn. The simulator calls this after it has set all wall clocks."""
        self._jump_at = -inf

    def advance(self) -> None:
        """Advance the time to the present turn, by the rules of this module."""
        now = self._clock.now
        wall_ms = self._clock.wall_ms
        elapsed_ms = (now - self._advanced_at) * 1000
        self._advanced_at = now

        if abs(self._ms + elapsed_ms - wall_ms) <= MAX_SKEW * 1000:
            # The clocks roughly agree: follow the wall clock, at half speed if it is behind.
            self._ms = max(wall_ms, self._ms + elapsed_ms / 2)
            self._jump_at = inf
        elif now >= self._jump_at or (now < self._correction_window_ends_at and self._logged_ms <= wall_ms < self._ms):
            # The difference has lasted, or the wall clock was corrected soon after a start: jump.
            self._ms = wall_ms
            self._jump_at = inf
            self._correction_window_ends_at = -inf
            self.has_jumped = True
        else:
            # Ignore the wall clock for now.
            self._ms += elapsed_ms
            self._jump_at = min(self._jump_at, now + JUMP_DELAY)
