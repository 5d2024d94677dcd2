"""What the `except` and `finally` clauses of an interrupted function would have done. Only its bytecode tells."""

import dis
from bisect import bisect_right
from contextlib import suppress
from traceback import walk_stack
from types import TracebackType
from typing import Any, Final

_WITHOUT_SUCCESSOR: Final = frozenset(
    {"JUMP_BACKWARD", "JUMP_BACKWARD_NO_INTERRUPT", "JUMP_FORWARD", "RAISE_VARARGS", "RERAISE", "RETURN_VALUE"}
)
"""Operations after which the next instruction does not run."""

_END_OF_HANDLING: Final = "POP_EXCEPT"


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
        """Return the operations that can run from `start` on, unless a further exception occurs.

        The clauses that cannot match `error` are skipped.
        """
        reached: set[int] = set()
        pending = [start]
        while pending:
            position = pending.pop()
            if position in reached or position == len(self._instructions):
                continue
            reached.add(position)
            instruction = self._instructions[position]
            if instruction.argrepr == "INTRINSIC_PREP_RERAISE_STAR":
                return {_END_OF_HANDLING}  # the normal end of an `except*` clause, although a `RERAISE` follows

            if instruction.opname == "CHECK_EXC_MATCH" and error is not None and not self._may_match(position, error):
                jump = next(later for later in self._instructions[position:] if later.opcode in dis.hasjrel)
                pending.append(self._find_position(jump.argval))
                continue
            if instruction.opcode in dis.hasjrel:
                pending.append(self._find_position(instruction.argval))
            if instruction.opname not in _WITHOUT_SUCCESSOR:
                pending.append(position + 1)
        return {self._instructions[position].opname for position in reached}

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
