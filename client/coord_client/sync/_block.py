"""The block of a grant in a thread.

A thread cannot be cancelled, but its blocking calls to a client can. Once the grant has ended, each such call raises
`ScopeEnded`, even one that was already waiting. The end of a grace period interrupts only one call, so that the thread
can clean up. `Call.cancel_if_block_ended` applies these two rules.
"""

import threading
from collections.abc import Callable
from functools import partial

from coord_client._grants.block import OVERDUE_AFTER, Block
from coord_client._grants.grant import GrantState
from coord_client._grants.messages import report_overdue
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
        self.was_notified = False
        """Whether a call from the block has raised `ScopeEnded`."""
        self._grant = grant
        self._open_blocks = open_blocks
        self._cancel_calls = cancel_calls
        self._overdue_timer: Timer | None = None
        open_blocks[grant] = self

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
        return False  # `Scope` swallows the `ScopeEnded` of a `with` statement in its thread
