"""The class `Grant`: the life cycle of a grant on an event loop, with its timers and the cancellation of its work.

Members whose names begin with an underscore are hidden from applications, but other modules of the client use them.
`coord_client._grants.life_cycle` explains how the deadline, the margin and the other times relate.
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
from coord_client._grants.life_cycle import GrantPhase, LifeCycle
from coord_client._runtime.event_loop import current_clock, new_event, running_trio
from coord_client._runtime.logs import log
from coord_client._runtime.timeouts import wait_deadline
from coord_protocol.arguments import require_seconds
from coord_protocol.errors import LockLost

DEFAULT_GRACE_PERIOD: Final = 20.0
"""Default grace period of a job, and of a function passed to `run` or `running`, in seconds. Together with the
cleanup and the client's close, a graceful shutdown fits into the 30 s that Kubernetes allows."""

CLEANUP_AFTER_LOSS: Final = 1.0
"""Seconds after a loss until the work is cancelled again, unless the margin is longer or the deadline is earlier."""

MARGIN_SHARE: Final = 0.05
"""Share of a session timeout or ttl that is reserved for cleanup, and so is not available for finding a server."""


def min_margin(timeout: float) -> float:
    """Return the minimum margin of a grant with this session timeout or ttl.

    >>> min_margin(10), min_margin(60)
    (0.5, 1.0)
    """
    return min(MARGIN_SHARE * timeout, CLEANUP_AFTER_LOSS)


def max_margin_share(drift: float) -> float:
    """Return the maximum margin with which a grant survives a silent server, as a share of the session timeout.

    The client leaves a silent server after two thirds of the timeout. Work must not be stopped before three quarters
    of the timeout, so that another server has time to answer.

    >>> max_margin_share(drift=0.05)
    0.2
    """
    return 1 / 4 - drift


def require_grace_period(seconds: float) -> None:
    """Raise `TypeError` or `ValueError` if `seconds` is not a valid `grace_period`."""
    require_seconds(grace_period=seconds)
    if not 0 <= seconds < inf:
        raise ValueError(f"grace_period must be a finite, non-negative number of seconds, not {seconds}")


class ScopeEnded(BaseException):
    """Stops a thread inside a `with` block whose grant is lost, or whose grace period is over.

    Do not catch it: the `with` statement replaces it with `LockLost`, or swallows it after a graceful shutdown. Like
    the cancellations of async code, it is not an `Exception`, so a loop that catches errors does not run forever.
    """

    grant: Grant
    """The grant whose `with` handles this exception."""


