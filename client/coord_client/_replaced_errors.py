"""Finds the errors that an interruption has replaced, and tells whether the program had caught them.

An interruption of a `finally` clause drops the error that is passing through the clause. An interruption of an `except`
clause, such as the pause before a retry, drops nothing. In both cases the error is the interruption's `__context__`, so
only the remaining instructions of the interrupted function tell the two apart.
"""

import dis
from bisect import bisect_right
from collections.abc import Iterator
from types import CodeType
from typing import Final, NamedTuple

from coord_client._grants.shutdown import is_failure

_WITHOUT_SUCCESSOR: Final = frozenset(
    {
        "JUMP_BACKWARD",
        "JUMP_BACKWARD_NO_INTERRUPT",
        "JUMP_FORWARD",
        "RAISE_VARARGS",
        "RERAISE",
        "RETURN_CONST",
        "RETURN_VALUE",
    }
)
"""Operations after which the next instruction does not run."""


class ReplacedError(NamedTuple):
    """An error that the program was handling or cleaning up after when it was interrupted."""

    error: BaseException
    is_uncaught: bool
    """Whether the interrupted clause would have ended by raising an error."""


def find_replaced_errors(interruption: BaseException, earlier_error: BaseException | None) -> Iterator[ReplacedError]:
    """Yield the errors that a cancellation, a `SystemExit` or a group of cancellations has replaced, the latest first.

    `earlier_error` is the error that the code around the interrupted block is handling. The search ends there.
    """
    link: BaseException | None = interruption
    while link is not None and link is not earlier_error:
        if is_failure(link):
            yield ReplacedError(link, _is_uncaught(link, interruption))
        else:  # the block may have been interrupted several times
            interruption = link
            if isinstance(link, BaseExceptionGroup):
                for inner in link.exceptions:
                    yield from find_replaced_errors(inner, earlier_error)
        link = link.__context__


def _is_uncaught(error: BaseException, interruption: BaseException) -> bool:
    """Return whether `interruption` has hit a clause that was going to raise `error`, or another error in its place."""
    if error.__traceback__ is None and isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]  # `except*` has wrapped a single error
    if error.__traceback__ is None:
        return False
    handling_frame = error.__traceback__.tb_frame  # the outermost frame that the error has reached

    entry = interruption.__traceback__
    while entry is not None and entry.tb_frame is not handling_frame:
        entry = entry.tb_next
    if entry is None:
        return False

    operations = _find_reachable_operations(handling_frame.f_code, entry.tb_lasti)
    if "RERAISE" in operations:  # the end of a `finally` clause, or of the exit of a `with` statement
        return True
    can_end_normally = "POP_EXCEPT" in operations
    return "RAISE_VARARGS" in operations and not can_end_normally


def _find_reachable_operations(code: CodeType, offset: int) -> set[str]:
    """Return the names of the operations that can run from `offset` on, unless a further exception occurs."""
    instructions = list(dis.get_instructions(code))
    offsets = [instruction.offset for instruction in instructions]

    reached: set[int] = set()
    pending = [offset]
    while pending:
        index = bisect_right(offsets, pending.pop()) - 1  # a traceback can point into the cache behind an instruction
        if index in reached:
            continue
        reached.add(index)
        instruction = instructions[index]
        if instruction.opname == "PREP_RERAISE_STAR" or instruction.argrepr == "INTRINSIC_PREP_RERAISE_STAR":
            return {"POP_EXCEPT"}  # the normal end of an `except*` clause, although a `RERAISE` follows
        if instruction.opcode in dis.hasjrel:
            pending.append(instruction.argval)
        if instruction.opname not in _WITHOUT_SUCCESSOR:
            pending += offsets[index + 1 : index + 2]
    return {instructions[index].opname for index in reached}
