"""The first error of a task group, for callers that expect a single exception."""

from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def raising_first_error() -> Iterator[None]:
    """Raise the first error of the task group in this block, without the exception group around it.

    That error stays whole if it is a group itself. A group with a cancellation or a `KeyboardInterrupt` is unchanged.

    >>> with raising_first_error():
    ...     raise ExceptionGroup("tasks", [KeyError(7), OSError()])
    Traceback (most recent call last):
    KeyError: 7
    """
    try:
        yield
    except ExceptionGroup as group:
        raise group.exceptions[0] from None


def first_leaf(error: BaseException) -> BaseException:
    """Return the first single exception of nested groups, or `error` itself if it is not a group.

    >>> first_leaf(ExceptionGroup("outer", [ExceptionGroup("inner", [KeyError(7)]), OSError()]))
    KeyError(7)
    """
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
