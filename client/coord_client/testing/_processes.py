"""Calls a function in a new interpreter with a given hash seed.

`multiprocessing` cannot give a process its own environment. It also fails for the test modules that pytest imports by
their files (`--import-mode=importlib`).
"""

import os
import pickle
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from importlib.machinery import SourceFileLoader
from importlib.util import find_spec
from operator import attrgetter
from pathlib import Path
from tempfile import TemporaryDirectory
from types import FunctionType, ModuleType
from typing import Any, Final, TypeVar

T = TypeVar("T")

_CALL_FILE: Final = "_COORD_CHECKED_CALL"
"""Environment variable of the new process: the file that first has the function, and then the function's result."""

_SCRIPT: Final = "__checked_main__"
"""Name of the caller's script in the new process."""

_REMEDY: Final = "define the classes and functions at the top level of a file, or pass `hash_seeds=()`"


def call_in_process(function: Callable[[], T], hash_seed: int) -> T:
    """Return `function()`. Raises `TypeError` if a new process cannot import and call the function."""
    if _CALL_FILE in os.environ:
        raise TypeError('call check_state_machine in a test, or under `if __name__ == "__main__":`')
    with TemporaryDirectory() as directory:
        file = Path(directory, "call")
        with file.open("wb") as output:
            _Pickler(output).dump(function)
        program = f"import sys; sys.path[:] = sys.argv[1:]; del sys.argv[1:]; from {__name__} import main; main()"
        done = subprocess.run(
            [sys.executable, "-c", program, *sys.path],
            env=os.environ | {"PYTHONHASHSEED": str(hash_seed), _CALL_FILE: str(file)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            check=False,
        )
        if done.returncode:
            raise TypeError(f"a new process cannot run the state machine; {_REMEDY}\n{done.stderr}")
        result: T = pickle.loads(file.read_bytes())
        return result


def main() -> None:
    """Make the call, in the new process."""
    file = Path(os.environ[_CALL_FILE])
    try:
        file.write_bytes(pickle.dumps(pickle.loads(file.read_bytes())()))
    except SystemExit as error:
        raise ImportError("a module has called sys.exit while it was imported") from error


class _Pickler(pickle.Pickler):
    """Stores each class and function with the file of its module."""

    def reducer_override(self, value: Any) -> Any:
        if not isinstance(value, type | FunctionType) or value is _find:
            return NotImplemented
        if "<" in value.__qualname__:
            raise TypeError(f"a new process cannot import {value.__qualname__}; {_REMEDY}")
        module = sys.modules[value.__module__]
        name = _SCRIPT if module.__name__ == "__main__" else module.__name__
        return _find, (name, module.__package__, getattr(module, "__file__", None), value.__qualname__)


def _find(module: str, package: str | None, file: str | None, name: str) -> Any:
    if file is not None and module not in sys.modules and not _is_importable(module, file):
        loaded = sys.modules[module] = ModuleType(module)
        loaded.__file__, loaded.__package__ = file, package
        SourceFileLoader(module, file).exec_module(loaded)
    return attrgetter(name)(import_module(module))


def _is_importable(module: str, file: str) -> bool:
    with suppress(ImportError):
        return (spec := find_spec(module)) is not None and spec.origin == file
    return False
