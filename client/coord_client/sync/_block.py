"""The block of a grant in a thread.

A thread cannot be cancelled, but its blocking calls to a client can. Once the grant has ended, each such call raises
`ScopeEnded`, even one that was already waiting. The end of a grace period interrupts only one call, so that the thread
can clean up. `Call.cancel_if_block_ended` applies these two rules.
"""

import threading
from collections.abc import Callable, Collection
from functools import partial

from coord_client._grants.block import OVERDUE_AFTER, Block
from coord_client._grants.context import current_holder
from coord_client._grants.grant import GrantState
from coord_client._grants.messages import report_loss_to_reader, report_overdue
from coord_client._grants.registry import CLIENT_CLOSED
from coord_client._runtime.clock import Timer


class ThreadBlock(Block):
    """The code of a thread under one grant. Its methods run in the event loop. `Portal.open_block` creates it."""

    def __init__(
        self,
        grant: GrantState,
        thread: threading.Thread | None,
        open_blocks: dict[GrantState, ThreadBlock],
        cancel_calls: Callable[[GrantState], None],
    ) -> None:
        """The block stays in `open_blocks` until `close`. `cancel_calls` cancels the calls that are waiting in it."""
        self.thread = thread
        """The thread in the block; None until the function of `run` begins, and after the thread has left."""
        self.was_notified = False
        """Whether a call from the block has raised `ScopeEnded`."""
        self._watcher: int | None = None
        """Identifier of the thread that has last asked whether the grant is still held."""
        self._grant = grant
        self._open_blocks = open_blocks
        self._cancel_calls = cancel_calls
        self._overdue_timer: Timer | None = None
        open_blocks[grant] = self

    def find_occupant(self, closers: Collection[object]) -> str | None:
        thread = self.thread
        if thread is not None and not thread.is_alive():  # FastAPI enters a dependency in any thread of its pool
            thread = next((other for other in threading.enumerate() if other.ident == self._watcher), None)
        return None if thread is None or thread in closers or not thread.is_alive() else f"the thread {thread.name}"

    def on_watched(self) -> None:
        self._watcher = getattr(current_holder(), "thread", None)

    def cancel_for_stop(self) -> None:
        self._cancel_calls(self._grant)

    def cancel(self) -> None:
        self._cancel_calls(self._grant)
        if self._overdue_timer is None:
            overdue_at = self._grant.compute_loss_cleanup_deadline() + OVERDUE_AFTER
            self._overdue_timer = self._grant.call_at(overdue_at, partial(report_overdue, self._grant))

    def close(self, error: BaseException | None) -> bool:
        del self._open_blocks[self._grant]
        if self._overdue_timer is not None:
            self._overdue_timer.cancel()
        if self.was_notified or self._grant.loss_reason != CLIENT_CLOSED:  # a close admits no other holder
            report_loss_to_reader(self._grant, error)
        return False  # `Scope` swallows the `ScopeEnded` of a `with` statement in its thread
