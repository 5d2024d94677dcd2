"""The life cycle of a grant on an event loop: its clock, its timers, and the cancellation of its work."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from typing import Final, TypeVar

import anyio

from coord_client._runtime.cancellation import OVERDUE_AFTER, AsyncioScope, IsInside
from coord_client._runtime.event_loop import current_clock, new_event, running_trio
from coord_client._runtime.life_cycle import LifeCycle, Phase
from coord_client._runtime.logs import log
from coord_client._runtime.timeouts import waiting
from coord_protocol.errors import LeaseLost, LockLost

T = TypeVar("T")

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


class ScopeEnded(BaseException):
    """A `with` around this call has ended or is stopping, for example because a lock was lost.

    Do not catch it: the `with` replaces it by the reason, such as `LockLost`, or swallows it if the scope was ended on
    purpose. Like other cancellations, it is not an `Exception`, so that a loop that catches errors and continues does
    not run forever.
    """

    validity: ValidityScope
    """The grant whose `with` handles this exception."""


class ValidityScope:
    """Follows the `LifeCycle` of a grant, and stops the work that runs inside of `cancelling`.

    The end of the grant cancels the work. A planned stop *interrupts* the work, unless the work `handles_stop`: it is
    cancelled too, but may still write, and asyncio cancels it only once.

    Any thread may read the properties and call `check`, `remaining` and `should_stop`.

    `subject`: description of the grant, for messages.
    `deadline`: time until which the grant is known to hold.
    `margin`: seconds before that deadline at which the grant counts as lost, so that the work has time to stop.
    `is_lease`: whether a lease extends the grant, and not the session.
    `is_job`: whether the grant is the item of a queue. A job that has begun is finished.
    """

    def __init__(
        self, subject: str, deadline: float, *, margin: float = 0.0, is_lease: bool = False, is_job: bool = False
    ) -> None:
        self.subject = subject
        self.error_class = LeaseLost if is_lease else LockLost
        self.is_job = is_job
        self.handles_stop = is_job
        """Whether the work ends by itself in a planned stop: it is a job, or it has asked whether it should stop."""
        self.has_raised_stop = False
        """Whether the work has been given a `ScopeEnded`."""
        unconfirmed = f"the {'lease' if is_lease else 'session'} could not be confirmed in time"
        self._life = LifeCycle(deadline - margin, unconfirmed)
        self._margin = margin
        self._now = current_clock()
        self._is_reported = False
        self._wants_interruption = False
        self._jobs: list[ValidityScope] = []
        """Open jobs inside of the work."""
        self._changed = new_event()
        self._observers: list[Callable[[], object]] = []
        self._scope: anyio.CancelScope | AsyncioScope | None = None
        """Scope of the work; None while no work runs inside of `cancelling`."""

    # The phase.

    @property
    def phase(self) -> Phase:
        return self._life.phase(self._now())

    @property
    def deadline(self) -> float:
        """Time until which the grant is known to hold, unless it is revoked or released."""
        return self.stop_at + self._margin

    @property
    def stop_at(self) -> float:
        """Time at which the work is cancelled, unless the grant is extended."""
        return self._life.confirmed_until

    @property
    def grace_ends_at(self) -> float:
        """Time at which the grace period of a planned stop ends; inf without a planned stop."""
        return self._life.grace_ends_at

    @property
    def ended(self) -> str | None:
        """Reason why the grant is lost or released; None while it is valid."""
        return self._life.reason(self._now())

    @property
    def lost(self) -> str | None:
        """Reason for the loss of the grant, or None."""
        return self.ended if self.phase is Phase.LOST else None

    @property
    def interrupts_work(self) -> bool:
        """Whether a planned stop has begun that the work does not handle by itself, and no job inside of it is open."""
        return self._wants_interruption and not self.handles_stop and not self._jobs and self.phase is Phase.STOPPING

    @property
    def is_stop_due(self) -> bool:
        """Whether the work is meant to end now, by itself or by an interruption."""
        return self.phase is not Phase.HELD if self.handles_stop else self.interrupts_work or self.ended is not None

    def remaining(self) -> float:
        """Return the seconds until the deadline or the end of the grace period; 0 if the grant has ended."""
        return min(self.deadline, self.grace_ends_at) - self._now() if self.ended is None else 0.0

    def check(self) -> None:
        """Raise `LockLost` or `LeaseLost` if the grant has ended."""
        reason = self.ended
        if reason is not None:
            raise self.error_class(f"{self.subject}: {reason}")

    def should_stop(self) -> bool:
        """Return whether the grant is stopping or has ended. The caller then `handles_stop`."""
        self.handles_stop = True
        return self.phase is not Phase.HELD

    async def wait_for_stop(self, timeout: float | None = None) -> None:
        """Wait until `should_stop` is true. Raises `WaitTimeout`."""
        with waiting(timeout, f"{self.subject}: no stop"):
            await self.wait_until(self.should_stop)

    async def wait_ended(self, timeout: float | None = None) -> str:
        """Wait until the grant has ended, and return the reason. Raises `WaitTimeout`."""
        with waiting(timeout, f"{self.subject}: not lost"):
            await self.wait_until(lambda: self.ended)
        assert self.ended is not None
        return self.ended

    async def wait_until(self, condition: Callable[[], object]) -> None:
        """Wait for a condition that changes only with a transition, and that is true once the grant has ended."""
        while not condition():
            with anyio.CancelScope(deadline=self._life.lost_at):
                await self._changed.wait()

    @contextmanager
    def observing(self, callback: Callable[[], object]) -> Iterator[None]:
        """Within the `with` block, call `callback` after each transition, also if that has changed nothing."""
        self._observers.append(callback)
        try:
            yield
        finally:
            self._observers.remove(callback)

    # Transitions.

    def extend(self, deadline: float) -> None:
        """Set a new deadline. If the grant is lost already, it stays lost."""
        self._life.confirm(deadline - self._margin, self._now())
        if self.ended is not None:
            self._on_transition()
        elif self._scope is not None:
            self._scope.deadline = self._life.lost_at

    def stop(self, grace_period: float, *, interrupts: bool = True) -> None:
        """Begin a planned stop, which becomes a loss after `grace_period` seconds. Jobs inside of the work see it too.

        Without `interrupts`, the work is not interrupted even if it does not handle the stop.
        """
        self._life.stop(self._now() + grace_period)
        self._wants_interruption |= interrupts
        for job in self._jobs:
            job.stop(grace_period)
        self._on_transition()

    def release(self) -> None:
        """End the grant on purpose. Work that still runs is cancelled, and may not write."""
        self._life.release(self._now())
        self._on_transition()

    def end(self, reason: str) -> None:
        """Report that the grant is lost, and cancel the work."""
        self._life.lose(reason, self._now())
        self._on_transition()

    def on_deadline(self) -> None:
        """Report that the grant's time is over."""
        self._life.time_out()
        self._on_transition()

    def _on_transition(self) -> None:
        if (scope := self._scope) is not None:
            scope.deadline = self._life.lost_at
            if self.ended is not None:
                scope.cancel()
            elif isinstance(scope, AsyncioScope):
                scope.interrupt()
            elif self.interrupts_work:
                scope.cancel()
        self._changed.set()
        self._changed = new_event()
        for callback in self._observers.copy():
            callback()

    # The work.

    @contextmanager
    def cancelling(self, is_inside: IsInside = lambda _: False) -> Iterator[None]:
        """Stop the `with` block with its grant, and swallow that cancellation. Log a block that does not end."""
        assert self._scope is None, "a grant has one block"
        trio, watching = running_trio(), None
        scope = self._scope = anyio.CancelScope() if trio else AsyncioScope(self, is_inside)
        if trio:  # trio has no timers without a task, and the block may outlive the client's tasks
            watching = anyio.CancelScope()
            trio.lowlevel.spawn_system_task(self._watch, watching, context=copy_context())
        try:
            with scope:
                scope.deadline = self._life.lost_at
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
            self._on_transition()
            await anyio.sleep_until(self.end_of_clean_up() + OVERDUE_AFTER)
            self.report_overdue()

    @contextmanager
    def waiting_for(self, job: ValidityScope) -> Iterator[None]:
        """Within the `with` block, which runs a job inside of the work, delay the interruption of the work."""
        self._jobs.append(job)
        try:
            yield
        finally:
            self._jobs.remove(job)
            if self.interrupts_work:
                self._on_transition()

    async def respecting_shields(self, work: Awaitable[T]) -> T:
        """Await `work` inside of `cancelling`. An interruption waits for `anyio.to_thread`, also on asyncio."""
        if isinstance(self._scope, AsyncioScope) and not self.handles_stop:
            return await self._scope.respecting_shields(work)
        return await work

    async def wait_for_interrupted_tasks(self) -> None:
        """At the end of the work, wait for its tasks that still clean up. On trio, no task outlives its parent."""
        if isinstance(self._scope, AsyncioScope):
            await self._scope.wait_for_interrupted_tasks()

    def new_scope_ended(self) -> ScopeEnded:
        """Return the exception that stops work which no cancellation reaches."""
        self.has_raised_stop = True
        error = ScopeEnded(f"{self.subject}: {self.ended or 'it is stopping'}, while its `with` block still runs")
        error.validity = self
        return error

    def is_reported_by(self, error: BaseException) -> bool:
        """Return whether `error` only reports the stop or the end of this grant, as `check` and refused writes do."""
        if isinstance(error, ScopeEnded):
            return error.validity is self
        is_about_grant = isinstance(error, self.error_class) and str(error).startswith(f"{self.subject}: ")
        return is_about_grant and self.ended is not None

    def end_of_clean_up(self) -> float:
        """Return the time at which a clean-up after the end of the grant must end, if it begins now.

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
                "%s: its block has not ended in time after the grant (%s); unless this process was suspended, do not "
                "block the event loop, let cancellations pass, call check() in threads, and fence the block's writes",
                self.subject,
                self.ended,
            )
