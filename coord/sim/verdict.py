"""Failure of a run: a named rule was broken, or the code has raised another exception."""

import traceback
from typing import NamedTuple

from coord_protocol.pickling import PicklableError


class Violation(PicklableError, AssertionError):
    """A rule that must always hold was broken. `rule` is its name; `text` says which object broke it, and how."""

    def __init__(self, rule: str, text: str) -> None:
        super().__init__(f"{rule}: {text}")
        self.rule = rule
        self.text = text


class Crash(NamedTuple):
    """An exception that is not a `Violation`."""

    error: str
    """Name of the exception's class."""

    module: str
    function: str
    """Module and function that have raised the exception."""

    text: str

    @classmethod
    def of(cls, error: BaseException) -> "Crash":
        frame, _ = list(traceback.walk_tb(error.__traceback__))[-1]
        return cls(type(error).__name__, frame.f_globals["__name__"], frame.f_code.co_name, str(error))

    def __str__(self) -> str:
        return f"{self.error} in {self.function}: {self.text}"
