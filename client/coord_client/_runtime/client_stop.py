"""The planned stop of a whole client: after a signal, and before the client is closed.

All runners stop at the same time, so that they share one grace period, and all grants begin to stop. Only the runners
interrupt their work. A `with` block is left to its caller, because the code after that block would take interrupted
work for finished work.

Work that handles its own stop, such as a job, may need other grants to finish. The stop does not reach these grants.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

import anyio

from coord_client._runtime.blocks import Block, current_blocks
from coord_client._runtime.life_cycle import Phase
from coord_client._runtime.validity import CLEAN_UP_TIME, ValidityScope

if TYPE_CHECKING:
    from coord_client._runtime.supervision import Runner


class ClientStop:
    """Knows the runners and grants of one client, and stops them; see the module's docstring."""

    def __init__(self, grace_period: float) -> None:
        self.grace_period = grace_period
        """Seconds for which a grant stays valid in a planned stop."""
        self.runners: dict[Runner, None] = {}
        """Runners whose loops have begun and not ended."""
        self.grants: dict[ValidityScope, tuple[Block, ...]] = {}
        """Grants of the session, each with the blocks in which it was taken."""
        self.is_finished = False
        """Whether the client is about to be closed, so that no runner may begin."""
        self.top_task: asyncio.Task[None] | None = None
        """The client's top-level task; None on trio."""
        self._is_begun = False
        self._is_dismissing = False
        self._waits: dict[anyio.CancelScope, tuple[Block, ...]] = {}

    @property
    def longest_time(self) -> float:
        """Seconds for the grace period, and for the clean-up and the release after it."""
        return self.grace_period + 2 * CLEAN_UP_TIME

    @property
    def are_all_tasks_cancelled(self) -> bool:
        """Whether asyncio has cancelled all tasks, as `asyncio.run` does at its end. No runner can prevent that."""
        return self.top_task is not None and self.top_task.cancelling() > 0

    def reaches(self, blocks: Sequence[Block]) -> bool:
        """Return whether the stop has begun, and applies to code inside of `blocks`."""
        return self._is_begun and not any(each.validity.handles_stop and not each.validity.ended for each in blocks)

    def admits_job(self, blocks: Sequence[Block]) -> bool:
        """Return whether code inside of `blocks` may begin a job. During a stop, only another job may do that."""
        if any(each.validity.is_job and not each.validity.ended for each in blocks):
            return True
        return not self._is_begun and not any(each.validity.phase is Phase.STOPPING for each in blocks)

    @contextmanager
    def following(self, grant: ValidityScope) -> Iterator[None]:
        """Within the `with` block, include `grant` in the stop. The grants around a job wait for that job."""
        blocks = self.grants[grant] = current_blocks()
        with ExitStack() as stack:
            stack.callback(self.grants.pop, grant)
            for block in blocks if grant.is_job else ():
                stack.enter_context(block.validity.waiting_for(grant))
            if self.reaches(blocks):
                grant.stop(self.grace_period, interrupts=False)
            yield

    def begin(self) -> None:
        """Begin the stop."""
        self._is_begun = True
        for runner in self.runners:
            if self.reaches(runner.outer):
                runner.stop()
        for grant, blocks in self.grants.items():
            if self.reaches(blocks):
                grant.stop(self.grace_period, interrupts=False)

    def runners_around(self, blocks: Sequence[Block]) -> list[Runner]:
        """Return the runners in whose functions the code inside of `blocks` runs."""
        return [runner for runner in self.runners if any(runner.validity is block.validity for block in blocks)]

    async def finish(self, callers: Sequence[Runner] = ()) -> None:
        """Call `begin`, and wait for the runners, except for the `callers`, whose functions wait for this call."""
        self.begin()

        def is_awaited(runner: Runner) -> bool:
            # A runner without a grant may be a partitioner that waits for a caller.
            return not callers or (runner.validity is not None and runner not in callers)

        with anyio.move_on_after(self.longest_time):
            while runner := next(filter(is_awaited, self.runners), None):
                if self.reaches(runner.outer):  # it may be younger than the stop
                    runner.stop()
                await runner.ended.wait()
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
