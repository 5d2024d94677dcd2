"""Keeps Ctrl-C on trio out of the client's async code.

By default, trio raises `KeyboardInterrupt` in whichever task is running, between any two instructions. That would kill
a task of the session, or skip the release of a lock. In a *protected* function, trio instead delivers the exception to
the main task at its next checkpoint. The innermost function on the stack that has such a setting decides.

All async functions of the client are protected, because any of them can begin a task or be called by the application.
That costs nothing at run time. Plain functions are not: a loop around `check` may never reach a checkpoint.
A module that loads after the first `connect`, as with lazy imports, is protected as soon as it has run.
"""

import importlib.util
import inspect
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from functools import cache
from importlib.machinery import ModuleSpec
from types import CodeType, FunctionType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple, cast

from coord_client._runtime.event_loop import running_trio


def protect_from_ctrl_c() -> None:
    """If trio runs the current event loop, protect the client's async functions."""
    if (trio := running_trio()) is not None:
        _protect_functions(trio)


async def call_interruptibly[A, R](work: Callable[[A], Awaitable[R]], argument: A) -> R:
    """Call a function of the application without the protection, so that Ctrl-C ends it even if it never awaits."""
    return await work(argument)


def pass_ctrl_c_to_main_task(error: BaseException) -> None:
    """If Ctrl-C has ended a background task with `error`, let trio interrupt the main task too.

    The caller must be protected, or trio would raise the exception in the caller again.
    """
    is_ctrl_c = BaseExceptionGroup("", [error]).subgroup(KeyboardInterrupt) is not None
    handler_module = getattr(signal.getsignal(signal.SIGINT), "__module__", None) or ""
    if is_ctrl_c and handler_module.startswith("trio.") and threading.current_thread() is threading.main_thread():
        signal.raise_signal(signal.SIGINT)


@cache
def _protect_functions(trio: ModuleType) -> None:
    # Not a decorator on each function: trio is optional, and may be imported after the client.
    for name, module in sys.modules.copy().items():
        if _is_own(name):
            _protect_module(trio, module)
    sys.meta_path.insert(0, _LateModules(trio))


def _protect_module(trio: ModuleType, module: ModuleType) -> None:
    for function in _find_functions(module, module.__name__):
        for code in _find_async_code(function.__code__):
            trio.lowlevel.enable_ki_protection(SimpleNamespace(__code__=code))  # trio uses only the code
    trio.lowlevel.disable_ki_protection(call_interruptibly)  # the module may have imported it


class _LateModules:
    """An import hook that lets the other finders find the client's modules, and protects them after they have run."""

    def __init__(self, trio: ModuleType) -> None:
        self._trio = trio
        self._searching: set[str] = set()

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if not _is_own(name) or name in self._searching:
            return None
        self._searching.add(name)
        try:
            spec = importlib.util.find_spec(name)
        finally:
            self._searching.discard(name)
        if spec is not None and spec.loader is not None:
            spec.loader = cast("Any", _ProtectingLoader(spec.loader, self._trio))
        return spec


class _ProtectingLoader(NamedTuple):
    loader: Any
    trio: ModuleType

    def exec_module(self, module: ModuleType) -> None:
        self.loader.exec_module(module)
        _protect_module(self.trio, module)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.loader, name)


def _is_own(module_name: str) -> bool:
    return module_name.partition(".")[0] == "coord_client"


def _find_functions(owner: ModuleType | type, module_name: str) -> Iterator[FunctionType]:
    """Yield the functions and methods that a module or a class defines, with and without their decorators."""
    for member in vars(owner).copy().values():
        if isinstance(member, type) and member.__module__ == module_name and isinstance(owner, ModuleType):
            yield from _find_functions(member, module_name)
        elif isinstance(member, FunctionType | staticmethod | classmethod):
            for function in member, inspect.unwrap(member):  # type: ignore[arg-type]
                if isinstance(function, FunctionType) and _is_own(function.__globals__.get("__name__", "")):
                    yield function


def _find_async_code(code: CodeType) -> Iterator[CodeType]:
    """Yield `code` and the code of its inner functions, if they are async."""
    if code.co_flags & (inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR):
        yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _find_async_code(constant)
