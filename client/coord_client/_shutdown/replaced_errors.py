"""Finds the errors that an interruption has replaced, and tells whether the program had caught them.

An interruption of a `finally` clause drops the error that is passing through the clause. An interruption of an `except`
clause, such as the pause before a retry, drops nothing. In both cases the error is the interruption's `__context__`, so
only the remaining instructions of the interrupted functions tell the two apart. In doubt, an error counts as caught,
because a healthy service must not fail its shutdown.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from types import TracebackType
from typing import Final, NamedTuple

from coord_client._runtime.facts import PrivateFact
from coord_client._shutdown.clauses import Clauses
from coord_client._shutdown.client_shutdown import is_failure

BYTECODE: Final = PrivateFact("Python", "a failed program exits with 0 if stop_on_signals cuts off its cleanup")


class ReplacedError(NamedTuple):
    """An error that the program was handling or cleaning up after when it was interrupted."""

    error: BaseException
    is_passing: bool
    """Whether the interrupted clause would have raised this error, or another error in its place."""
    is_uncaught: bool
    """Whether the error is passing, and no clause around the interrupted clause catches it."""


def find_replaced_errors(
    interruption: BaseException, earlier_error: BaseException | None, outer: Sequence[TracebackType] = ()
) -> Iterator[ReplacedError]:
    """Yield the errors that a cancellation, a `SystemExit` or a group of cancellations has replaced, the latest first.

    `earlier_error` is the error that the code around the interrupted block is handling. The search ends there.
    `outer` has the calls of the tasks around the interrupted task.
    """
    link: BaseException | None = interruption
    while link is not None and link is not earlier_error:
        if is_failure(link):
            yield _examine(link, [*outer, *list_calls(interruption)])
        else:  # the block may have been interrupted several times
            if link is not interruption:
                outer = [*outer, *list_calls(interruption)]
            interruption = link
            if isinstance(link, BaseExceptionGroup):
                for inner in link.exceptions:
                    yield from find_replaced_errors(inner, earlier_error, [*outer, *list_calls(link)])
        link = link.__context__


def list_calls(error: BaseException) -> list[TracebackType]:
    """Return the calls that an error has ended, the outermost first."""
    calls = []
    entry = error.__traceback__
    while entry is not None:
        calls.append(entry)
        entry = entry.tb_next
    return calls


def _examine(error: BaseException, calls: Sequence[TracebackType]) -> ReplacedError:
    """Find out what the interrupted calls would have done with `error`."""
    if not BYTECODE.is_broken:
        with BYTECODE.checking():
            return _read_clauses(error, calls)
    return ReplacedError(error, is_passing=True, is_uncaught=False)  # so that it is logged


def _read_clauses(error: BaseException, calls: Sequence[TracebackType]) -> ReplacedError:
    raised = error
    if raised.__traceback__ is None and isinstance(raised, BaseExceptionGroup):
        raised = raised.exceptions[0]  # `except*` has wrapped a single error
    handling_frame = raised.__traceback__ and raised.__traceback__.tb_frame  # the outermost frame that it has reached

    for position in reversed(range(len(calls))):
        if calls[position].tb_frame is handling_frame:
            clauses = Clauses(calls[position])
            if not clauses.has_end():
                return ReplacedError(error, is_passing=True, is_uncaught=False)  # so that it is logged
            is_passing = clauses.ends_by_raising()
            outer_calls = filter(_is_in_application, calls[: position + 1])
            is_uncaught = is_passing and not any(Clauses(call).may_catch(raised) for call in outer_calls)
            return ReplacedError(error, is_passing, is_uncaught)
    return ReplacedError(error, is_passing=False, is_uncaught=False)


def _is_in_application(call: TracebackType) -> bool:
    """Return False for the client's own calls. `stop_on_signals` catches `SystemExit`, but only its own."""
    return not str(call.tb_frame.f_globals.get("__name__")).startswith("coord_client.")


def check_bytecode() -> None:
    """Once in a process, try `Clauses` on interrupted functions whose clauses are known."""

    def interrupt() -> None:
        raise SystemExit

    def clean_up() -> None:
        try:
            raise KeyError
        finally:
            interrupt()

    def pause() -> None:
        try:
            raise KeyError
        except KeyError:
            interrupt()

    def catch() -> None:
        try:  # noqa: SIM105
            interrupt()
        except OSError:
            pass

    def ignore() -> None:
        with suppress(OSError):
            interrupt()

    def read(function: Callable[[], None]) -> Clauses:
        try:
            function()
        except SystemExit as interruption:
            return Clauses(list_calls(interruption)[1])
        raise AssertionError("each of these functions exits")

    if not BYTECODE.is_checked:
        with BYTECODE.checking():
            BYTECODE.require(read(clean_up).ends_by_raising() and not read(pause).ends_by_raising())
            BYTECODE.require(read(catch).may_catch(OSError()) and not read(catch).may_catch(KeyError()))
            BYTECODE.require(read(ignore).may_catch(OSError()))
