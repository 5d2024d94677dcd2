"""The body of a scope: the code that must stop when the scope ends early, for example because a lock is lost.

The task or thread that enters a scope does not always run its body. A start-up hook calls `__aenter__` and returns. A
thread of a pool calls `__enter__` and then serves other requests. Python does not tell a context manager how it is
entered, so this module finds that out from the call stack, once per entry. The rules for locks and other grants:

    entered by                                  body in async code      body in threads
    a `with` statement, also through wrappers   the entering task       the function with that statement
    an exit stack                               the entering task       the calling functions that use exit stacks
    a call of `__aenter__` or `__enter__`       none                    none
    compiled code, which has no frames          the entering task       none

A scope without a body interrupts no code. It reports a loss when it is left.
"""

from __future__ import annotations

import dis
import inspect
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack, nullcontext
from types import CodeType, FrameType
from typing import Final

import anyio

from coord_client.movable_scope import MovableScope

FUNCTIONS_CACHED: Final = 4096  # size of `_analysed`; analysing one function takes about a millisecond
_EXIT_STACK_NAMES: Final = frozenset({"ExitStack", "AsyncExitStack", "enter_context"})

_analysed: dict[int, tuple[CodeType, frozenset[int]]] = {}
"""Cached results of `_offsets_of_with`. The key is the id of the code object, because hashing code takes microseconds.
The value keeps the code object alive, so that its id is not reused."""


class TaskBody:
    """Body of the async scope that is being entered.

    Create this object before the entry's first `await`: once an exception has resumed a task, the task's call stack is
    incomplete.
    """

    def __init__(self, *, exists: bool) -> None:
        self._exists = exists

    @classmethod
    def of_grant(cls) -> TaskBody:
        """Return the body of a lock, lease or other grant. In case of doubt, the body is the entering task."""
        if any(map(_may_start_body, stack_from(sys._getframe(1)))):
            return cls(exists=True)
        is_whole_task = (anyio.get_current_task().name or "").endswith("__aenter__")  # `start_soon(lock.__aenter__)`
        return cls(exists=not is_whole_task and not any(map(_enters_by_hand, stack_from(sys._getframe(1)))))

    @classmethod
    def of_client(cls) -> TaskBody:
        """Return the body of `connect`.

        There is no body if a generator or an exit stack enters `connect`, because another task may finish them.
        """
        frames = stack_from(sys._getframe(1))
        return cls(exists=any(frame.f_code.co_flags & inspect.CO_COROUTINE and _is_at_with(frame) for frame in frames))

    def within(self, scope: anyio.CancelScope) -> AbstractContextManager[None]:
        """Return a context in which `scope` cancels the body. Any task may leave the context, in any order."""
        return MovableScope(scope) if self._exists else nullcontext()


def thread_body() -> list[FrameType]:
    """Return the frames that run the body of the scope that the current thread is entering."""
    body = []
    is_in_exit_stack = False
    for frame in stack_from(sys._getframe(1)):
        if frame.f_code is ExitStack.enter_context.__code__:
            is_in_exit_stack = True
        elif _is_at_with(frame) or (is_in_exit_stack and not _EXIT_STACK_NAMES.isdisjoint(frame.f_code.co_names)):
            body.append(frame)
    return body


def stack_from(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield `frame` and the frames of its callers."""
    while frame is not None:
        yield frame
        frame = frame.f_back


def _is_ours(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith("coord_client.")


def _enters_by_hand(frame: FrameType) -> bool:
    """Return whether the frame is application code that calls `__aenter__` itself, without an exit stack."""
    names = frame.f_code.co_names
    return "__aenter__" in names and "push_async_exit" not in names and not _is_ours(frame)


def _may_start_body(frame: FrameType) -> bool:
    """Return whether the frame is entering a scope with a `with` statement or an async exit stack."""
    code = frame.f_code
    if code.co_flags & inspect.CO_ASYNC_GENERATOR:
        # The generators of this package have no body of their own: they enter a scope for their caller.
        return not _is_ours(frame) and _is_at_with(frame)
    if code.co_flags & inspect.CO_COROUTINE:
        return code is AsyncExitStack.enter_async_context.__code__ or _is_at_with(frame)
    return False


def _is_at_with(frame: FrameType) -> bool:
    """Return whether the frame executes a `with` or `async with` statement itself, and not a statement in its block."""
    code = frame.f_code
    known = _analysed.get(id(code))
    if known is None:
        if len(_analysed) >= FUNCTIONS_CACHED:
            _analysed.clear()
        known = _analysed[id(code)] = code, _offsets_of_with(code)
    return frame.f_lasti in known[1]


def _offsets_of_with(code: CodeType) -> frozenset[int]:
    """Return the bytecode offsets that belong to `with` statements themselves, not to their blocks."""
    # The instructions of an entry differ between Python versions. In all versions, they have the same source position
    # as the statement's exception handler.
    statements = {each.positions for each in dis.get_instructions(code) if each.opname == "WITH_EXCEPT_START"}
    return frozenset(2 * index for index, position in enumerate(code.co_positions()) if position in statements)
