"""All grants and runners of one client, and the planned stop of that client: after a signal, and before it is closed.

The stop begins for all work at the same time, so that the grace periods overlap:

    work                                  rule
    the function of `run` or `running`    It gets the flag, and is cancelled after its grace period.
    a `with` block, or `acquire`          It gets the flag. `stop_on_signals` cancels the blocks in its own block. After
                                          a signal, the client's close waits for the other blocks.
    work inside of work with a grace      It is not stopped, because the outer work may need it to finish.
    period
    a wait for a job                      It gets no job, unless the caller is itself a job.

The stop cancels no `with` block by itself, because the code after that block would take its work for finished.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final, Protocol

import anyio

from coord_client._grants.blocks import current_blocks
from coord_client._grants.grant import Grant
from coord_client._grants.life_cycle import CLEAN_UP_TIME, Phase
from coord_client._grants.slow_stops import SlowStops, StartSoon
from coord_client._runtime.event_loop import Event

SESSION_EXPIRED: Final = "the session has expired"

RELEASE_TIME: Final = 2.0
"""Seconds after a clean-up for the release of its grant."""


def is_second_ctrl_c(error: BaseException) -> bool:
    """Return whether `error` is a `KeyboardInterrupt` that was raised while the program was handling an earlier one."""
    return isinstance(error, KeyboardInterrupt) and isinstance(error.__context__, KeyboardInterrupt)


class Stoppable(Protocol):
    """The part of a `Runner` that the stop uses."""

    outer: tuple[Grant, ...]
    grant: Grant | None
    ended: Event
    is_stopping: bool

    def stop(self) -> None: ...


class Grants:
    """The grants and runners of one client; see the module's docstring."""

    def __init__(self, start_soon: StartSoon) -> None:
        self.slow_stops = SlowStops(start_soon)
        self.held: dict[Grant, tuple[Grant, ...]] = {}
        """The grants, each with the blocks in which it was taken."""
        self.runners: dict[Stoppable, None] = {}
        """Runners whose loops have begun and not ended."""
        self.holders: dict[tuple[str, object], dict[str, Grant]] = {}
        """The locks by their path and the task or thread that has taken them, and then by their znode."""
        self.starting_release: Event | None = None
        """Event of the latest release in the background, until that release has queued its request."""
        self.has_had_signal = False
        """Whether `stop_on_signals` has begun the stop. Other tasks and threads then get time to leave their blocks."""
        self.is_finished = False
        """Whether the client is about to be closed, so that no runner may begin."""
        self.top_task: asyncio.Task[None] | None = None
        """The client's top-level task; None on trio."""
        self._is_stopping = False
        self._is_dismissing = False
        self._waits: dict[anyio.CancelScope, tuple[Grant, ...]] = {}

    def add(self, grant: Grant) -> None:
        """Follow a grant that the current task has just got."""
        blocks = self.held[grant] = current_blocks()
        for outer in blocks if grant._grace_period else ():
            if not outer.should_stop():
                outer._inner.append(grant)
        if self.reaches(blocks):
            grant._stop(cancels_work=False)

    def remove(self, grant: Grant) -> None:
        """End a grant on purpose, unless it is lost already."""
        grant._finish()
        self.detach(grant)
        del self.held[grant]

    def detach(self, grant: Grant) -> None:
        """Exclude a grant from the planned stops of the blocks around it: they neither set its flag nor wait for it."""
        for outer in self.held[grant]:
            if grant in outer._inner:
                outer._inner.remove(grant)
                outer._on_transition()

    # The session.

    @property
    def needs_session(self) -> bool:
        """Whether a grant is held that ends with the session."""
        return any(not grant._is_lease for grant in self.held)

    def on_confirmed(self, deadline: float) -> None:
        """Extend the grants that end with the session."""
        for grant in self.held:
            if not grant._is_lease:
                grant._extend(deadline)

    def on_session_ended(self, reason: str) -> None:
        """Report the loss of the grants that end with the session."""
        for grant in self.held:
            if not grant._is_lease:
                grant._lose(reason)

    def loss_times(self) -> list[float]:
        """Return the time at which each grant is lost, unless a server confirms it."""
        return [grant._life.confirmed_until for grant in self.held]

    # The planned stop.

    @property
    def longest_stop(self) -> float:
        """Seconds that a stop may take from now on: the longest grace period, the clean-up, and the release."""
        return max((grant._grace_period for grant in self.held), default=0) + CLEAN_UP_TIME + RELEASE_TIME

    @property
    def are_all_tasks_cancelled(self) -> bool:
        """Whether asyncio has cancelled all tasks, as `asyncio.run` does at its end. No runner can prevent that."""
        return self.top_task is not None and self.top_task.cancelling() > 0

    def reaches(self, blocks: Sequence[Grant]) -> bool:
        """Return whether the stop has begun, and applies to code inside of `blocks`."""
        return self._is_stopping and not any(each._grace_period and each.lost is None for each in blocks)

    def admits_job(self, blocks: Sequence[Grant]) -> bool:
        """Return whether code inside of `blocks` may begin a job. During a stop, only another job may do that."""
        if any(each._is_job and each.lost is None for each in blocks):
            return True
        return not self._is_stopping and not any(each._phase is Phase.STOPPING for each in blocks)

    def stop(self) -> None:
        """Begin the stop."""
        self._is_stopping = True
        for runner in self.runners:
            if self.reaches(runner.outer):
                runner.stop()
        for grant, blocks in self.held.items():
            if self.reaches(blocks):
                grant._stop(cancels_work=False)

    def abort_stop(self) -> None:
        """If a function of `run` or `running` is stopping, end all such functions at once.

        This handles a second Ctrl-C in a program that does not use `stop_on_signals`.
        """
        if not any(runner.is_stopping for runner in self.runners):
            return
        for runner in self.runners:
            runner.stop()
            if runner.grant is not None:
                runner.grant._abort()

    def runners_around(self, blocks: Sequence[Grant]) -> list[Stoppable]:
        """Return the runners in whose functions the code inside of `blocks` runs."""
        return [runner for runner in self.runners if runner.grant in blocks]

    async def finish(self, blocks: Sequence[Grant] = ()) -> None:
        """Call `stop`, and wait for the work. Code inside of `blocks` waits for this call, and so is not waited for."""
        callers = self.runners_around(blocks)
        self.stop()

        def is_awaited(runner: Stoppable) -> bool:
            # The runner of a partitioner has no grant. It waits for the runners of its partitions, and so for a caller.
            return not callers or (runner.grant is not None and runner not in callers)

        def is_other_block(grant: Grant) -> bool:
            return bool(grant._entries) and grant.lost is None and grant not in blocks

        with anyio.move_on_after(self.longest_stop):
            while runner := next(filter(is_awaited, self.runners), None):
                if self.reaches(runner.outer):  # it may be younger than the stop
                    runner.stop()
                await runner.ended.wait()
            while self.has_had_signal and (other := next(filter(is_other_block, self.held), None)):
                await other.wait_lost()
        self.is_finished = True
        for runner in self.runners:
            runner.stop()

    def dismiss_threads(self) -> None:
        """End the present and later waits of `waiting_for_work`, so that the program can join their threads."""
        self._is_dismissing = True
        for scope, blocks in self._waits.items():
            if not self.admits_job(blocks):
                scope.cancel()

    @contextmanager
    def waiting_for_work(self) -> Iterator[None]:
        """Run a wait of `run` or `take`. After `dismiss_threads`, raise `SystemExit`, which ends a thread silently."""
        if self._is_dismissing and not self.admits_job(current_blocks()):
            raise SystemExit
        with anyio.CancelScope() as scope:
            self._waits[scope] = current_blocks()
            try:
                yield
            finally:
                del self._waits[scope]
        if scope.cancelled_caught:
            raise SystemExit
