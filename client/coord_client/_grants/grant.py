"""The class `Grant`: the life cycle of a grant on an event loop, with its timers and the cancellation of its work.

The members with an underscore are hidden from applications. The client's own modules use them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from math import inf
from typing import ClassVar, Final

import anyio
import anyio.lowlevel

from coord_client._checks import Check
from coord_client._grants.cancellation import OVERDUE_AFTER, AsyncioScope, IsInside
from coord_client._grants.life_cycle import LifeCycle, Phase
from coord_client._runtime.event_loop import current_clock, new_event, running_trio
from coord_client._runtime.logs import log
from coord_client._runtime.timeouts import waiting
from coord_protocol.arguments import require_seconds
from coord_protocol.errors import LockLost

DEFAULT_GRACE_PERIOD: Final = 20.0
"""Default grace period of a job, and of a function passed to `run` or `running`, in seconds. With the clean-up and the
close, a stop fits Kubernetes' 30 s."""

CLEAN_UP_AFTER_LOSS: Final = 1.0
"""Seconds after a loss until the work is cancelled again, unless the margin is longer or the deadline is earlier."""

MARGIN_SHARE: Final = 0.05
"""Share of a session timeout or ttl that is reserved for the clean-up. The client cannot use it to find a server."""


def least_margin(timeout: float) -> float:
    """Return the shortest margin of a grant with this session timeout or ttl.

    >>> least_margin(10), least_margin(60)
    (0.5, 1.0)
    """
    return min(MARGIN_SHARE * timeout, CLEAN_UP_AFTER_LOSS)


def max_margin_share(drift: float) -> float:
    """Return the longest margin with which a grant survives a silent server, as a share of the session timeout.

    The client leaves a silent server after two thirds of the timeout. Work must not be stopped before three quarters
    of the timeout, so that another server has time to answer.

    >>> max_margin_share(drift=0.05)
    0.2
    """
    return 1 / 4 - drift


def require_grace_period(seconds: float) -> None:
    """Raise `TypeError` or `ValueError` for an invalid argument `grace_period`."""
    require_seconds(grace_period=seconds)
    if not 0 <= seconds < inf:
        raise ValueError(f"grace_period must be a finite, non-negative number of seconds, not {seconds}")


class ScopeEnded(BaseException):
    """The cancellation of a thread: the grant of a `with` around this call is lost, or its grace period is over.

    Do not catch it: the `with` replaces it by `LockLost`, or swallows it after a planned stop. Like other
    cancellations, it is not an `Exception`, so that a loop that catches errors and continues does not run forever.
    """

    grant: Grant
    """The grant whose `with` handles this exception."""


