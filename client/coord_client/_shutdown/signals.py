"""Turns SIGTERM and Ctrl-C into a graceful shutdown, for `stop_on_signals` of async code and of threads."""

import os
import signal
import threading
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache
from math import inf
from typing import Any, Final, Protocol

import anyio

from coord_client._grants.grant import GrantState
from coord_client._grants.life_cycle import CLEANUP_AFTER_STOP
from coord_client._grants.messages import report_cut
from coord_client._grants.registry import Grants
from coord_client._runtime.causes import raise_unchanged
from coord_client._runtime.logs import log
from coord_client._runtime.platform import block_sigterm_during_forks, call_in_forked_children
from coord_client._shutdown.admission import Admission
from coord_client._shutdown.client_shutdown import ClientShutdown, SignalBlock, is_failure
from coord_client._shutdown.replaced_errors import check_bytecode, find_replaced_errors, list_calls

_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)

ERROR_TIME: Final = 2.0
"""Seconds for an error of the work to pass the release of its grant, which may take 1 s, and any `finally` clauses."""


class StoppableSession(Protocol):
    """The part of `Session` that a signal uses."""

    shutdown: ClientShutdown
    grants: Grants
    admission: Admission
    is_closed: bool

    def require_own_loop(self) -> None: ...

    def start_soon(self, function: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None: ...


class SignalShutdown:
    """The graceful shutdown of some clients after a signal. It runs in their event loop.

    It interrupts the block of `stop_on_signals` when their work has ended. Because the block may swallow that
    interruption, or hang in its cleanup, it does so again after each cleanup time, and at each further Ctrl-C.
    """

    def __init__(
        self, sessions: Sequence[StoppableSession], holder: object, interrupt_thread: Callable[[], object] | None = None
    ) -> None:
        """`holder` is the task or thread that runs the block. A thread needs `interrupt_thread`."""
        for session in sessions:
            session.require_own_loop()
        check_bytecode()
        self._backend = sessions[0].grants.backend
        grant = GrantState("stop_on_signals", self._backend.clock, deadline=inf, margin=0, grace_period=0)
        self.block = SignalBlock(grant, holder, is_in_thread=interrupt_thread is not None)
        self._sessions = sessions
        self._interrupt_thread = interrupt_thread
        self._began_at: float | None = None
        """Time of the first signal."""
        self._error_wait = anyio.CancelScope()
        """Scope of `_wait_for_error`, which a second Ctrl-C ends."""
        self._has_interrupted = False
        self._cancellations: list[BaseException] = []
        """Cancellations that have ended asyncio's tasks since the interruption."""
        self.is_ending = False
        """Whether the shutdown has begun to interrupt the block."""

    def close(self) -> None:
        """Record that the block has ended, and needs no interruption."""
        self.block.is_open = False
        self.block.grant.record_release()

    def raise_replaced_error(self, ending: BaseException, earlier_error: BaseException | None) -> None:
        """If the block ends with an interruption that has replaced an uncaught error, raise that error.

        `earlier_error` is the error that the code around the block is handling, if any.
        """
        if not self.is_ending or is_failure(ending):
            return
        found = list(find_replaced_errors(ending, earlier_error))
        for cancellation in self._cancellations:
            found += find_replaced_errors(cancellation, earlier_error, list_calls(ending))
        uncaught = [replaced.error for replaced in found if replaced.is_uncaught]
        if not uncaught:
            doubtful = [replaced.error for replaced in found if replaced.is_passing]
            if not doubtful and found and self._has_work_failed:
                doubtful = [found[0].error]
            for error in _without_repeats(doubtful):
                log.error("graceful shutdown: cutting off the handling of an error", exc_info=error)
            return

        error, *others = _without_repeats(uncaught)
        log.warning("graceful shutdown: cutting off the cleanup after an error: %r", error)
        for other in others:
            log.error("graceful shutdown: cutting off the cleanup after a further error", exc_info=other)
        raise_unchanged(error)

    def on_signal(self, number: signal.Signals) -> None:
        """Begin the shutdown at the first signal, and end all grants at once at a further Ctrl-C."""
        if self._began_at is None:
            self._began_at = anyio.current_time()
            log.info("%s: stopping", number.name)
            self._begin()
        elif number is signal.SIGINT:
            for session in self._sessions:
                session.shutdown.is_aborted = True
                for grant in session.grants.held:
                    grant.abort()
            self._error_wait.cancel()
            if self._has_interrupted:
                self._interrupt_block()

    def _begin(self) -> None:
        """Ask all work to stop, and start the task that interrupts the block when the grace periods are over."""
        for session in self._sessions:
            session.shutdown.signal_block = self.block
            session.shutdown.stop()

        open_sessions = [session for session in self._sessions if not session.is_closed]
        if open_sessions:
            open_sessions[0].start_soon(self._interrupt_after_work)
        else:
            self._interrupt_block()

    async def _interrupt_after_work(self) -> None:
        try:
            await self._wait_for_work()
            await self._wait_for_error()
        finally:  # also if the client is closed meanwhile
            self._interrupt_block()
        if self.block.is_in_thread:  # not earlier, or the block would take its stopped threads for finished ones
            self._end_waits_for_work()

        await anyio.sleep(CLEANUP_AFTER_STOP)
        self._interrupt_block()  # does nothing if the block has ended by now

        # Tasks outside the block come last, because the end of one task can cancel the rest of its task group.
        if not self.block.is_in_thread:
            await self._wait_for_work()
            self._end_waits_for_work()

        # The loss repeats the cancellation of a task. A thread's interruption may be waiting for a stuck logging call.
        while self.block.is_in_thread and self.block.is_open:
            await anyio.sleep(CLEANUP_AFTER_STOP)
            self._interrupt_block()

    async def _wait_for_work(self) -> None:
        for session in self._sessions:
            await session.shutdown.wait_for_work()

    @property
    def _has_work_failed(self) -> bool:
        """Whether an error has ended any work during the shutdown, or just before it."""
        failed_at = max(session.shutdown.failed_at for session in self._sessions)
        return self._began_at is not None and failed_at > self._began_at - ERROR_TIME

    async def _wait_for_error(self) -> None:
        """If work has failed, leave its error time to end the block, or to reach an `except` clause.

        The interruption would replace the error in the release, or in a `finally` clause. Raising the error in place of
        the interruption would skip the application's `except` clause, or fail a program that has handled the error.
        Nothing reports that an error was handled, so this wait needs a time limit.
        """
        if not self._has_work_failed:
            return
        with self._error_wait, anyio.move_on_after(ERROR_TIME):
            await self.block.grant.wait_lost()

    def _end_waits_for_work(self) -> None:
        for session in self._sessions:
            session.admission.end_waits_for_work()

    def _interrupt_block(self) -> None:
        if not self.block.is_open:
            return
        self.is_ending = True
        self._report_cut_acquisitions()

        if self._interrupt_thread is not None:
            self._interrupt_thread()
        elif not self._has_interrupted:
            self._backend.report_cancellations(self._keep_cancellation)
        if self._has_interrupted:
            self.block.grant.lose("the program is stopping")  # unlike a stop, a loss cancels the block repeatedly
        else:
            self.block.grant.stop()
        self._has_interrupted = True

    def _keep_cancellation(self, cancellation: BaseException) -> None:
        if self.block.is_open:
            self._cancellations.append(cancellation)

    def _report_cut_acquisitions(self) -> None:
        """Log the overdue work that has begun with `acquire`. A grant's block reports its own interruption."""
        for session in self._sessions:
            for grant in session.grants.held:
                if not grant.work.callers_in_block and not grant.remaining_grace_period:
                    report_cut(grant)


def _without_repeats(errors: Sequence[BaseException]) -> list[BaseException]:
    return list({id(error): error for error in errors}.values())  # a dataclass has no hash


@contextmanager
def handling_signals(handle: Callable[[signal.Signals], object]) -> Iterator[None]:
    """Within the `with` block, call `handle` for SIGTERM and SIGINT. It runs in the main thread, at any point."""
    if threading.current_thread() is not threading.main_thread():
        raise RuntimeError("only the main thread gets signals; use stop_on_signals in the main thread")
    _install_fork_hooks()

    with ExitStack() as restoring:
        for number in _STOP_SIGNALS:
            handler = _Handler(number, handle)
            restoring.callback(handler.uninstall)
            signal.signal(number, handler)
        yield


def has_own_handler(number: signal.Signals) -> bool:
    """Return whether the signal's current handler is one that `handling_signals` has installed."""
    return isinstance(signal.getsignal(number), _Handler)


class _Handler:
    """The handler of one signal, for the process that has created it."""

    def __init__(self, number: signal.Signals, handle: Callable[[signal.Signals], object]) -> None:
        self._number = number
        self._handle = handle
        self._pid = os.getpid()
        self._previous = signal.getsignal(number)
        if self._previous is None:  # the handler was not installed from Python
            self._previous = signal.SIG_DFL

    def __call__(self, number: int, frame: object) -> None:
        if os.getpid() == self._pid:
            self._handle(self._number)
        else:  # in a forked child, a later handler of the application has passed the signal on
            self.uninstall()
            signal.raise_signal(number)

    def uninstall(self) -> None:
        signal.signal(self._number, self._previous)


@cache  # Python cannot remove such hooks, so install them only once
def _install_fork_hooks() -> None:
    """Keep the handlers from forked children, so that `terminate()` ends a child even while it runs native code."""
    call_in_forked_children(_uninstall_handlers)
    # Python would discard a signal that reaches the inherited handler. A child runs its hooks in this order.
    block_sigterm_during_forks()


def _uninstall_handlers() -> None:
    for number in _STOP_SIGNALS:
        while isinstance(handler := signal.getsignal(number), _Handler):  # blocks can be nested
            handler.uninstall()
