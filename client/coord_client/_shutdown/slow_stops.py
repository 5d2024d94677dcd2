"""The warning that tells the user which functions a graceful shutdown is waiting for."""

from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, Final

import anyio

from coord_client._grants.grant import GrantState
from coord_client._grants.life_cycle import GrantPhase
from coord_client._grants.messages import list_grants
from coord_client._runtime.logs import log

WARN_AFTER: Final = 2.0  # seconds from the start of a graceful shutdown
BATCH_WINDOW: Final = 0.5  # stops that begin within this many seconds share one warning, as a worker's partitions do

StartSoon = Callable[[Callable[[], Coroutine[Any, Any, None]]], None]


class SlowStops:
    """Logs each function of a client once, if it is still running `WARN_AFTER` seconds into its graceful shutdown."""

    def __init__(self, start_soon: StartSoon) -> None:
        self._start_soon = start_soon
        self._warn_at: dict[GrantState, float] = {}
        """Time of the warning for each stopping function that has not been logged yet."""
        self._has_timer = False

    @contextmanager
    def watching(self, grant: GrantState) -> Iterator[None]:
        """Watch the function that runs under `grant` within the `with` block."""
        is_stopping = False

        def on_transition() -> None:
            nonlocal is_stopping
            if not is_stopping and grant.phase is GrantPhase.STOPPING:
                is_stopping = True
                self._schedule_warning(grant)

        try:
            with grant.observing(on_transition):
                yield
        finally:
            self._warn_at.pop(grant, None)

    def _schedule_warning(self, grant: GrantState) -> None:
        self._warn_at[grant] = grant.now() + WARN_AFTER
        if not self._has_timer:
            self._has_timer = True
            self._start_soon(self._run_timer)

    async def _run_timer(self) -> None:
        while self._warn_at:
            await anyio.sleep_until(min(self._warn_at.values()))
            self._warn(anyio.current_time())
        self._has_timer = False

    def _warn(self, now: float) -> None:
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