class Grant:
    """Something that this client holds: a lock, a permit, a leadership, a partition, a lease or an item.

    A loss cancels the work under the grant at once. A *planned stop* sets the flag `should_stop`, and cancels the work
    after the `grace_period` of its recipe. The grant then stays valid for the work's clean-up, for up to 5 s. If the
    work holds further grants, such as the item of a running job, the cancellation also waits for their grace periods.

    Any thread may call `check`, `should_stop`, `remaining` and `fence`.
    """

    _is_job: ClassVar[bool] = False
    """Whether the grant is the item of a queue. During a planned stop, only a job may begin another job."""

    _is_lease: ClassVar[bool] = False
    """Whether keep-alives extend the grant, and not the pings of the session."""

    def __init__(
        self, subject: str, token: int, fence: Check, *, deadline: float, margin: float, grace_period: float
    ) -> None:
        """`subject` describes the grant in messages. It is lost `margin` seconds before `deadline`, unless extended."""
        self.token: int = token
        """Fencing token: the zxid at which the grant was requested. It is higher than each earlier holder's token."""
        self._subject = subject
        self._fence = fence
        self._margin = margin
        self._grace_period = grace_period
        unconfirmed = f"the {'lease' if self._is_lease else 'session'} could not be confirmed in time"
        self._life = LifeCycle(deadline - margin, unconfirmed)
        self._now = current_clock()
        self._inner: list[Grant] = []
        """Open grants with a grace period that the work has taken before the stop. The cancellation waits for them."""
        self._must_finish = self._is_job
        """Whether work that returns counts as finished, as a job or a run of `once_per` does."""
        self._cancels_work = False
        """Whether the stop cancels the work. If False, the stop only sets the flag `should_stop`."""
        self._has_missed_cancellation = False
        """Whether the work is a thread that has returned without a call that could deliver its cancellation."""
        self._has_woken = False
        """Whether the stop has ended a `sleep`."""
        self._is_reported = False
        self._observers: list[Callable[[], object]] = []
        self._scope: anyio.CancelScope | AsyncioScope | None = None
        """Scope of the work; None while no work runs inside of `_cancelling`."""
        self._entries: set[object] = set()
        """One element for each task or thread that is inside of the grant's block (`coord_client._grants.blocks`)."""
        self._lost_in_block: str | None = None
        """Reason for the end of the grant, if that end has come before the end of its block."""

    def fence(self) -> Check:
        """Return an operation for a transaction, which then raises `LockLost` if we no longer hold the grant.

        The writes of recipes accept it as their argument `fence`.
        """
        return self._fence

    def release(self) -> None:
        """Give up the grant, without waiting.

        This is a planned stop of the grant's `with` block, which then ends without an error. The end of that block
        frees the grant. After `acquire`, and for an `Item`, the grant ends at once.
        """
        self._stop()

    def should_stop(self) -> bool:
        """Return whether the work should end, because a planned stop has begun, or because the grant has ended.

        In a planned stop, the work has its recipe's `grace_period` to finish a step and save its state.
        """
        return self._phase is not Phase.HELD

    def check(self) -> None:
        """Raise `LockLost` if the grant is lost or released. During a planned stop, we still hold the grant.

        With the client for threads, this call also raises the `ScopeEnded` that ends a grace period.
        """
        if (reason := self.lost) is not None:
            raise self._error(reason)

    @property
    def lost(self) -> str | None:
        """Reason why the grant is lost or released; None while we hold the grant, also during a planned stop."""
        return self._life.reason(self._now())

    @property
    def deadline(self) -> float:
        """Time until which the grant is known to be held, on the clock of `anyio.current_time()`.

        Each answered ping or keep-alive extends the deadline. The grant ends earlier if another client revokes it.
        """
        return min(self._life.confirmed_until, self._life.hold_ends_at) + self._margin

    def remaining(self) -> float:
        """Return the seconds until the deadline, or until the end of a clean-up; 0 if the grant has ended."""
        return min(self.deadline, self._life.clean_up_ends_at) - self._now() if self.lost is None else 0.0

    async def sleep(self, seconds: float) -> None:
        """Sleep for `seconds`. Use this in place of `time.sleep` and `asyncio.sleep`.

        A planned stop ends one call early. Later calls take their full time, so that a loop that ignores the stop does
        not spin. Raises `LockLost` if the grant is lost or released.
        """
        require_seconds(seconds=seconds)
        has_woken = self._has_woken
        with anyio.move_on_after(seconds):
            await self._wait_until(lambda: self.lost if has_woken else self.should_stop())
        self._has_woken = self.should_stop()
        await anyio.lowlevel.checkpoint()
        self.check()

    async def wait_for_stop(self, timeout: float | None = None) -> None:
        """Wait until `should_stop` returns True. Raises `WaitTimeout` after `timeout` seconds."""
        with waiting(timeout, f"{self._subject}: no stop"):
            await self._wait_until(self.should_stop)
        await anyio.lowlevel.checkpoint()  # without a grace period, the cancellation comes here, and not in a clean-up

    async def wait_lost(self, timeout: float | None = None) -> str:
        """Wait until the grant is lost or released, and return the reason.

        Use this after `acquire`, and in tasks that are not cancelled with the grant's block. Raises `WaitTimeout` if
        the grant is still held after `timeout` seconds.
        """
        with waiting(timeout, f"{self._subject}: not lost"):
            await self._wait_until(lambda: self.lost)
        assert self.lost is not None
        return self.lost

    def __repr__(self) -> str:
        return self._subject

    # The phase.

    @property
    def _phase(self) -> Phase:
        return self._life.phase(self._now())

    @property
    def _loss(self) -> str | None:
        """Reason for the loss of the grant; None if it is valid or released."""
        return self.lost if self._phase is Phase.LOST else None

    @property
    def _grace_ends_at(self) -> float:
        """Time from which a planned stop may cancel the work; inf without a planned stop."""
        return max([self._life.grace_ends_at, *(inner._life.grace_ends_at for inner in self._inner)])

    @property
    def _due_at(self) -> float:
        """Time of the next transition, unless the grant is extended."""
        is_waiting = self._cancels_work and not self._life.is_cancelled
        return min(self._life.lost_at, self._grace_ends_at) if is_waiting else self._life.lost_at

    async def _wait_until(self, condition: Callable[[], object]) -> None:
        """Wait for a condition that changes only with a transition, and that is true once the grant has ended."""
        while not condition():
            await self._wait_for_transition(self._life.lost_at)

    async def _wait_for_transition(self, deadline: float) -> bool:
        """Wait for the next transition. Return False if there is none until `deadline`."""
        changed = new_event()
        with self._observing(changed.set), anyio.CancelScope(deadline=deadline) as timer:
            await changed.wait()
        return not timer.cancelled_caught

    @contextmanager
    def _observing(self, callback: Callable[[], object]) -> Iterator[None]:
        """Within the `with` block, call `callback` after each transition, also if that has changed nothing."""
        self._observers.append(callback)
        try:
            yield
        finally:
            self._observers.remove(callback)

    # Transitions.

    def _extend(self, deadline: float) -> None:
        """Set a new deadline. If the grant is lost already, it stays lost."""
        self._life.confirm(deadline - self._margin, self._now())
        if self.lost is not None:
            self._on_transition()
        else:
            self._set_timer()

    def _stop(self, *, cancels_work: bool = True) -> None:
        """Begin a planned stop. Later calls do not lengthen the grace period."""
        self._life.stop(self._now() + self._grace_period)
        self._cancels_work |= cancels_work
        for inner in self._inner:
            inner._stop(cancels_work=False)
        self._on_transition()

    def _lose(self, reason: str) -> None:
        """Report that the grant is lost, and cancel the work."""
        self._life.lose(reason, self._now())
        self._on_transition()

    def _abort(self) -> None:
        """End the grant after a second Ctrl-C, without a grace period or time for a clean-up."""
        self._life.abort(self._now())
        self._on_transition()

    def _finish(self) -> None:
        """End the grant on purpose. Work that still runs is cancelled, and may not write."""
        self._life.release(self._now())
        self._on_transition()

    def _on_transition(self, at_least: float = -inf) -> None:
        """Act on the present phase. A timer passes its time as `at_least`, as asyncio may run it a little early."""
        life, scope, now = self._life, self._scope, max(self._now(), at_least)
        life.advance(now)
        if self._cancels_work and not life.is_cancelled and (self.lost is not None or now >= self._grace_ends_at):
            life.cancel(now)
        if scope is not None:
            self._set_timer()
            if self.lost is not None:
                scope.cancel()
            elif life.is_cancelled:
                scope.cancel_once() if isinstance(scope, AsyncioScope) else scope.cancel()
        for callback in self._observers.copy():
            callback()

    def _set_timer(self) -> None:
        if isinstance(self._scope, AsyncioScope):
            self._scope.call_at(self._due_at, self._on_transition)
        elif self._scope is not None:
            # `_watch` handles `hold_ends_at`, which another thread can postpone without touching this scope.
            self._scope.deadline = min(self._life.confirmed_until, self._life.clean_up_ends_at)

    # The work.

    @contextmanager
    def _cancelling(self, is_inside: IsInside = lambda _: False) -> Iterator[None]:
        """Cancel the `with` block as the grant demands, and swallow that cancellation. Log a block that goes on."""
        assert self._scope is None, "a grant has one block"
        trio, watching = running_trio(), None
        if trio:  # trio has no timers without a task, and the block may outlive the client's tasks
            self._scope, watching = anyio.CancelScope(), anyio.CancelScope()
            trio.lowlevel.spawn_system_task(self._watch, watching, context=copy_context())
        else:
            self._scope = AsyncioScope(is_inside, self._end_of_clean_up, self._report_overdue)
        try:
            with self._scope:
                self._set_timer()
                yield
        finally:
            self._scope = None
            if watching is not None:
                watching.cancel()
            if self._now() > self.deadline + OVERDUE_AFTER:  # no timer runs while the event loop is blocked
                self._report_overdue()

    async def _watch(self, watching: anyio.CancelScope) -> None:
        """Act as the timer of a block on trio."""
        with watching:
            while self.lost is None:
                if not await self._wait_for_transition(self._due_at):
                    self._on_transition()
            self._on_transition()
            await anyio.sleep_until(self._end_of_clean_up() + OVERDUE_AFTER)
            self._report_overdue()

    async def _wait_for_cancelled_tasks(self) -> None:
        """At the end of the work, wait for its tasks that still clean up. On trio, no task outlives its parent."""
        if isinstance(self._scope, AsyncioScope):
            await self._scope.wait_for_cancelled_tasks()

    def _end_of_clean_up(self) -> float:
        """Return the time at which a clean-up after the end of the grant must end, if it begins now.

        If the deadline has passed during a pause of this process, the clean-up still gets its time.
        """
        now = self._now()
        end = now + max(self._margin, CLEAN_UP_AFTER_LOSS)
        return min(end, self.deadline) if now < self.deadline else end

    # Errors.

    def _error(self, reason: str) -> LockLost:
        error = LockLost(f"{self._subject}: {reason}")
        error.subject = self._subject
        return error

    def _cancellation(self) -> ScopeEnded:
        """Return the exception that cancels a thread."""
        error = ScopeEnded(f"{self._subject}: {self.lost or 'it is stopping'}, while its `with` block still runs")
        error.grant = self
        return error

    def _is_reported_by(self, error: BaseException) -> bool:
        """Return whether `error` only reports the stop or the end of this grant, as `check` and refused writes do."""
        if isinstance(error, ScopeEnded):
            return error.grant is self
        return isinstance(error, LockLost) and error.subject == self._subject and self.lost is not None

    def _report_overdue(self) -> None:
        """Log that the block has not ended in time. Later calls do nothing."""
        if not self._is_reported:
            self._is_reported = True
            log.error(
                "%s: its block has not ended in time after the loss (%s); unless this process was suspended, do not "
                "block the event loop, let cancellations pass, call check() in threads, and fence the block's writes",
                self._subject,
                self.lost,
            )
