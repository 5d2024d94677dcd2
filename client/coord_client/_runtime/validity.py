"""The time for which a grant, such as a lock or a lease, is known to hold, and the cancellation at its end."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Final, cast

import anyio

from coord_client._runtime.event_loop import current_clock, current_task, new_event, running_trio
from coord_protocol.errors import LeaseLost, LockLost

if TYPE_CHECKING:
    from asyncio import Handle, Task

GIVEN_UP: Final = "it was given up"


class ValidityScope:
    """Follows the deadline of a grant, and cancels the work under the grant at that deadline or at an earlier end.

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
        self._is_given_up = False
        self._over = new_event()
        self._scope: anyio.CancelScope | _CancelOnce | None = None
        """Scope of the work; None while no work runs inside of `cancelling`."""

    @contextmanager
    def cancelling(self) -> Iterator[None]:
        """Cancel the `with` block when the grant ends, and swallow that cancellation."""
        assert self._scope is None, "a grant has one block"
        scope = self._scope = anyio.CancelScope() if running_trio() else _CancelOnce(self._on_deadline)
        try:
            with scope:
                scope.deadline = self._stop_at
                if self.ended is not None:
                    scope.cancel()
                yield
        finally:
            self._scope = None

    @property
    def _stop_at(self) -> float:
        return self.deadline - self._margin

    def _on_deadline(self) -> None:
        # The loss is recorded, because asyncio may run a timer shortly before its time.
        self.end(self._unconfirmed)

    def extend(self, deadline: float) -> None:
        """Set a new deadline. If the grant is lost already, it stays lost."""
        if self.lost is not None:
            self.end(self._unconfirmed)
        elif deadline != self.deadline:
            self.deadline = deadline
            if self._scope is not None:
                self._scope.deadline = self._stop_at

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
        if self._scope is not None:
            self._scope.cancel()
        self._over.set()

    @property
    def lost(self) -> str | None:
        """Reason for the loss of the grant, or None.

        A deadline that has passed counts as a loss, even if the work did not notice it.
        """
        if self._lost is None and self._now() >= self._stop_at:
            return self._unconfirmed
        return self._lost

    @property
    def ended(self) -> str | None:
        """Reason why the work must stop; None while the work may continue. Unlike `lost`, it includes `give_up`."""
        return GIVEN_UP if self._is_given_up and self._lost is None else self.lost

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

    async def wait_ended(self) -> str:
        """Wait until the work must stop, and return the reason."""
        while True:
            reason = self.ended
            if reason is not None:
                return reason
            with anyio.CancelScope(deadline=self._stop_at):
                await self._over.wait()


class _CancelOnce:
    """Scope that cancels the current task of asyncio once, as `asyncio.timeout` does.

    anyio's cancel scope cancels the task again at each `await`. Libraries for asyncio do not expect that: it would also
    abort their clean-up, such as the rollback of a transaction. `asyncio.timeout` itself cannot be used, because it
    cancels only in a later turn of the loop, and does not report that its deadline has passed.
    """

    def __init__(self, on_deadline: Callable[[], None]) -> None:
        self._task = cast("Task[object]", current_task())
        self._earlier_cancellations = self._task.cancelling()
        self._on_deadline = on_deadline
        self._deadline = 0.0
        self._timer: Handle | None = None
        self._is_cancel_called = False
        self._has_cancelled = False

    @property
    def deadline(self) -> float:
        """Time at which `on_deadline` is called."""
        return self._deadline

    @deadline.setter
    def deadline(self, deadline: float) -> None:
        self._deadline = deadline
        if not self._is_cancel_called:
            self._replace_timer(self._task.get_loop().call_at(deadline, self._on_deadline))

    def cancel(self) -> None:
        """Cancel the task. Later calls do nothing."""
        if self._is_cancel_called:
            return
        self._is_cancel_called = True
        if current_task() is self._task:
            # The task may leave the scope before its next `await`. Before Python 3.13, a cancellation that was
            # requested cannot be withdrawn, and would hit the code after the scope.
            self._replace_timer(self._task.get_loop().call_soon(self._cancel_task))
        else:
            self._cancel_task()

    def _cancel_task(self) -> None:
        self._has_cancelled = self._task.cancel()

    def _replace_timer(self, timer: Handle | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = timer

    def __enter__(self) -> None:
        pass

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        self._replace_timer(None)
        is_only_ours = self._has_cancelled and self._task.uncancel() <= self._earlier_cancellations
        return is_only_ours and isinstance(error, anyio.get_cancelled_exc_class()) and current_task() is self._task
