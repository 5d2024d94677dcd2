"""Clear errors for misuse of the API that Python would ignore, or would report without naming the remedy."""

import functools
import inspect
import warnings
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import FrozenInstanceError
from types import TracebackType
from typing import TYPE_CHECKING, NoReturn

from coord_client._runtime.event_loop import OwnLoop
from coord_client._runtime.forks import leave_inherited

_factory_calls: dict[type, str] = {}
"""For each class that `made_by` has decorated, the call that creates its objects."""


def record_use(target: object) -> None:
    """Suppress the warning that a scope was never entered. Call this if its user gets an exception instead."""
    if isinstance(target, CheckedScope):
        target._entry.is_used = True


def _refuse_plain_with(target: object, name: str) -> NoReturn:
    record_use(target)
    raise TypeError(f"{name} needs `async with`; for a plain `with`, use coord_client.sync")


def async_only[C: type](kind: C) -> C:
    """Class decorator for an async context manager: a plain `with` raises a `TypeError` that names the remedy.

    Type checkers do not see the added methods, and so still report the mistake.
    """
    methods: dict[str, Callable[..., object]] = {
        "__enter__": lambda self: _refuse_plain_with(self, f"`{type(self).__name__}`"),
        "__exit__": lambda self, *error: None,  # Python calls `__enter__` only if this method exists
    }
    for name, method in methods.items():
        setattr(kind, name, method)
    return kind


def without_block[C: type](remedy: str) -> Callable[[C], C]:
    """Class decorator for a class that looks like a context manager: `with` and `async with` raise a `TypeError`."""

    def refuse(self: object, *error: object) -> NoReturn:
        raise TypeError(f"{self!r} has no `with` block; {remedy}")

    def decorate(kind: C) -> C:
        for name in ("__enter__", "__exit__", "__aenter__", "__aexit__"):
            setattr(kind, name, refuse)
        return kind

    return decorate


def made_by[C: type](call: str) -> Callable[[C], C]:
    """Class decorator for a public class whose objects come from `call`. Its constructor takes only keywords.

    An application that calls the class passes its client by position, and gets a `TypeError` that names `call`.
    Otherwise an async recipe could get the client for threads, and would return coroutines that are never awaited.
    """

    def decorate(kind: C) -> C:
        initialize = inspect.getattr_static(kind, "__init__")

        @functools.wraps(initialize)
        def checked(self: object, *arguments: object, **options: object) -> None:
            if arguments or not options:
                refuse_construction(kind)
            initialize(self, **options)

        _factory_calls[kind] = call
        setattr(kind, "__init__", checked)  # noqa: B010  (type checkers refuse the assignment)
        return kind

    return decorate


def refuse_construction(kind: type) -> NoReturn:
    """Raise the `TypeError` for an application that instantiates a class of the API directly."""
    if kind in _factory_calls:
        remedy = f"call `{_factory_calls[kind]}`"
    else:
        remedy = "get its objects from the client's methods"
    raise TypeError(f"the class `{kind.__name__}` is only for annotations; {remedy}")


def checked_scope[T](name: str, manager: AbstractAsyncContextManager[T]) -> AbstractAsyncContextManager[T]:
    """Return a context manager that reports each use other than one `async with`. `name`: the public function."""
    return CheckedScope(manager, f"`{name}(…)`")


def scope_function[**P, T](function: Callable[P, AsyncIterator[T]]) -> Callable[P, AbstractAsyncContextManager[T]]:
    """Like `asynccontextmanager`, but the function returns a `checked_scope`. Use it for the public API."""
    make_manager = asynccontextmanager(function)

    @functools.wraps(function)
    def make_scope(*arguments: P.args, **options: P.kwargs) -> AbstractAsyncContextManager[T]:
        return checked_scope(function.__name__, make_manager(*arguments, **options))

    return make_scope


class EntryCheck:
    """Causes a `RuntimeWarning` if its context manager is never entered, like a coroutine that is never awaited."""

    def __init__(self, name: str, statement: str = "`with`") -> None:
        self._message = f"{name} had no effect, because it was never entered: use {statement}"
        self.is_used = False

    def __del__(self) -> None:
        if not self.is_used:
            warnings.warn(self._message, RuntimeWarning, stacklevel=2)


class CheckedScope[T]:
    """A context manager that can be entered once, and that warns if it is never entered."""

    def __init__(self, manager: AbstractAsyncContextManager[T], name: str) -> None:
        self._manager = manager
        self._name = name
        self._is_entered = False
        self._entry = EntryCheck(name, "`async with` (in threads: `with`)")
        self._loop: OwnLoop | None = None

    def __repr__(self) -> str:
        return f"<result of {self._name}, for a `with` statement>"

    async def __aenter__(self) -> T:
        if self._is_entered:
            raise RuntimeError(f"the result of {self._name} can be entered only once; call the function again")
        self._is_entered = True
        self._entry.is_used = True
        value = await self._manager.__aenter__()
        self._loop = OwnLoop()
        return value

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        if self._loop is not None:
            if self._loop.is_inherited:
                return await leave_inherited(self._manager, error)
            self._loop.require()
        try:
            return await self._manager.__aexit__(kind, error, trace)
        except FrozenInstanceError as refusal:  # `contextlib` assigns the traceback of the error that it lets pass
            if error is None or refusal.__context__ is not error or "__traceback__" not in str(refusal):
                raise
            return False

    if not TYPE_CHECKING:  # type checkers report these mistakes themselves
        # The facade for threads does not use `__enter__` and `__exit__`. It calls the async methods in its loop.

        def __enter__(self) -> NoReturn:
            _refuse_plain_with(self, self._name)

        def __exit__(self, *error: object) -> None:
            """Do nothing. Python calls `__enter__` only if this method exists."""

        def __getattr__(self, name: str) -> NoReturn:
            raise AttributeError(
                f"{name!r}: this is the scope of a `with` block; use the object that its `as` gives you"
            )
