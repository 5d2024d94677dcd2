"""Scope for work that must stop before a grant, such as a lock or a lease, can end."""

from __future__ import annotations

from typing import Final

import anyio

from coord_client.signals import new_event

GIVEN_UP: Final = "it was given up"


class ValidityScope:
    """Cancel scope whose deadline follows the deadline of a grant. It is also cancelled if the grant ends earlier.

    The work runs inside `scope`. Afterwards, `lost` says why the grant has ended while the work ran, or is None.

    `margin`: seconds before the grant's deadline at which the work is cancelled, so that the work has time to stop.
    `renewed_by`: "session" or "lease", whichever extends the grant. It is only used in messages.
    """

    def __init__(self, deadline: float, *, margin: float = 0.0, renewed_by: str = "session") -> None:
        self.deadline = deadline
        """Time until which the grant is known to hold, unless it is revoked or given up."""
        self.scope = anyio.CancelScope(deadline=deadline - margin)
        self._margin = margin
        self._unconfirmed = f"the {renewed_by} could not be confirmed in time"
        self._lost: str | None = None
        self._is_given_up = False
        self._over = new_event()

    def extend(self, deadline: float) -> None:
        """Set a new deadline. If the grant is lost already, it stays lost."""
        if self.lost is not None:
            self.end(self._unconfirmed)
        elif deadline != self.deadline:
            self.deadline = deadline
            self.scope.deadline = deadline - self._margin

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
        self._is_given_up = True
        self._stop()

    def _stop(self) -> None:
        self.scope.cancel()
        self._over.set()

    @property
    def lost(self) -> str | None:
        """Reason for the loss of the grant, or None.

        A deadline that has passed counts as a loss, even if the work did not notice it.
        """
        if self._lost is None and anyio.current_time() >= self.scope.deadline:
            return self._unconfirmed
        return self._lost

    @property
    def ended(self) -> str | None:
        """Reason why the work must stop; None while the work may continue. Unlike `lost`, it includes `give_up`."""
        return GIVEN_UP if self._is_given_up and self._lost is None else self.lost

    async def wait_ended(self) -> str:
        """Wait until the work must stop, and return the reason."""
        while True:
            reason = self.ended
            if reason is not None:
                return reason
            with anyio.CancelScope(deadline=self.scope.deadline):
                await self._over.wait()
