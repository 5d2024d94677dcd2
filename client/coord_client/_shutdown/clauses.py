"""What the `except` and `finally` clauses of an interrupted function would have done. Only its bytecode tells."""

import dis
from bisect import bisect_right
from collections.abc import Callable
from contextlib import suppress
from traceback import walk_stack
from types import TracebackType
from typing import Any, Final

_WITHOUT_SUCCESSOR: Final = frozenset(
    {"JUMP_BACKWARD", "JUMP_BACKWARD_NO_INTERRUPT", "JUMP_FORWARD", "RAISE_VARARGS", "RERAISE", "RETURN_VALUE"}
)
"""Operations after which the next instruction does not run."""

_END_OF_HANDLING: Final = "POP_EXCEPT"
_END_OF_EXCEPT_STAR: Final = "INTRINSIC_PREP_RERAISE_STAR"
_ENDS: Final = frozenset({_END_OF_HANDLING, "RAISE_VARARGS", "RERAISE"})
"""Operations that can end a clause."""


class Clauses:
    """The clauses around the point at which an exception has left one function."""

    def __init__(self, call: TracebackType) -> None:
        self._frame = call.tb_frame
        bytecode: Any = dis.Bytecode(self._frame.f_code)
        self._handlers = bytecode.exception_entries
        self._instructions: list[dis.Instruction] = list(bytecode)
        self._offsets = [instruction.offset for instruction in self._instructions]
        self._position = self._find_position(call.tb_lasti)

    def ends_by_raising(self) -> bool:
        """Return whether the point is in a `finally` clause, the exit of a `with`, or an `except` that must raise."""
        operations = self._find_reachable_operations(self._position)
        return "RERAISE" in operations or ("RAISE_VARARGS" in operations and _END_OF_HANDLING not in operations)

    def has_end(self) -> bool:
        """Return whether the reader finds a way from the point to the end of its clause."""
        return not _ENDS.isdisjoint(self._find_reachable_operations(self._position))

    def may_catch(self, error: BaseException) -> bool:
        """Return whether an `except` clause or a `suppress` that the exception has passed may catch `error`."""
        handlers = self._list_handlers(self._position)
        if any(frame is self._frame for frame, _ in walk_stack(None)):  # it is still on its way through this function
            ahead = self._list_handlers(self._find_position(self._frame.f_lasti))
            handlers = [handler for handler in handlers if handler not in ahead][:-1]  # the last one is running now

        for position in handlers:
            first, *second = (instruction.opname for instruction in self._instructions[position : position + 2])
            if second == ["WITH_EXCEPT_START"]:  # the context manager is gone by now
                if self._uses_suppress():
                    return True
            elif first == "PUSH_EXC_INFO" and _END_OF_HANDLING in self._find_reachable_operations(position, error):
                return True
        return False

    def _uses_suppress(self) -> bool:
        """Return whether the function uses `contextlib.suppress`, under any name. An import is no use."""
        aliases = {name for name, value in self._frame.f_globals.copy().items() if value is suppress}
        loaded = (
            use.argval for use in self._instructions if use.opname.startswith("LOAD") and use.opcode not in dis.hasconst
        )
        return not {"suppress", *aliases}.isdisjoint(loaded)

    def _find_position(self, offset: int) -> int:
        return bisect_right(self._offsets, offset) - 1  # a traceback can point into the cache behind an instruction

    def _list_handlers(self, position: int) -> list[int]:
        """Return the positions of the handlers that an exception at `position` passes, the innermost first."""
        for handler in self._handlers:
            if handler.start <= self._offsets[position] < handler.end:
                target = self._find_position(handler.target)
                return [target, *self._list_handlers(target)]
        return []

    def _find_reachable_operations(self, start: int, error: BaseException | None = None) -> set[str]:
        """Return the operations that can run from `start` on. A further exception counts only if it must end a loop.

        The clauses that cannot match `error` are skipped.
        """

        def list_successors(position: int) -> list[int]:
            is_loop = self._instructions[position].opname == "JUMP_BACKWARD"
            return self._list_successors(position, error) + (self._list_loop_exits(position) if is_loop else [])

        instructions = [self._instructions[position] for position in _walk(start, list_successors)]
        if any(instruction.argrepr == _END_OF_EXCEPT_STAR for instruction in instructions):
            return {_END_OF_HANDLING}  # the normal end of an `except*` clause, although a `RERAISE` follows
        return {instruction.opname for instruction in instructions}

    def _list_successors(self, position: int, error: BaseException | None = None) -> list[int]:
        instruction = self._instructions[position]
        if instruction.opname == "CHECK_EXC_MATCH" and error is not None and not self._may_match(position, error):
            jump = next(later for later in self._instructions[position:] if later.opcode in dis.hasjrel)
            return [self._find_position(jump.argval)]

        has_next = instruction.opname not in _WITHOUT_SUCCESSOR and position + 1 < len(self._instructions)
        successors = [position + 1] if has_next else []
        if instruction.opcode in dis.hasjrel:
            successors.append(self._find_position(instruction.argval))
        if instruction.opname == "GET_ANEXT":  # only the exception table leads out of an `async for`
            successors.append(self._list_handlers(position)[0])
        return successors

    def _list_loop_exits(self, jump: int) -> list[int]:
        """If only an exception ends a loop, return the positions after the `except` clauses that may catch it."""

        def list_within_clause(position: int) -> list[int]:
            instruction = self._instructions[position]
            is_last = instruction.opname == _END_OF_HANDLING or instruction.argrepr == _END_OF_EXCEPT_STAR
            return [] if is_last else self._list_successors(position)

        loop = _walk(jump, self._list_successors)
        if any(self._instructions[position].opname in ("RERAISE", "RETURN_VALUE") for position in loop):
            return []
        clauses = set(filter(None, map(self._find_inner_clause, loop)))
        reached = {position for clause in clauses for position in _walk(clause, list_within_clause)}
        return [position + 1 for position in reached if self._instructions[position].opname == _END_OF_HANDLING]

    def _find_inner_clause(self, position: int) -> int | None:
        """Return the handler of the innermost `try` or `with` around a position, unless a running clause is nearer."""
        for handler in self._list_handlers(position):
            if self._instructions[handler].opname in ("PUSH_EXC_INFO", "COPY"):  # `COPY` begins a clause's own cleanup
                return handler if self._instructions[handler].opname == "PUSH_EXC_INFO" else None
        return None

    def _may_match(self, check: int, error: BaseException) -> bool:
        """Return False only if the clause names global classes, and `error` is an instance of none of them."""
        start = check
        while not self._instructions[start].is_jump_target and self._instructions[start - 1].opname != "PUSH_EXC_INFO":
            start -= 1

        names = self._frame.f_builtins | self._frame.f_globals
        classes: list[Any] = []
        for instruction in self._instructions[start:check]:
            if instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
                classes.append(names.get(instruction.argval))
            elif instruction.opname == "LOAD_ATTR" and classes:
                classes[-1] = getattr(classes[-1], instruction.argval, None)
            elif instruction.opname not in ("BUILD_TUPLE", "EXTENDED_ARG"):
                return True
        try:
            return isinstance(error, tuple(classes))
        except TypeError:
            return True


def _walk(start: int, list_successors: Callable[[int], list[int]]) -> set[int]:
    """Return the positions that can be reached from `start`, including itself."""
    reached: set[int] = set()
    pending = [start]
    while pending:
        if (position := pending.pop()) not in reached:
            reached.add(position)
            pending += list_successors(position)
    return reached
