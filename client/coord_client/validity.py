"""Scope for work that must stop before a right (session, lock, lease) can end."""

from __future__ import annotations

from typing import Final

import anyio

from coord_client.signals import new_event

GIVEN_UP: Final = "it was given up"


class ValidityScope:
    """Cancel scope whose deadline follows the right's deadline. It is also cancelled if the right ends earlier.

    Work runs inside `scope`. After it, `lost` is the reason why the right ended while the work ran, or None. `margin`:
    seconds between the end of the work and the end of the right, for the time that the work needs to stop. `rests_on`:
    the session or lease whose renewals extend the right, for messages.
    """

    def __init__(self, deadline: float, *, margin: float = 0.0, rests_on: str = "session") -> None:
        self.deadline = deadline
        """Time until which the right is known to hold, unless it is revoked or given up."""
        self.scope = anyio.CancelScope(deadline=deadline - margin)
        self._margin = margin
        self._unconfirmed = f"the {rests_on} could not be confirmed in time"
        self._lost: str | None = None
        self._is_given_up = False
        self._over = new_event()

    def extend(self, deadline: float) -> None:
        """Set a new deadline. If the work had to stop already, this has no effect on it."""
        if self.lost is not None:
            self.end(self._unconfirmed)
        elif deadline != self.deadline:
            self.deadline = deadline
            self.scope.deadline = deadline - self._margin

    def end(self, reason: str) -> None:
        """Report that the right has ended, and cancel the work. The first reason is kept, also if it is the deadline:
        after a pause of this process, the consequences of the expiry may arrive before the timer fires."""
        self._lost = self.lost or reason
        self._stop()

    def give_up(self) -> None:
        """Cancel the work because its owner wants to end it. This is not a loss."""
        self._lost = self.lost
        self._is_given_up = True
        self._stop()

    def _stop(self) -> None:
        self.scope.cancel()
        self._over.set()

    @property
    def lost(self) -> str | None:
        """Reason for the loss of the right, or None.

        A deadline that has passed counts as a loss, even if the work did not notice it.
        """
        if self._lost is None and anyio.current_time() >= self.scope.deadline:
            return self._unconfirmed
        return self._lost

    @property
    def ended(self) -> str | None:
        """Reason why the work must stop; None while it may continue."""
        return GIVEN_UP if self._is_given_up and self._lost is None else self.lost

    async def wait_ended(self) -> str:
        """Wait until the work must stop, and return the reason."""
        while True:
            reason = self.ended
            if reason is not None:
                return reason
            with anyio.CancelScope(deadline=self.scope.deadline):
                await self._over.wait()
