"""The second rule of a graceful shutdown: nothing begins that the shutdown would cut off.

Where a stop reaches (`Grants.stop_reaches`):

    `run`, `take`, `once_per`       get no more work, which is left to other workers.
    a lock with a grace period      waits while the stop may still cancel its caller. A caller that survives, such as
                                    cleanup code or a web server's request, then gets the lock.
    a lock without a grace period   begins, because it was promised no time.

These calls wait for their cancellation rather than raise an error, because a task group answers an error by cancelling
its other tasks, which may be in their grace periods.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from math import inf
from typing import Final, NoReturn

import anyio
import anyio.lowlevel

from coord_client._grants.context import current_blocks, current_holder
from coord_client._grants.grant import GrantKind, GrantState
from coord_client._grants.nesting import Nesting
from coord_client._shutdown.client_shutdown import ClientShutdown
from coord_protocol.errors import ClientClosed

SHUTTING_DOWN: Final = "a graceful shutdown has begun"


class Admission:
    """Decides which work of one client may begin, and ends the calls that get no more work."""

    def __init__(self, shutdown: ClientShutdown) -> None:
        self._grants = shutdown.grants
        self._shutdown = shutdown
        self._waits_for_work: dict[anyio.CancelScope, Nesting] = {}
        self._are_waits_ending = False

    # Locks.

    def admits_lock(self, kind: GrantKind, grace_period: float | None) -> bool:
        """Return whether the caller may begin to hold a lock or a leadership now."""
        if self._grants.is_draining:
            return False
        if not grace_period or not self._grants.stop_reaches(kind, self._grants.find_outer_grants(kind)):
            return True
        if self._find_pending_cancellation() is not None:
            return False
        if anyio.current_effective_deadline() == -inf:  # the caller was woken just before its cancellation
            return False
        return self._is_cleaning_up() or not self._shutdown.is_closing

    async def wait_for_lock_admission(self, kind: GrantKind, grace_period: float | None) -> None:
        """Wait until `admits_lock` is true. The caller must end this wait when the client is closed."""
        while not self.admits_lock(kind, grace_period):
            grant = self._find_pending_cancellation()
            if grant is None:  # the client is closing, or the caller is cancelled
                await anyio.sleep_forever()
            else:
                await grant.wait_for_transition(self._compute_cancellation_arrival(grant))

    def _find_pending_cancellation(self) -> GrantState | None:
        """Return a grant whose stop may still cancel the caller, or None."""
        if self._is_cleaning_up():
            return None

        stopping = [outer for outer in current_blocks() if outer.stop_cancels_work]
        block = self._shutdown.signal_block
        if block is not None and block.may_contain(current_holder()):
            stopping.append(block.grant)

        for grant in stopping:
            if not grant.has_ended and grant.now() < self._compute_cancellation_arrival(grant):
                return grant
        return None

    def _is_cleaning_up(self) -> bool:
        """Return whether a stop has cancelled a block around the caller, and that has had time to reach it."""
        return any(outer.now() >= self._compute_cancellation_arrival(outer) for outer in current_blocks())

    def _compute_cancellation_arrival(self, grant: GrantState) -> float:
        """Return the time by which the stop of `grant` has cancelled the caller, if it ever does; inf while unknown."""
        return grant.life.cancelled_by_stop_at + self._grants.backend.find_cancellation_delay()

    # `run`, `take` and `once_per`.

    def admits_work(self) -> bool:
        """Return whether the caller may begin an item, a run or a role. In a stop, only the work on an item may."""
        return not self._grants.stop_reaches(GrantKind.ITEM, current_blocks())

    def refuse_work_after_shutdown(self, path: str) -> None:
        """Raise `ClientClosed` for a call that would wait in vain for `stop_on_signals`, whose block has ended."""
        block = self._shutdown.signal_block
        if block is None or block.is_open or self.admits_work():
            return
        if block.may_contain(current_holder()):
            raise _build_refusal(path)

    async def wait_for_cancellation(self, blocks: Sequence[GrantState]) -> NoReturn:
        """Wait in a call that gets no more work. Raise `LockLost` if it outlives the block that has stopped it."""
        for outer in reversed(blocks):
            if outer.should_stop() and not self._grants.is_stopping:
                await outer.wait_lost()
                await anyio.lowlevel.checkpoint()
                outer.check()
        await anyio.sleep_forever()
        raise AssertionError("only an exception ends the wait")

    @contextmanager
    def waiting_for_work(self, path: str, *, has_timeout: bool = False) -> Iterator[None]:
        """Run a wait for work, which `end_waits_for_work` interrupts.

        The interruption is `SystemExit` in a thread, `CancelledError` on asyncio, and `ClientClosed` on trio.
        """
        block = self._shutdown.signal_block
        is_after_own_block = block is not None and not block.is_open and block.holder is current_holder()
        if is_after_own_block:  # the main task or thread must not end silently
            if not has_timeout:
                self.refuse_work_after_shutdown(path)
            yield
            return

        if self._are_waits_ending and not self.admits_work():
            self._end_caller(path)
        with anyio.CancelScope() as scope:
            self._waits_for_work[scope] = current_blocks()
            try:
                yield
            finally:
                del self._waits_for_work[scope]
        if scope.cancelled_caught:
            self._end_caller(path)

    def end_waits_for_work(self) -> None:
        """End the current and future waits for work, so that the program can join their tasks and threads."""
        self._are_waits_ending = True
        for scope, blocks in self._waits_for_work.items():
            if self._grants.stop_reaches(GrantKind.ITEM, blocks):
                scope.cancel()

    def _end_caller(self, path: str) -> NoReturn:
        """Raise the exception that ends the calling task or thread, without failing the program if possible."""
        assert self._shutdown.signal_block is not None, "only a signal ends the waits"
        if self._shutdown.signal_block.is_in_thread:
            raise SystemExit
        self._grants.backend.end_task(_build_refusal(path))


def _build_refusal(path: str) -> ClientClosed:
    advice = "put this call, and its task group, inside the block of stop_on_signals"
    return ClientClosed(f"{path}: no more work, because {SHUTTING_DOWN}; {advice}", definite=True)