class Grant:
    """Something that this client holds: a lock, a permit, a leadership, a partition, a lease or a queue item.

    Work under a grant uses this object to find out when it must stop:

        while not held.should_stop():
            ...  # do one step

    A *loss* interrupts the work at once. Async code is cancelled. A thread cannot be cancelled, and is interrupted at
    its next blocking call to the client, or when it calls `check`.

    A *graceful shutdown* first makes `should_stop` return True, and interrupts the work only after the recipe's
    `grace_period`. The grant then stays valid for up to 5 s, for the work's cleanup. If the work holds further grants,
    such as the item of a running job, it also gets their grace periods.

    Any thread may call `check`, `should_stop`, `remaining` and `fence`.
    """

    _is_job: ClassVar[bool] = False
    """Whether the grant is a queue item. During a graceful shutdown, only a job may begin another job."""

    _is_lease: ClassVar[bool] = False
    """Whether keep-alives extend the grant, rather than the session's pings."""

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
        depends_on = "lease" if self._is_lease else "session"
        self._life = LifeCycle(deadline - margin, f"the {depends_on} could not be confirmed in time")
        self._now = current_clock()

        # The graceful shutdown.
        self._inner_grants: list[Grant] = []
        """Grants with a grace period that the work took before the stop. The work's cancellation waits for them."""
        self._must_finish = self._is_job
        """Whether work that returns counts as finished, as a job or a run of `once_per` does."""
        self._stop_cancels_work = False
        """Whether the stop cancels the work. If False, the stop only sets the flag `should_stop`."""
        self._has_missed_cancellation = False
        """Whether the work is a thread that has returned without a call that could deliver its cancellation."""
        self._has_interrupted_sleep = False
        """Whether the stop has already ended one call to `sleep` early."""

        # The running work.
        self._has_reported_overdue = False
        self._observers: list[Callable[[], object]] = []
        self._cancel_scope: anyio.CancelScope | AsyncioScope | None = None
        """Scope of the work; None while no work runs inside `_cancelling`."""
        self._callers_in_block: set[object] = set()
        """One token for each task or thread in the grant's block. The block is open while this set is not empty."""
        self._had_ended_at_block_exit = False
        """Whether the grant had already ended when its block was left."""

    def fence(self) -> Check:
        """Return an operation that makes a transaction fail with `LockLost` if this client no longer holds the grant.

            await client.transaction(held.fence(), Set("/report", b"done"))

        The write methods of recipes accept it as their `fence` argument.
        """
        return self._fence

    def release(self) -> None:
        """Give up the grant, without waiting.

        This begins a graceful shutdown of the grant's `with` block, which then ends without an error and frees the
        grant. After `acquire`, and for an `Item`, the grant ends at once.
        """
        self._stop()

    def should_stop(self) -> bool:
        """Return whether the work should end, because a graceful shutdown has begun or the grant has ended.

        In a graceful shutdown, the work has its recipe's `grace_period` to finish a step and save its state.
        """
        return self._phase is not GrantPhase.HELD

    def check(self) -> None:
        """Make sure that this client still holds the grant, for example before a step that must not run twice.

        A grant is still held during a graceful shutdown.

        Raises:

        - `LockLost`: the grant is lost or released.
        - `ScopeEnded`: only in a thread, when the grace period is over.
        """
        reason = self.lost
        if reason is not None:
            raise self._build_lock_lost(reason)

    @property
    def lost(self) -> str | None:
        """Reason why the grant is lost or released; None while it is held, even during a graceful shutdown."""
        return self._life.end_reason(self._now())

    @property
    def deadline(self) -> float:
        """Time until which the grant is known to be held, on the clock of `anyio.current_time()`.

        Each answered ping or keep-alive extends the deadline. The grant ends earlier if another client revokes it.
        """
        return min(self._life.confirmed_until, self._life.hold_ends_at) + self._margin

    def remaining(self) -> float:
        """Return the seconds until the deadline, or until the end of a cleanup; 0 if the grant has ended."""
        if self._has_ended:
            return 0.0
        ends_at = min(self.deadline, self._life.stop_cleanup_ends_at)
        return ends_at - self._now()

    async def sleep(self, seconds: float) -> None:
        """Sleep, but wake up when the work should stop. Use this instead of `time.sleep` or `asyncio.sleep`.

        A graceful shutdown ends only one call early. Later calls take their full time, so that a loop that ignores the
        shutdown does not spin.

        Arguments:

        - `seconds`: how long to sleep.

        Raises:

        - `LockLost`: the grant is lost or released. Inside the grant's block, async code is cancelled instead, and a
          thread gets `ScopeEnded`.
        """
        require_seconds(seconds=seconds)
        with anyio.move_on_after(seconds):
            if self._has_interrupted_sleep:
                await self._wait_until(lambda: self._has_ended)
            else:
                await self._wait_until(self.should_stop)
        self._has_interrupted_sleep = self.should_stop()

        await anyio.lowlevel.checkpoint()
        self.check()

    async def wait_for_stop(self, timeout: float | None = None) -> None:
        """Wait until `should_stop` returns True.

        Arguments:

        - `timeout`: seconds to wait. The default, None, waits without a limit.

        Raises:

        - `WaitTimeout`: the timeout has passed first.
        """
        with wait_deadline(timeout, f"{self._subject}: no stop"):
            await self._wait_until(self.should_stop)
        # Without a grace period, the cancellation is raised here rather than in the caller's cleanup.
        await anyio.lowlevel.checkpoint()

    async def wait_lost(self, timeout: float | None = None) -> str:
        """Wait until the grant is lost or released.

        Use this after `acquire`, and in tasks and threads that are not stopped together with the grant's block.

        Arguments:

        - `timeout`: seconds to wait. The default, None, waits without a limit.

        Returns the reason, as in `lost`.

        Raises:

        - `WaitTimeout`: the grant is still held after the timeout.
        """
        with wait_deadline(timeout, f"{self._subject}: not lost"):
            await self._wait_until(lambda: self._has_ended)
        assert self.lost is not None
        return self.lost

    def __repr__(self) -> str:
        return self._subject

    # The phase.

    @property
    def _phase(self) -> GrantPhase:
        return self._life.phase(self._now())

    @property
    def _has_ended(self) -> bool:
        """Whether the grant is lost or released."""
        return self._life.end_reason(self._now()) is not None

    @property
    def _loss_reason(self) -> str | None:
        """Reason why the grant was lost. Unlike the public `lost`, this stays None after a normal release."""
        return self.lost if self._phase is GrantPhase.LOST else None

    @property
    def _grace_ends_at(self) -> float:
        """End of the grace period, extended by those of the inner grants; inf until a graceful shutdown begins."""
        ends_at = self._life.grace_ends_at
        for inner in self._inner_grants:
            ends_at = max(ends_at, inner._life.grace_ends_at)
        return ends_at

    @property
    def _remaining_grace_period(self) -> float:
        """Seconds that are left of the grace period; all of it until a graceful shutdown begins."""
        if self._grace_ends_at == inf:
            return self._grace_period
        return max(self._grace_ends_at - self._now(), 0.0)

    @property
    def _next_transition_at(self) -> float:
        """Time of the next transition, unless the grant is extended."""
        is_in_grace_period = self._stop_cancels_work and not self._life.is_cancelled_by_stop
        if is_in_grace_period:
            return min(self._life.lost_at, self._grace_ends_at)
        return self._life.lost_at

    async def _wait_until(self, condition: Callable[[], object]) -> None:
        """Wait for a condition that changes only with a transition, and that is true once the grant has ended."""
        while not condition():
            await self._wait_for_transition(self._life.lost_at)

    async def _wait_for_transition(self, deadline: float) -> bool:
        """Wait for the next transition. Return False if none happens before `deadline`."""
        changed = new_event()
        with self._observing(changed.set), anyio.CancelScope(deadline=deadline) as timer:
            await changed.wait()
        return not timer.cancelled_caught

    @contextmanager
    def _observing(self, callback: Callable[[], object]) -> Iterator[None]:
        """Within the `with` block, call `callback` after each transition, even one that has changed nothing."""
        self._observers.append(callback)
        try:
            yield
        finally:
            self._observers.remove(callback)

    # Transitions.

    def _extend(self, deadline: float) -> None:
        """Set a new deadline. If the grant is already lost, it stays lost."""
        self._life.confirm(deadline - self._margin, self._now())
        if self._has_ended:
            self._on_transition()
        else:
            self._set_timer()

    def _stop(self, *, cancels_work: bool = True) -> None:
        """Begin a graceful shutdown. Later calls do not lengthen the grace period.

        Without `cancels_work`, this only makes `should_stop` true, and the end of the grace period cancels nothing.
        """
        self._life.stop(self._now() + self._grace_period)
        if cancels_work:
            self._stop_cancels_work = True
        for inner in self._inner_grants:
            inner._stop(cancels_work=False)
        self._on_transition()

    def _lose(self, reason: str) -> None:
        """Report a loss by an event, and cancel the work. A loss by a time limit bypasses this: see `_set_timer`."""
        self._life.lose(reason, self._now())
        self._on_transition()

    def _abort(self) -> None:
        """End the grant after a second Ctrl-C, without a grace period or time for a cleanup."""
        self._life.abort(self._now())
        self._on_transition()

    def _mark_released(self) -> None:
        """Record a release, unless the grant is already lost. Work that still runs is cancelled, and may not write."""
        self._life.release(self._now())
        self._on_transition()

    def _on_transition(self, timer_due_at: float = -inf) -> None:
        """Act on the current phase: cancel the work if that is due, and notify the observers.

        Every loss, release and graceful shutdown leads here:

            HELD               The work continues.
            STOPPING           The work is cancelled at the end of the grace period, and the grant stays valid.
            LOST or RELEASED   The work is cancelled at once.

        A timer passes `timer_due_at`, because asyncio may run it a little early.
        """
        life = self._life
        now = max(self._now(), timer_due_at)

        # Loss: check the time limits. `_lose` has already recorded any other loss.
        life.record_due_loss(now)

        # Graceful shutdown: move on to the cleanup when the grace period is over, or when the grant ends earlier.
        # A lost grant stays lost. It needs the cleanup time only to limit the shutdown's wait for a thread that hangs.
        is_in_grace_period = self._stop_cancels_work and not life.is_cancelled_by_stop
        if is_in_grace_period and (self._has_ended or now >= self._grace_ends_at):
            life.begin_stop_cleanup(now)

        # Cancel the work. After `acquire`, there is no block, and so nothing to cancel.
        scope = self._cancel_scope
        if scope is not None:
            self._set_timer()
            if self._has_ended:
                scope.cancel()  # another client may get the grant, so this cancellation repeats until the block ends
            elif life.is_cancelled_by_stop:
                _cancel_after_grace_period(scope)

        # The observers wake calls such as `wait_lost`, and interrupt the blocking calls of threads.
        for callback in self._observers.copy():
            callback()

    def _set_timer(self) -> None:
        """Arrange for the running work to be cancelled when a time limit passes, or when the grace period ends.

        The timer does not decide a loss: `lost` and `check` read the clock, so they are right even if it is late.

            asyncio    A timer of the event loop calls `_on_transition`.
            trio       The deadline of the cancel scope cancels the work, and `_run_trio_timer` calls `_on_transition`.
            no block   There is no work to cancel, and no timer. `_wait_until` wakes up at the time limit by itself.
        """
        if isinstance(self._cancel_scope, AsyncioScope):
            self._cancel_scope.call_at(self._next_transition_at, self._on_transition)
        elif self._cancel_scope is not None:
            # `_run_trio_timer` handles `hold_ends_at`, which another thread can postpone without touching this scope.
            self._cancel_scope.deadline = min(self._life.confirmed_until, self._life.stop_cleanup_ends_at)

    # The work.

    @contextmanager
    def _cancelling(self, is_inside: IsInside = lambda _: False) -> Iterator[None]:
        """Cancel the `with` block when the grant requires it, and swallow that cancellation. Log an overdue block."""
        assert self._cancel_scope is None, "a grant has one block"
        trio = running_trio()
        timer_scope = None
        if trio:  # trio has no timers without a task, and the block may outlive the client's tasks
            self._cancel_scope = anyio.CancelScope()
            timer_scope = anyio.CancelScope()
            trio.lowlevel.spawn_system_task(self._run_trio_timer, timer_scope, context=copy_context())
        else:
            self._cancel_scope = AsyncioScope(is_inside, self._compute_loss_cleanup_deadline, self._report_overdue)

        try:
            with self._cancel_scope:
                self._set_timer()
                yield
        finally:
            self._cancel_scope = None
            if timer_scope is not None:
                timer_scope.cancel()
            if self._now() > self.deadline + OVERDUE_AFTER:  # no timer runs while the event loop is blocked
                self._report_overdue()

    async def _run_trio_timer(self, timer_scope: anyio.CancelScope) -> None:
        """On trio, run the grant's transitions when they are due, and then log the block if it does not end in time."""
        with timer_scope:
            while not self._has_ended:
                has_changed = await self._wait_for_transition(self._next_transition_at)
                if not has_changed:  # the next transition is due
                    self._on_transition()
            self._on_transition()

            await anyio.sleep_until(self._compute_loss_cleanup_deadline() + OVERDUE_AFTER)
            self._report_overdue()

    async def _wait_for_cancelled_tasks(self) -> None:
        """At the end of the work, wait for its tasks that are still cleaning up. Only asyncio has such tasks."""
        if isinstance(self._cancel_scope, AsyncioScope):
            await self._cancel_scope.wait_for_cancelled_tasks()

    def _compute_loss_cleanup_deadline(self) -> float:
        """Return the time by which the work must finish its cleanup after a loss, if that cleanup begins now.

        The cleanup normally ends by the grant's deadline. If the deadline has already passed, as after a pause of this
        process, the cleanup still gets its full time.
        """
        now = self._now()
        end = now + max(self._margin, CLEANUP_AFTER_LOSS)
        if now < self.deadline:
            return min(end, self.deadline)
        return end

    # Errors.

    def _build_lock_lost(self, reason: str) -> LockLost:
        error = LockLost(f"{self._subject}: {reason}")
        error.subject = self._subject
        return error

    def _build_scope_ended(self) -> ScopeEnded:
        """Return the exception that cancels a thread."""
        reason = self.lost or "it is stopping"
        error = ScopeEnded(f"{self._subject}: {reason}, while its `with` block still runs")
        error.grant = self
        return error

    def _is_reported_by(self, error: BaseException) -> bool:
        """Return whether `error` only reports the stop or the end of this grant, as `check` and refused writes do."""
        if isinstance(error, ScopeEnded):
            return error.grant is self
        return isinstance(error, LockLost) and error.subject == self._subject and self._has_ended

    def _report_overdue(self) -> None:
        """Log that the block has not ended in time. Later calls do nothing."""
        if not self._has_reported_overdue:
            self._has_reported_overdue = True
            log.error(
                "%s: its block has not ended in time after the loss (%s); unless this process was suspended, do not "
                "block the event loop, let cancellations pass, call check() in threads, and fence the block's writes",
                self._subject,
                self.lost,
            )


def _cancel_after_grace_period(scope: anyio.CancelScope | AsyncioScope) -> None:
    """Cancel work whose grant is still valid. On asyncio, it is cancelled only once, so that it can clean up."""
    if isinstance(scope, AsyncioScope):
        scope.cancel_once()
    else:
        scope.cancel()
