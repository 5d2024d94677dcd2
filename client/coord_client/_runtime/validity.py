"""The time for which a grant, such as a lock or a lease, is known to hold, and the cancellation at its end."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import copy_context
from typing import Final

import anyio

from coord_client._runtime.cancellation import OVERDUE_AFTER, AsyncioScope, IsInside
from coord_client._runtime.event_loop import current_clock, new_event, running_trio
from coord_client._runtime.logs import log
from coord_client._runtime.timeouts import waiting
from coord_protocol.errors import LeaseLost, LockLost

GIVEN_UP: Final = "it was given up"

CLEAN_UP_TIME: Final = 1.0
"""Seconds that a cancelled block gets for its clean-up, unless its margin is longer or its deadline is earlier."""

MARGIN_SHARE: Final = 0.05
"""Share of a session timeout or ttl that is reserved for the clean-up. The client cannot use it to find a server."""


def least_margin(timeout: float) -> float:
    """Return the shortest margin of a grant with this session timeout or ttl.

    >>> least_margin(10), least_margin(60)
    (0.5, 1.0)
    """
    return min(MARGIN_SHARE * timeout, CLEAN_UP_TIME)


class ValidityScope:
    """Follows the deadline of a grant, and cancels the work under the grant before that deadline or at its end.

    The work runs inside of `cancelling`. Afterwards, `lost` says why the grant has ended while the work ran, or is
    None. Any thread may read the properties and call `check` and `remaining`.

    `subject`: description of the grant, for messages.
    `margin`: seconds before the grant's deadline at which the work is cancelled, so that the work has time to stop.
    `is_lease`: whether a lease extends the grant, and not the session.
    """

    def __init__(self, subject: str, deadline: float, *, margin: float = 0.0, is_lease: bool = False) -> None:
        self.subject = subject
        self.deadline = deadline
        """Time until which the grant is known to hold, unless it is revoked or given up."""
        self.error_class = LeaseLost if is_lease else LockLost
        self._margin = margin
        self._now = current_clock()
        self._unconfirmed = f"the {'lease' if is_lease else 'session'} could not be confirmed in time"
        self._lost: str | None = None
        self.is_given_up = False
        """Whether `give_up` was called, also after a loss."""
        self._is_reported = False
        self._over = new_event()
        self._scope: anyio.CancelScope | AsyncioScope | None = None
        """Scope of the work; None while no work runs inside of `cancelling`."""

    @contextmanager
    def cancelling(self, is_inside: IsInside = lambda _: False) -> Iterator[None]:
        """Cancel the `with` block when the grant ends, and swallow that cancellation. Log a block that does not end."""
        assert self._scope is None, "a grant has one block"
        trio, watching = running_trio(), None
        scope = self._scope = anyio.CancelScope() if trio else AsyncioScope(self, is_inside)
        if trio:  # trio has no timers without a task, and the block may outlive the client's tasks
            watching = anyio.CancelScope()
            trio.lowlevel.spawn_system_task(self._watch, watching, context=copy_context())
        try:
            with scope:
                scope.deadline = self.stop_at
                if self.ended is not None:
                    scope.cancel()
                yield
        finally:
            self._scope = None
            if watching is not None:
                watching.cancel()
            if self._now() > self.deadline + OVERDUE_AFTER:  # no timer runs while the event loop is blocked
                self.report_overdue()

    async def _watch(self, watching: anyio.CancelScope) -> None:
        with watching:
            await self.wait_ended()
            await anyio.sleep_until(self.end_of_clean_up() + OVERDUE_AFTER)
            self.report_overdue()

    def end_of_clean_up(self) -> float:
        """Return the time at which a clean-up that begins now must end.

        If the deadline has passed during a pause of this process, the clean-up still gets its time.
        """
        now = self._now()
        end = now + max(self._margin, CLEAN_UP_TIME)
        return min(end, self.deadline) if now < self.deadline else end

    def report_overdue(self) -> None:
        """Log that the block has not ended in time. Later calls do nothing."""
        if not self._is_reported:
            self._is_reported = True
            log.error(
                "%s: %s, but its block has not ended in time; unless this process was suspended, let cancellations "
                "pass, call check() in threads and long computations, and fence the block's writes",
                self.subject,
                self.ended,
            )

    @property
    def stop_at(self) -> float:
        """Time at which the work is cancelled, unless the grant is extended."""
        return self.deadline - self._margin

    def on_deadline(self) -> None:
        """Record the loss, because asyncio may run a timer shortly before its time."""
        self.end(self._unconfirmed)

    def extend(self, deadline: float) -> None:
        """Set a new deadline. If the grant is lost already, it stays lost."""
        if self.lost is not None:
            self.end(self._unconfirmed)
        elif deadline != self.deadline:
            self.deadline = deadline
            if self._scope is not None:
                self._scope.deadline = self.stop_at

    def end(self, reason: str) -> None:
        """Report that the grant has ended, and cancel the work.

        An earlier reason is kept, and a deadline that has passed counts as an earlier reason. After a pause of this
        process, the consequences of an expiry, such as a deleted znode, may be reported before the timer fires.
        """
        self._lost = self.lost or reason
        self._stop()

    def give_up(self) -> None:
        """Cancel the work because its owner wants to end it. This is not a loss."""
        self._lost = self.lost
        self.is_given_up = True
        self._stop()

    def _stop(self) -> None:
        if self._scope is not None:
            self._scope.cancel()
        self._over.set()

    @property
    def lost(self) -> str | None:
        """Reason for the loss of the grant, or None.

        A deadline that has passed counts as a loss, even if the work did not notice it.
        """
        if self._lost is None and self._now() >= self.stop_at:
            return self._unconfirmed
        return self._lost

    @property
    def ended(self) -> str | None:
        """Reason why the work must stop; None while the work may continue. Unlike `lost`, it includes `give_up`."""
        return GIVEN_UP if self.is_given_up and self._lost is None else self.lost

    def check(self) -> None:
        """Raise `LockLost` or `LeaseLost` if the work must stop."""
        reason = self.ended
        if reason is not None:
            raise self.error_class(f"{self.subject}: {reason}")

    def is_reported_by(self, error: BaseException) -> bool:
        """Return whether `error` reports the end of this grant, as the errors of `check` and of refused writes do."""
        is_about_grant = isinstance(error, self.error_class) and str(error).startswith(f"{self.subject}: ")
        return is_about_grant and self.ended is not None

    def remaining(self) -> float:
        """Return the seconds until the deadline; 0 if the work must stop."""
        return self.deadline - self._now() if self.ended is None else 0.0

    async def wait_ended(self, timeout: float | None = None) -> str:
        """Wait until the work must stop, and return the reason. Raises `WaitTimeout`."""
        with waiting(timeout, f"{self.subject}: not lost", is_local=True):
            while (reason := self.ended) is None:
                with anyio.CancelScope(deadline=self.stop_at):
                    await self._over.wait()
        return reason
