"""Handles an application's errors, which may be unhashable, falsy or frozen, and whose `__str__` may fail."""

from collections.abc import Iterator
from typing import NoReturn


def walk_causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield `error`, the errors that it was raised `from` or during whose handling it was raised, and so on.

    >>> error = RuntimeError("gave up")
    >>> error.__cause__, error.__context__ = TimeoutError(), KeyError()
    >>> list(walk_causes(error))
    [RuntimeError('gave up'), TimeoutError(), KeyError()]
    """
    seen = set()  # `raise … from` can close a circle
    pending = [error]
    while pending:
        link = pending.pop()
        if link is not None and id(link) not in seen:
            seen.add(id(link))
            yield link
            pending += link.__context__, link.__cause__


def raise_unchanged(error: BaseException) -> NoReturn:
    """Raise an error that was caught earlier. A plain `raise` would replace its `__context__`."""
    context = error.__context__
    try:
        raise error
    finally:
        object.__setattr__(error, "__context__", context)  # a frozen dataclass refuses the assignment
        del error, context  # their tracebacks refer to this frame


def read_message(error: BaseException) -> str:
    """Return `str(error)`, or a placeholder if that fails."""
    try:
        return str(error)
    except Exception:
        return "<its str() has failed>"
