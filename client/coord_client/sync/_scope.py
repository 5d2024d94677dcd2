"""Async context managers for threads: a task in the portal keeps the context open until the thread leaves it.

A thread cannot be cancelled, but its blocking calls can. When a thread enters the scope of a grant, the grant's block
is added to the thread's context variables (`coord_client._grants.blocks`). After the end of the grant, all blocking
calls from that context raise `ScopeEnded` at once, until the scope is left. The exit swallows `ScopeEnded`, as it would
swallow a cancellation. Until the exit, the context manager stays open: a lock's znode is not deleted while its block
still runs, unless the lock has a `max_hold`.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, ExitStack, nullcontext
from functools import partial
from typing import Any

import anyio

from coord_client._grants.blocks import act_for_thread, current_blocks, enter_block, leave_block
from coord_client._grants.grant import Grant, ScopeEnded
from coord_client._grants.registry import Grants
from coord_client._runtime.event_loop import Event, new_event
from coord_client.sync._portal import Call, Interrupted, Portal, current_caller, dead_task


class Scope:
    """An async context manager that a thread has entered, see the module's docstring.

    A client's context has no block: all threads may use the client, and any may close it.
    """

    left: Event
    """Set when the thread leaves. Like `closed`, it is created in the loop."""
    closed: Event
    """Set when the context's exit has finished, or its entry has failed."""

    def __init__(self, portal: Portal, manager: AbstractAsyncContextManager[Any], *, is_client: bool = False) -> None:
        self.is_client = is_client
        self.grants: Grants | None = None
        self._holder: object = current_caller()
        """Thread that enters the scope."""
        self.guard: object = None
        """Weak reference whose callback calls `abandon`, until the thread has left the scope."""
        self._portal = portal
        self._cancel_scope: anyio.CancelScope | None = None
        self._manager = manager
        self._blocks: list[Grant] = []
        """Grants that the manager holds. The thread enters their blocks."""
        self._error: BaseException | None = None
        """Exception of the body with which the thread leaves the context, if any."""
        self._leaving: Call | None = None
        self._outcome: bool | BaseException = False
        """Result of the context's exit: whether it swallowed the error, or a new error that replaces it."""

    # For threads.

    def enter(self) -> Any:
        """Enter the context and return its value. After an exception, the caller must call `abandon`."""
        value = self._portal.submit(Call(self._portal, self._start))
        for grant in self._blocks:
            enter_block(grant, self)
        return value

    def abandon(self) -> None:
        """Leave the context without waiting, because an exception has interrupted the entry or the exit.

        The context sees an error, so that it does not consume an item whose body has not run.
        """
        for grant in self._blocks:
            leave_block(grant, self)
        self._portal.post(self._on_abandoned)

    def leave(self, error: BaseException | None) -> bool:
        """Leave the context, with the error of the body, if any. Return True if the context swallows the error.

        Does nothing after a fork, where the context belongs to the parent, and at the interpreter's exit, where the
        portal closes all contexts. In the loop's thread, where the garbage collector may close a generator or call
        `__del__`, the call returns before the exit has run.
        """
        try:
            return self._request_exit(error)
        except BaseException:
            self.abandon()
            raise
        finally:
            self.guard = None

    def _request_exit(self, error: BaseException | None) -> bool:
        for grant in self._blocks:
            leave_block(grant, self)
        if not self._portal.is_usable and self._portal.death is None:
            return False
        if self._portal.loop.is_current():
            self._error = error
            self._portal.loop.post(self.left.set)
            return False
        is_ours = isinstance(error, ScopeEnded) and error.grant in self._blocks
        leaving = Call(self._portal, lambda call: self._leave(call, None if is_ours else error), leaves=self)
        is_swallowed: bool = self._portal.submit(leaving)
        return is_ours or is_swallowed

    # In the loop.

    def _start(self, entering: Call) -> None:
        if entering.cancellation is not None:
            raise entering.cancellation
        self.left, self.closed = new_event(), new_event()
        self._portal.scopes[self] = None
        self._portal.loop.spawn(self._run, entering, on_death=partial(self._on_task_died, entering))

    def _on_task_died(self, entering: Call, cause: BaseException) -> None:
        self._outcome = dead_task(cause)
        entering.fail(self._outcome)
        self._close()

    def _on_abandoned(self) -> None:
        if self in self._portal.scopes and self._leaving is None:
            self._error = Interrupted()
            self.left.set()

    def _leave(self, leaving: Call, error: BaseException | None) -> None:
        if self not in self._portal.scopes:
            self._report_exit(leaving)
            return
        self._error = error
        self._leaving = leaving
        assert self._cancel_scope is not None, "a thread leaves only a context that it has entered"
        leaving.run_in(self._cancel_scope)
        self.left.set()

    async def _run(self, entering: Call) -> None:
        act_for_thread(entering.caller, entering.blocks)
        with anyio.CancelScope() as self._cancel_scope:
            entering.run_in(self._cancel_scope)
            try:
                value = await self._manager.__aenter__()
            except BaseException as error:
                entering.fail(error)
                del entering  # its error's traceback refers to this frame
            else:
                self._blocks = [grant for grant in current_blocks() if grant not in entering.blocks]
                if self.is_client:
                    self.grants = value.session.grants
                with ExitStack() as stack:
                    for grant in self._blocks:
                        stack.enter_context(self._portal.following(grant))
                    entering.finish(value)
                    await self._wait_until_left()
                if self.is_client and self._leaving is not None:
                    act_for_thread(self._leaving.caller, self._leaving.blocks)  # a job may close its own client
                self._outcome = await self._exit(self._error)
        self._close()

    def _close(self) -> None:
        self._portal.scopes.pop(self, None)
        self.closed.set()
        if self._leaving is not None:
            self._report_exit(self._leaving)
            self._leaving = None  # the call refers to this scope, and a cycle would wait for the garbage collector

    async def _wait_until_left(self) -> None:
        """Wait until the thread leaves; a client's context also ends when it is cancelled.

        The stop of a grant cancels this task, because the task is in the grant's block.
        """
        was_cancelled = False
        while True:
            try:
                with anyio.CancelScope(shield=True) if was_cancelled else nullcontext():
                    await self.left.wait()
                return
            except anyio.get_cancelled_exc_class() as cancelled:
                if self.is_client:
                    self._error = cancelled
                    return
                was_cancelled = True

    async def _exit(self, error: BaseException | None) -> bool | BaseException:
        """Leave the context manager. Return whether it swallowed the error, or the new error that it raised."""
        trace = None if error is None else error.__traceback__
        try:
            return bool(await self._manager.__aexit__(None if error is None else type(error), error, trace))
        except BaseException as raised:
            return False if raised is error else raised

    def _report_exit(self, leaving: Call) -> None:
        if isinstance(self._outcome, BaseException):
            leaving.fail(self._outcome)
        else:
            leaving.finish(self._outcome)
