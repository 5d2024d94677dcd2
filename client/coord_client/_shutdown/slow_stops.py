"""The warning that tells the user which functions a graceful shutdown is waiting for."""

from contextlib import ExitStack
from functools import partial
from typing import Final

from coord_client._grants.grant import GrantState
from coord_client._grants.life_cycle import GrantPhase
from coord_client._grants.messages import list_grants
from coord_client._runtime.logs import log

WARN_AFTER: Final = 2.0  # seconds from the start of a graceful shutdown
BATCH_WINDOW: Final = 0.5  # stops that begin within this many seconds share one warning, as a worker's partitions do


class SlowStops:
    """Logs each function of a client once, if it is still running `WARN_AFTER` seconds into its graceful shutdown."""

    def __init__(self) -> None:
        self._warn_at: dict[GrantState, float] = {}
        """Time of the warning for each stopping function that has not been logged yet."""

    def watching(self, grant: GrantState) -> ExitStack:
        """Watch the function that runs under `grant` within the `with` block."""
        is_stopping = False

        def on_transition() -> None:
            nonlocal is_stopping
            if not is_stopping and grant.phase is GrantPhase.STOPPING:
                is_stopping = True
                self._warn_at[grant] = grant.now() + WARN_AFTER
                grant.call_at(self._warn_at[grant], partial(self._warn, grant))

        at_end = grant.observing(on_transition)
        at_end.callback(self._warn_at.pop, grant, None)
        return at_end

    def _warn(self, first: GrantState) -> None:
        if first not in self._warn_at:  # it has ended, or an earlier warning has named it
            return
        now = first.now()
        due = [grant for grant, warn_at in self._warn_at.items() if warn_at <= now + BATCH_WINDOW]
        for grant in due:
            del self._warn_at[grant]

        slow = [grant for grant in due if not grant.has_ended and now < grant.grace_ends_at]
        if not slow:
            return

        log.warning(
            "graceful shutdown: waiting up to %.0f s more for the work on %s; to shorten the wait, end the work when "
            "should_stop() is true, or pass a shorter grace_period",
            max(grant.grace_ends_at for grant in slow) - now,
            list_grants(slow),
        )
