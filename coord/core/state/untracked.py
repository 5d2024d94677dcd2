"""Containers that the garbage collector does not scan.

Python tracks all lists and dictionaries. With 1.2 million parents, a collection that scans their dictionaries of
children stops a server for 0.35 s. With a snapshot's copy of 10⁷ znodes, it takes 0.4 s (both measured).

`gc.freeze` was rejected: in a running server, it would also keep other objects, which may become cyclic garbage.
"""

from ctypes import py_object, pythonapi
from typing import Any


def untracked[T: list[Any] | dict[Any, Any]](container: T) -> T:
    """Hide a container from the garbage collector, and return it. Its items must not be part of a reference cycle."""
    pythonapi.PyObject_GC_UnTrack(py_object(container))
    return container
