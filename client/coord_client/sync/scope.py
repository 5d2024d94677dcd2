"""Async context managers for threads: a task in the portal keeps the context open until the thread leaves it.

In async code, the body of a scope runs in the scope's own task, and is cancelled there. A thread cannot be cancelled,
but its blocking calls can. After the end of the scope, all blocking calls from its body raise `ScopeEnded` at once,
until the scope is left. The exit treats `ScopeEnded` as the cancellation that caused it. Until the exit, the context
stays open: a lock's znode is not deleted while its body still runs.

A scope belongs to no thread. A call comes from the body if one of the body's frames is on its call stack
(`coord_client.body`). So other work of the entering thread is not affected, and a generator may change threads.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, AsyncExitStack
from types import FrameType
from typing import Any

import anyio
import anyio.lowlevel

from coord_client.body import stack_from, thread_body
from coord_client.signals import Event, new_event
from coord_client.sync.portal import Call, Portal, ScopeEnded


class Scope:
    """An async context manager that a thread has entered, see the module's docstring.

    A client's context has no body: all threads may use the client, and any may close it.
    """

    left: Event
    """Set when the thread leaves. Like `closed`, it is created in the loop."""
    closed: Event
    """Set when the context's exit has finished, or its entry has failed."""

    def __init__(self, portal: Portal, manager: AbstractAsyncContextManager[Any], *, is_client: bool = False) -> None:
        self.is_client = is_client
        self._portal = portal
        self._cancel_scope: anyio.CancelScope | None = None
        self._manager = manager
        self._stack = AsyncExitStack()
        """Exit stack that enters the manager. Unlike a call of `__aenter__`, this lets the manager cancel our task."""
        self._body: list[FrameType] = []
        self._value: Any = None
        self._error: BaseException | None = None
        """Exception of the body with which the thread leaves the context, if any."""
        self._leaving: Call | None = None
        self._outcome: bool | BaseException = False
        """Result of the context's exit: whether it swallowed the error, or a new error that replaces it."""

    # For threads.

    def enter(self) -> Any:
        """Enter the context and return its value."""
        body = [] if self.is_client else thread_body()
        entering = Call(self._portal, self._start)
        try:
            value = self._portal.submit(entering)
            self._body = body
            return value
        except BaseException:
            if entering.is_done and entering.error is None:  # Ctrl-C came after the entry, but before this line
                self._portal.loop.post(self.left.set)
            raise

    def leave(self, error: BaseException | None) -> bool:
        """Leave the context, with the error of the body, if any. Return True if the context swallows the error.

        Does nothing after a fork, where the context belongs to the parent, and at the interpreter's exit, where the
        portal closes all contexts.
        """
        if not self._portal.is_usable:
            return False
        self._body = []
        leaving = Call(self._portal, lambda call: self._leave(call, error), leaves=self)
        is_swallowed: bool = self._portal.submit(leaving)
        return is_swallowed

    # In the loop.

    def encloses(self, frame: FrameType | None) -> bool:
        """Return whether `frame` belongs to the body, or is called from it."""
        return any(caller in self._body for caller in stack_from(frame))

    def ended(self) -> ScopeEnded:
        """Return the exception for the thread's blocking calls."""
        return ScopeEnded(f"{self._value!r}: this scope has ended, and the thread is still in it")

    def _start(self, entering: Call) -> None:
        ended = self._portal.ended_scope_around(entering)
        if ended is not None:
            raise ended.ended()
        self.left, self.closed = new_event(), new_event()
        self._portal.scopes[self] = None
        self._portal.loop.spawn(self._run, entering)

    def _leave(self, leaving: Call, error: BaseException | None) -> None:
        if self not in self._portal.scopes:
            self._report_exit(leaving)
            return
        self._error = error
        self._leaving = leaving
        leaving.cancel_scope = self._cancel_scope
        has_outer_ended = self._portal.ended_scope_around(leaving) is not None and not self.is_client
        if has_outer_ended or leaving.is_cancelled:
            leaving.cancel()
        self.left.set()

    async def _run(self, entering: Call) -> None:
        with anyio.CancelScope() as self._cancel_scope:
            entering.cancel_scope = self._cancel_scope
            if entering.is_cancelled:
                self._cancel_scope.cancel()
            try:
                self._value = await self._stack.enter_async_context(self._manager)
            except BaseException as error:
                entering.fail(error)
            else:
                entering.finish(self._value)
                await self._wait_until_left()
                self._outcome = await self._exit(await self._error_to_leave_with())
        del self._portal.scopes[self]
        self.closed.set()
        if self._leaving is not None:
            self._report_exit(self._leaving)

    async def _wait_until_left(self) -> None:
        """Wait until the thread leaves; a client's context also ends when it is cancelled."""
        try:
            await self.left.wait()
        except anyio.get_cancelled_exc_class() as cancelled:
            if self.is_client:
                self._error = cancelled
                return
            self._portal.ended_scopes.append(self)
            self._portal.cancel_calls_in(self)
            with anyio.CancelScope(shield=True):
                await self.left.wait()
            self._portal.ended_scopes.remove(self)

    async def _error_to_leave_with(self) -> BaseException | None:
        """Return the body's error; for `ScopeEnded`, the cancellation that caused it."""
        if isinstance(self._error, ScopeEnded):
            try:
                await anyio.lowlevel.checkpoint_if_cancelled()
            except anyio.get_cancelled_exc_class() as cancelled:
                return cancelled
        return self._error

    async def _exit(self, error: BaseException | None) -> bool | BaseException:
        """Leave the context manager. Return whether it swallowed the error, or the new error that it raised."""
        trace = None if error is None else error.__traceback__
        try:
            return bool(await self._stack.__aexit__(None if error is None else type(error), error, trace))
        except BaseException as raised:
            return False if raised is error else raised

    def _report_exit(self, leaving: Call) -> None:
        if isinstance(self._outcome, BaseException):
            leaving.fail(self._outcome)
        else:
            leaving.finish(self._outcome)
